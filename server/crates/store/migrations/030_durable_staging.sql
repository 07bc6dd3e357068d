-- Durable messages can be staged too. See src/sqlite/staging/durable.rs.

-- only sqlite
CREATE INDEX staged_durable ON staged_message (place) WHERE server = 0;

DROP VIEW durable_position;
CREATE VIEW durable_position AS
SELECT max(
    (SELECT ifnull(max(position), 0) FROM deleted_position),
    (SELECT ifnull(max(place), 0) FROM message WHERE server = 0),
    (SELECT ifnull(max(place), 0) FROM staged_message WHERE server = 0)
) AS position;
