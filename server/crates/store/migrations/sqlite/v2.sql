-- A key-value table of access control records. `entry` is JSON, or NULL for a deleted record.

CREATE TABLE access (
    key TEXT PRIMARY KEY,
    at_ms INTEGER NOT NULL,
    entry TEXT
) STRICT, WITHOUT ROWID;
