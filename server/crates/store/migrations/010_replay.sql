-- Pattern replay reads the write-behind messages of all channels in the order of their ids.
CREATE INDEX message_place ON message (place, server) WHERE server <> 0;

-- The position of the channel's last write-behind message. Lets a replay skip channels that have only durable messages.
ALTER TABLE channel ADD COLUMN write_behind_place BIGINT NOT NULL DEFAULT 0;
UPDATE channel SET write_behind_place = last_place;

-- only sqlite
DROP INDEX channel_active;
ALTER TABLE channel DROP COLUMN active;
