-- The idempotency keys of messages that were delivered before they were saved. There is one row for each run of `count`
-- messages whose keys have consecutive numeric suffixes, starting at `number`. See src/messages/keys.rs.
CREATE TABLE publish_key (
    channel TEXT NOT NULL,
    prefix TEXT NOT NULL,
    number BIGINT NOT NULL,
    count BIGINT NOT NULL,
    origin TEXT NOT NULL,
    seq BIGINT NOT NULL, -- of the first message, as are `hlc` and `server`
    hlc BIGINT NOT NULL,
    server BIGINT NOT NULL,
    at_ms BIGINT NOT NULL,
    PRIMARY KEY (channel, prefix, number)
);
CREATE INDEX publish_key_at ON publish_key (at_ms);

-- The servers that have started and not stopped cleanly. See src/messages/unclean_stop.rs.
CREATE TABLE running_server (number BIGINT PRIMARY KEY);
