-- Finds the monitor of a ping URL that has a key, but no channel.
CREATE INDEX monitor_ping_key ON monitor (ping_key);
