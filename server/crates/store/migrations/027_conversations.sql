-- Conversations, and edited and deleted messages. See conversations.rs and amendments.rs in src/repository/.

CREATE TABLE conversation (
    account TEXT NOT NULL REFERENCES account ON DELETE CASCADE,
    channel TEXT NOT NULL, -- a channel or a pattern
    read_place BIGINT NOT NULL, -- the read marker is the message id (read_place, read_server)
    read_server BIGINT NOT NULL,
    notify TEXT NOT NULL,
    is_listed BOOLEAN NOT NULL, -- false for a direct conversation that was closed
    PRIMARY KEY (account, channel)
);
CREATE INDEX conversation_channel ON conversation (channel);

-- At most one row for each stored message.
CREATE TABLE amendment (
    channel TEXT NOT NULL,
    place BIGINT NOT NULL,
    server BIGINT NOT NULL,
    version BIGINT NOT NULL, -- the feed version of the last change
    is_deleted BOOLEAN NOT NULL,
    PRIMARY KEY (channel, place, server)
);
CREATE INDEX amendment_version ON amendment (version);
CREATE INDEX amendment_revision ON amendment (channel, version);

-- Retained messages are listed by prefix, regardless of the database's collation.

-- only postgres
CREATE INDEX mqtt_retained_bytes ON mqtt_retained (channel COLLATE "C");
