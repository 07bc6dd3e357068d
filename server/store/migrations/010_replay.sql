-- Pattern replay reads the write-behind messages of all channels in the order of their ids.
CREATE INDEX message_place ON message (place, server) WHERE server <> 0;

-- The place of the last such message, so that a replay does not search a durable channel for them.
ALTER TABLE channel ADD COLUMN write_behind_place BIGINT NOT NULL DEFAULT 0;
UPDATE channel SET write_behind_place = last_place;

-- only sqlite
DROP INDEX channel_active;
ALTER TABLE channel DROP COLUMN active;
