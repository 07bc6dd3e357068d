-- Channels are listed in byte order of their names, regardless of the database's collation.

-- only postgres
CREATE INDEX channel_name_bytes ON channel (name COLLATE "C");
