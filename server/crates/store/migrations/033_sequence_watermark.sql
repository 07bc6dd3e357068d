-- The highest sequence number of any abandoned durable channel. See `release_abandoned` in src/repository/channels.rs.
ALTER TABLE eviction_watermark ADD COLUMN seq BIGINT NOT NULL DEFAULT 0;
