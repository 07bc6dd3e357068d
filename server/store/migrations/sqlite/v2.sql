-- `access`: what admins have decided, by key. `entry` is JSON, and null if it was deleted.

CREATE TABLE access (
    key TEXT PRIMARY KEY,
    at_ms INTEGER NOT NULL,
    entry TEXT
) STRICT, WITHOUT ROWID;
