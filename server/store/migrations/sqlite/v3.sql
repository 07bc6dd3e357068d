-- Messages from PostgreSQL have one origin, and the ids of several servers.

CREATE TABLE old_origin AS SELECT * FROM origin;
DROP TABLE origin;
CREATE TABLE origin (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL,
    server INTEGER, -- its number, if that is another server, whose messages were imported
    UNIQUE (name, server)
) STRICT;
INSERT INTO origin SELECT * FROM old_origin;
DROP TABLE old_origin;
