-- Durable messages have `server` = 0, and their `place` is a position in one global order across all channels. A transaction
-- that inserts a durable message locks the `durable_position` row until it commits, so positions increase in commit order.

CREATE TABLE durable_position (
    id BIGINT PRIMARY KEY,
    position BIGINT NOT NULL
);
INSERT INTO durable_position
SELECT 1, coalesce(max(last_place), 0) FROM channel WHERE kept OR EXISTS (SELECT 1 FROM server WHERE number = 0);
DELETE FROM server WHERE number = 0;

CREATE INDEX message_durable ON message (place) WHERE server = 0;
DROP INDEX IF EXISTS channel_durable;
