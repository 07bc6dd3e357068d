-- Allows several server numbers per origin: messages imported from PostgreSQL share an origin but have ids from several servers.

CREATE TABLE old_origin AS SELECT * FROM origin;
DROP TABLE origin;
CREATE TABLE origin (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL,
    server INTEGER, -- the server number, for messages imported from another server
    UNIQUE (name, server)
) STRICT;
INSERT INTO origin SELECT * FROM old_origin;
DROP TABLE old_origin;
