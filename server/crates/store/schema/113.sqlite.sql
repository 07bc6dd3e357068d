-- Acknowledged messages that may have no row in `message` yet. See src/journal/.
-- The table has no index, so that a small commit writes one page.
CREATE TABLE journal (
    id INTEGER PRIMARY KEY, -- the server's number, followed by a counter of 47 bits
    origin TEXT NOT NULL,
    entries BLOB NOT NULL
) STRICT;

-- A server that stopped uncleanly may have lost write-behind messages up to this HLC value.
ALTER TABLE hub ADD COLUMN unclean_stop_hlc INTEGER NOT NULL DEFAULT 0;
-- Whether the channel has had messages that were not in the journal.
ALTER TABLE channel ADD COLUMN has_write_behind INTEGER NOT NULL DEFAULT 0;
