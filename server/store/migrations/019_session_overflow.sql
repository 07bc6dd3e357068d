-- The fencing token of the last connection for which the session's queue has dropped a message. Its server closes it.
ALTER TABLE mqtt_session ADD COLUMN overflow_token BIGINT NOT NULL DEFAULT 0;
