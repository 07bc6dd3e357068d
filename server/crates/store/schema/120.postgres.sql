-- Finds the devices of a pattern by its prefix, regardless of the database's collation.
CREATE INDEX monitor_channel_bytes ON monitor (channel COLLATE "C");
