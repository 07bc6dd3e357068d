-- Expiry by timestamp, without visiting the channels that have nothing to expire. See src/repository/retention/.

-- A lower bound on the timestamps of the channel's messages. NULL if the channel is empty.
ALTER TABLE channel ADD COLUMN oldest_ms BIGINT;
UPDATE channel SET oldest_ms = 0 WHERE messages > 0;
CREATE INDEX channel_oldest ON channel (oldest_ms) WHERE NOT kept;
CREATE INDEX channel_expiry ON channel ((oldest_ms + keep_ms)) WHERE kept;

-- Messages whose timestamp differs from the time encoded in `place`, because of clock skew. Usually empty.
CREATE INDEX message_skewed ON message (channel, at_ms) WHERE abs(at_ms - (place >> 13)) > 2000;

-- Earlier releases had no age limit and no disk budget, and the new defaults must not delete existing history.
INSERT INTO access (key, at_ms, entry)
SELECT 'policy/history-age', 0, '3155760000' WHERE EXISTS (SELECT 1 FROM channel WHERE NOT kept AND messages > 0)
ON CONFLICT DO NOTHING;
INSERT INTO access (key, at_ms, entry)
SELECT 'policy/history-disk-bytes', 0, CAST(2 * sum(bytes + 100 * messages) AS TEXT) FROM channel WHERE NOT kept
HAVING sum(messages) > 0 ON CONFLICT DO NOTHING;

-- only sqlite
DROP INDEX channel_kept;
