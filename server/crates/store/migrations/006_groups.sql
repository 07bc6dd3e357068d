-- Consumer groups with acknowledgment. Their jobs are in the durable queue. See src/repository/groups.rs.

-- Incremented whenever a group is created, is deleted or changes owner.
ALTER TABLE hub ADD COLUMN groups_version INTEGER NOT NULL DEFAULT 0;

CREATE TABLE consumer_group (
    queue BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE,
    name TEXT, -- NULL after deletion, until its jobs are purged
    pattern TEXT NOT NULL,
    owner TEXT, -- a principal, as JSON
    used_ms BIGINT NOT NULL,
    retried_place BIGINT NOT NULL, -- dead letters up to this position were retried, or predate the group
    UNIQUE (name, pattern)
);

-- Ranges of history that still have to be copied into a group's queue.
CREATE TABLE group_backfill (
    id BIGSERIAL PRIMARY KEY,
    queue BIGINT NOT NULL REFERENCES consumer_group ON DELETE CASCADE,
    server BIGINT, -- if set, only the messages that this server accepted
    after_place BIGINT NOT NULL,
    until_place BIGINT NOT NULL
);

-- Fixed-window byte quotas.
CREATE TABLE dead_letter_usage (
    scope TEXT PRIMARY KEY,
    since_ms BIGINT NOT NULL,
    bytes BIGINT NOT NULL
);
