-- The durable queue, which also holds timers. See src/repository/queue.rs.

CREATE TABLE queue (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

CREATE TABLE job (
    id BIGSERIAL PRIMARY KEY,
    queue BIGINT NOT NULL REFERENCES queue ON DELETE CASCADE,
    key TEXT,
    owner TEXT,
    channel TEXT,
    created_ms BIGINT NOT NULL,
    due_ms BIGINT NOT NULL, -- for a leased job, the lease expiry
    is_leased BOOLEAN NOT NULL DEFAULT false,
    fence BIGINT NOT NULL DEFAULT 0, -- the fencing token of the latest lease
    attempts BIGINT NOT NULL DEFAULT 0,
    bytes BIGINT NOT NULL,
    metadata TEXT NOT NULL,
    payload BYTEA NOT NULL
);
CREATE INDEX job_due ON job (queue, due_ms, id);
CREATE UNIQUE INDEX job_key ON job (queue, key) WHERE key IS NOT NULL;
CREATE INDEX job_owner ON job (owner, queue, bytes) WHERE owner IS NOT NULL;
CREATE INDEX job_channel ON job (channel) WHERE channel IS NOT NULL;
