-- A durable message has the server number 0, and its place is its position in one order of all channels. A transaction that
-- adds one holds the row of `durable_position` until it commits, so positions ascend in commit order.

CREATE TABLE durable_position (
    id BIGINT PRIMARY KEY,
    position BIGINT NOT NULL
);
INSERT INTO durable_position
SELECT 1, coalesce(max(last_place), 0) FROM channel WHERE kept OR EXISTS (SELECT 1 FROM server WHERE number = 0);
DELETE FROM server WHERE number = 0;

CREATE INDEX message_durable ON message (place) WHERE server = 0;
DROP INDEX IF EXISTS channel_durable;
