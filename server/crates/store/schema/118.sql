-- The messages that may replace others, for unread counts. See server/crates/app/src/chat/db/unread.rs.
CREATE INDEX message_keyed ON message (channel, hlc) WHERE headers LIKE '%"sequence":%';
