-- MQTT state. Every server caches it, and follows its changes by version. See src/repository/feed.rs.

CREATE TABLE mqtt_feed (
    name TEXT PRIMARY KEY,
    version BIGINT NOT NULL, -- of the latest change
    horizon BIGINT NOT NULL -- deletions up to this version are forgotten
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
    owner TEXT NOT NULL, -- the tenant that it is charged to
    expires_ms BIGINT,
    headers TEXT,
    reply TEXT,
    payload BYTEA NOT NULL
);
CREATE INDEX mqtt_retained_version ON mqtt_retained (version);
CREATE INDEX mqtt_retained_expiry ON mqtt_retained (expires_ms) WHERE expires_ms IS NOT NULL;
