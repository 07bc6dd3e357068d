-- Attachments. See src/repository/attachment.rs.

CREATE TABLE attachment (
    id BIGSERIAL PRIMARY KEY,
    name TEXT UNIQUE, -- the last segment of its URL; NULL after deletion
    state BIGINT NOT NULL DEFAULT 0, -- 0: being written, 1: complete, 2: deleted, with chunks awaiting purge
    channel TEXT,
    owner TEXT NOT NULL,
    created_ms BIGINT NOT NULL,
    size BIGINT NOT NULL,
    charged BIGINT NOT NULL -- the bytes charged to attachment_usage
);
CREATE INDEX attachment_state ON attachment (state, created_ms, id);
CREATE INDEX attachment_owner ON attachment (owner, created_ms, id) WHERE state < 2;
CREATE INDEX attachment_channel ON attachment (channel) WHERE state < 2;

CREATE TABLE attachment_chunk (
    attachment BIGINT NOT NULL REFERENCES attachment ON DELETE CASCADE,
    start BIGINT NOT NULL, -- the offset of its first byte
    data BYTEA NOT NULL,
    PRIMARY KEY (attachment, start)
);

-- Quota usage per owner. The row with the owner '*' holds the total.
CREATE TABLE attachment_usage (
    owner TEXT NOT NULL PRIMARY KEY,
    bytes BIGINT NOT NULL
);

-- The files that were imported from the directory of an earlier version. These rows outlive their attachments.
CREATE TABLE imported_file (
    name TEXT NOT NULL PRIMARY KEY
);
