-- The periods in which two servers had no link. See server/crates/cluster/src/peers/partitions.rs.
CREATE TABLE network_partition (
    end_hlc BIGINT NOT NULL,
    start_hlc BIGINT NOT NULL,
    PRIMARY KEY (end_hlc, start_hlc)
);

-- The runs of servers that have write-behind messages on channels that lack `has_write_behind`. A row lasts until the
-- next flush, unless its server crashes. See src/messages/unclean_stop.rs.
CREATE TABLE unmarked_write_behind (
    origin TEXT NOT NULL PRIMARY KEY,
    unclean_stop_hlc BIGINT NOT NULL DEFAULT 0 -- the first unclean stop since the row was inserted
);

-- The runs of servers that a peer has declared dead, and that have not returned.
CREATE TABLE lost_server (origin TEXT NOT NULL PRIMARY KEY, hlc BIGINT NOT NULL);

-- What people have typed outlasts a retention that nobody has chosen. See src/messages/retention/typed.rs.
CREATE INDEX message_typed ON message (channel, hlc) WHERE headers LIKE '%"typed":%';

-- An attachment lasts as long as a message refers to it. See server/crates/app/src/attachments/lifetime.rs.
CREATE INDEX message_attached ON message (hlc) WHERE headers LIKE '%/file/%';
ALTER TABLE attachment ADD COLUMN check_ms BIGINT NOT NULL DEFAULT 0; -- when to look for that message next
ALTER TABLE attachment ADD COLUMN is_kept BOOLEAN NOT NULL DEFAULT false; -- whether it is evicted last
ALTER TABLE attachment ADD COLUMN has_had_message BOOLEAN NOT NULL DEFAULT false;
CREATE INDEX attachment_check ON attachment (state, check_ms);
CREATE INDEX attachment_kept ON attachment (state, is_kept, owner, charged);
