-- MQTT state. Every server caches it, and follows its changes by version. See src/repository/feed.rs.

CREATE TABLE mqtt_feed (
    name TEXT PRIMARY KEY,
    version BIGINT NOT NULL, -- the version of the latest change
    horizon BIGINT NOT NULL -- tombstones up to this version have been purged
);

CREATE TABLE mqtt_deletion (
    feed TEXT NOT NULL,
    key TEXT NOT NULL,
    version BIGINT NOT NULL,
    deleted_ms BIGINT NOT NULL,
    PRIMARY KEY (feed, key)
);
CREATE INDEX mqtt_deletion_version ON mqtt_deletion (feed, version);

CREATE TABLE mqtt_retained (
    channel TEXT PRIMARY KEY,
    version BIGINT NOT NULL,
    updated_ms BIGINT NOT NULL,
    owner TEXT NOT NULL, -- the tenant whose quota is charged
    expires_ms BIGINT,
    headers TEXT,
    reply TEXT,
    payload BYTEA NOT NULL
);
CREATE INDEX mqtt_retained_version ON mqtt_retained (version);
CREATE INDEX mqtt_retained_expiry ON mqtt_retained (expires_ms) WHERE expires_ms IS NOT NULL;

CREATE TABLE mqtt_session (
    id BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE, -- the queue of its undelivered messages
    key TEXT NOT NULL UNIQUE, -- a hash of the account and the client id
    version BIGINT NOT NULL,
    token BIGINT NOT NULL, -- the fencing token of its latest connection
    client_id TEXT NOT NULL,
    name TEXT NOT NULL,
    principal TEXT NOT NULL,
    owner TEXT NOT NULL, -- the tenant whose quota is charged
    extra_bytes BIGINT NOT NULL, -- charged for its will and its packet ids
    holder TEXT, -- the server incarnation that holds the connection; any server clears it once that incarnation is dead
    left_ms BIGINT,
    expiry_s BIGINT NOT NULL,
    last_position BIGINT NOT NULL DEFAULT 0,
    queued BIGINT NOT NULL DEFAULT 0,
    queued_bytes BIGINT NOT NULL DEFAULT 0
);
CREATE INDEX mqtt_session_version ON mqtt_session (version);
CREATE INDEX mqtt_session_backlog ON mqtt_session (holder) WHERE queued > 0;

CREATE TABLE mqtt_subscription (
    session BIGINT NOT NULL REFERENCES mqtt_session ON DELETE CASCADE,
    number BIGINT NOT NULL,
    filter TEXT NOT NULL,
    options BIGINT NOT NULL,
    identifier BIGINT NOT NULL,
    lacks_retained BOOLEAN NOT NULL,
    PRIMARY KEY (session, number)
);

-- The packet ids of QoS 2 messages that a client has published and not yet released.
CREATE TABLE mqtt_received (
    session BIGINT NOT NULL REFERENCES mqtt_session ON DELETE CASCADE,
    packet BIGINT NOT NULL,
    PRIMARY KEY (session, packet)
);

-- The sum of mqtt_session.queued_bytes by owner.
CREATE TABLE mqtt_usage (
    owner TEXT PRIMARY KEY,
    bytes BIGINT NOT NULL
);
