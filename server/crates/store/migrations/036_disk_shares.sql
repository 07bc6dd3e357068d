-- The share of the disk budget that a durable channel counts toward, or NULL if it is exempt or not durable.
ALTER TABLE channel ADD COLUMN disk_share TEXT;
