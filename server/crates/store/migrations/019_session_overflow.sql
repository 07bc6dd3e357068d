-- The fencing token of the last connection during which the session's queue dropped a message. The server that holds that
-- connection closes it.
ALTER TABLE mqtt_session ADD COLUMN overflow_token BIGINT NOT NULL DEFAULT 0;
