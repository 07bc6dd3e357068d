-- Retention has evicted the channel's messages up to this position. A replay from an earlier cursor reports a gap.
ALTER TABLE channel ADD COLUMN evicted_place BIGINT NOT NULL DEFAULT 0;
CREATE INDEX channel_evicted ON channel (evicted_place) WHERE evicted_place > 0;
