-- Evicted channels, whose rows may be gone, have lost messages up to this place. At most one row, with the id 1.
CREATE TABLE eviction_watermark (
    id BIGINT PRIMARY KEY,
    place BIGINT NOT NULL
);
