-- The full-text index and the index of mentions. See src/repository/search/. All of it is derived from `message`, and is
-- filled in the background.

-- The watermarks up to which the durable and the write-behind messages are either indexed or in `search_queue`.
CREATE TABLE search_progress (
    durable_place BIGINT NOT NULL,
    write_behind_place BIGINT NOT NULL,
    id BIGINT PRIMARY KEY
);
INSERT INTO search_progress VALUES (0, 0, 1);

-- only sqlite
-- Messages that were stored or changed behind a watermark.
CREATE TABLE search_queue (
    place INTEGER NOT NULL,
    server INTEGER NOT NULL,
    channel INTEGER NOT NULL,
    PRIMARY KEY (place, server, channel)
) STRICT, WITHOUT ROWID;

CREATE TABLE search_mention (
    place INTEGER NOT NULL,
    server INTEGER NOT NULL,
    channel INTEGER NOT NULL,
    name TEXT NOT NULL,
    PRIMARY KEY (place, server, channel, name)
) STRICT, WITHOUT ROWID;
CREATE INDEX search_mention_name ON search_mention (name, place);

-- The rowid is the messages' `place`.
CREATE VIRTUAL TABLE search_index USING fts5(terms, content = '', contentless_delete = 1, detail = none, tokenize = ascii);
-- Merging less often than by default was measured to halve the disk writes of the index.
INSERT INTO search_index (search_index, rank) VALUES ('automerge', 16);
INSERT INTO search_index (search_index, rank) VALUES ('crisismerge', 32);
INSERT INTO search_index (search_index, rank) VALUES ('deletemerge', 50);

-- only postgres
CREATE TABLE search_queue (
    place BIGINT NOT NULL,
    server INTEGER NOT NULL,
    channel BIGINT NOT NULL,
    PRIMARY KEY (place, server, channel)
);

CREATE TABLE search_mention (
    place BIGINT NOT NULL,
    server INTEGER NOT NULL,
    channel BIGINT NOT NULL,
    name TEXT NOT NULL,
    PRIMARY KEY (place, server, channel, name)
);
CREATE INDEX search_mention_name ON search_mention (name, place) INCLUDE (server, channel);

CREATE TABLE search_index (place BIGINT PRIMARY KEY, terms tsvector NOT NULL);
-- Every search reads the whole pending list, so it is limited to 512 kB.
CREATE INDEX search_index_terms ON search_index USING gin (terms) WITH (gin_pending_list_limit = 512);

-- Returns up to `max_rows` matches between two places, in no particular order. GIN needs bitmap scans, which the servers'
-- sessions disable. With two separate conditions, each skips ahead to the next match of the other.
CREATE FUNCTION search_window(periods tsquery, words tsquery, after_place BIGINT, before_place BIGINT, max_rows BIGINT)
RETURNS SETOF BIGINT LANGUAGE sql STABLE
SET enable_bitmapscan = on SET max_parallel_workers_per_gather = 0
AS $$
    SELECT place FROM hubbub.search_index
    WHERE terms @@ periods AND terms @@ words AND place + 0 > after_place AND place + 0 < before_place
    LIMIT max_rows
$$;
