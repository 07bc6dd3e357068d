-- The highest position lost by evicting a channel. Stored separately because the channel's row may be deleted.
-- At most one row, with id 1.
CREATE TABLE eviction_watermark (
    id BIGINT PRIMARY KEY,
    place BIGINT NOT NULL
);
