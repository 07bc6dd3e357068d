-- Acknowledged messages that may have no row in `message` yet. See src/journal/.
CREATE TABLE journal (
    id BIGINT PRIMARY KEY, -- the server's number, followed by a counter of 47 bits
    origin TEXT NOT NULL,
    entries BYTEA NOT NULL
);
-- A row lives for seconds, so it is not worth compressing.
ALTER TABLE journal ALTER COLUMN entries SET STORAGE EXTERNAL;

-- A server that stopped uncleanly may have lost write-behind messages up to this HLC value.
ALTER TABLE hub ADD COLUMN unclean_stop_hlc BIGINT NOT NULL DEFAULT 0;
-- Whether the channel has had messages that were not in the journal.
ALTER TABLE channel ADD COLUMN has_write_behind BOOLEAN NOT NULL DEFAULT false;
