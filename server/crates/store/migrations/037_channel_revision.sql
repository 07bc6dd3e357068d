-- The number of edits and deletions in a channel.
ALTER TABLE channel ADD COLUMN revision BIGINT NOT NULL DEFAULT 0;
UPDATE channel SET revision = 1 WHERE name IN (SELECT amendment.channel FROM amendment);
CREATE INDEX channel_amended ON channel (name COLLATE "C") WHERE revision > 0;
DROP INDEX amendment_revision;
