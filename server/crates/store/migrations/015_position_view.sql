-- SQLite has a single writer, so allocating the next position needs no row lock. Deriving the position from the messages
-- reduces the pages written per durable commit from six to four.

-- only sqlite
-- The highest position of any deleted durable message.
CREATE TABLE deleted_position (position INTEGER NOT NULL) STRICT;
INSERT INTO deleted_position SELECT ifnull(max(position), 0) FROM durable_position;
CREATE TRIGGER message_deleted AFTER DELETE ON message WHEN old.server = 0 BEGIN
    UPDATE deleted_position SET position = old.place WHERE position < old.place;
END;

DROP TABLE durable_position;
CREATE VIEW durable_position AS
SELECT max(
    (SELECT ifnull(max(position), 0) FROM deleted_position),
    (SELECT ifnull(max(place), 0) FROM message WHERE server = 0)
) AS position;
