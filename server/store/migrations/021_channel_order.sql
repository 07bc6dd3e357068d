-- Channels are listed in the order of their names' bytes, whatever the collation of the database is.

-- only postgres
CREATE INDEX channel_name_bytes ON channel (name COLLATE "C");
