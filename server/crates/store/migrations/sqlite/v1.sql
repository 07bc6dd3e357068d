-- The initial SQLite schema.
--
-- Column names used throughout:
-- - `place`: a message's position, which is the hybrid logical clock part of its id (milliseconds << 13 | counter).
-- - `seq`: a message's sequence number within its channel. `origin` identifies the server that assigned it.
-- - `kept`: whether the channel is durable. `keep_ms` and `keep_bytes` are its retention limits.
-- - `stays`: whether the channel was explicitly created or given a topic, which exempts it from automatic removal.
--
-- Tables:
-- - `server` has one row. `last_place` is the highest position of any removed channel.
-- - `channel`: `messages` and `bytes` total the channel's rows in `message`. `name` is NULL for a deleted channel whose
--   messages await purging. `active` is `last_place >> ACTIVE_SHIFT`. It rarely changes, so it is a cheap index for finding
--   channels with recent messages.
-- - `message`: the payload is the last column, so that the others can be read without loading it. Rows are stored in insertion
--   order and only the index is ordered by channel, so a commit that spans many channels touches few pages. Clustering the
--   rows by channel would double the bytes written per commit.
-- - `once`: idempotency keys.
-- - `queue`: consumer groups with acknowledgment. Messages up to position `seen` are either acknowledged or in `job`.
-- - `job`: unacknowledged messages. `message` is a message event as JSON.

CREATE TABLE server (
    number INTEGER NOT NULL,
    last_place INTEGER NOT NULL
) STRICT;
INSERT INTO server VALUES (random() & 65535, 0);

CREATE TABLE channel (
    id INTEGER PRIMARY KEY,
    name TEXT UNIQUE,
    last_seq INTEGER NOT NULL DEFAULT 0,
    published INTEGER NOT NULL DEFAULT 0,
    messages INTEGER NOT NULL DEFAULT 0,
    bytes INTEGER NOT NULL DEFAULT 0,
    last_place INTEGER NOT NULL DEFAULT 0,
    active INTEGER NOT NULL DEFAULT 0,
    created_ms INTEGER NOT NULL,
    stays INTEGER NOT NULL DEFAULT 0,
    kept INTEGER NOT NULL DEFAULT 0,
    keep_ms INTEGER,
    keep_bytes INTEGER,
    topic TEXT,
    topic_by TEXT,
    topic_at_ms INTEGER,
    deleted_ms INTEGER
) STRICT;
CREATE INDEX channel_active ON channel (active);
CREATE INDEX channel_kept ON channel (id) WHERE kept;

CREATE TABLE origin (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    server INTEGER -- the server number, for messages imported from another server
) STRICT;

CREATE TABLE message (
    channel INTEGER NOT NULL,
    place INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    origin INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL,
    PRIMARY KEY (channel, place)
) STRICT;

CREATE TABLE once (
    channel INTEGER NOT NULL,
    stem TEXT NOT NULL, -- the idempotency key without its numeric suffix
    number INTEGER NOT NULL,
    count INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    place INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    PRIMARY KEY (channel, stem, number)
) STRICT, WITHOUT ROWID;
CREATE INDEX once_at ON once (at_ms);

CREATE TABLE schedule (
    id INTEGER PRIMARY KEY,
    due_ms INTEGER NOT NULL,
    created_ms INTEGER NOT NULL,
    channel TEXT NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL
) STRICT;

CREATE TABLE queue (
    id INTEGER PRIMARY KEY,
    group_name TEXT NOT NULL,
    pattern TEXT NOT NULL,
    start_ms INTEGER NOT NULL,
    used_ms INTEGER NOT NULL,
    seen INTEGER NOT NULL,
    UNIQUE (group_name, pattern)
) STRICT;
CREATE TABLE job (
    queue INTEGER NOT NULL,
    place INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    message TEXT NOT NULL,
    PRIMARY KEY (queue, place)
) STRICT, WITHOUT ROWID;

-- For ad hoc queries: SELECT * FROM history WHERE channel = 'ops' ORDER BY id;
-- For channels with millions of messages, use ORDER BY place, which is indexed.
CREATE VIEW history AS
SELECT
    substr(digits, 1 + ms / 56800235584 % 62, 1) || substr(digits, 1 + ms / 916132832 % 62, 1)
        || substr(digits, 1 + ms / 14776336 % 62, 1) || substr(digits, 1 + ms / 238328 % 62, 1)
        || substr(digits, 1 + ms / 3844 % 62, 1) || substr(digits, 1 + ms / 62 % 62, 1)
        || substr(digits, 1 + ms % 62, 1) || substr(digits, 1 + rest / 14776336 % 62, 1)
        || substr(digits, 1 + rest / 238328 % 62, 1) || substr(digits, 1 + rest / 3844 % 62, 1)
        || substr(digits, 1 + rest / 62 % 62, 1) || substr(digits, 1 + rest % 62, 1) AS id,
    strftime('%Y-%m-%dT%H:%M:%fZ', at_ms / 1000.0, 'unixepoch') AS time,
    name AS channel, sender, message, headers, reply, seq, origin, place
FROM (
    SELECT channel.name, sender, headers, reply, seq, origin.name AS origin, place, at_ms,
        place >> 13 AS ms, (place & 8191) << 16 | ifnull(origin.server, server.number) AS rest,
        '0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz' AS digits,
        CASE WHEN is_json AND substr(payload, 1, 1) = char(34) THEN json_extract(payload, '$') ELSE payload END
            AS message
    FROM channel
    JOIN message ON message.channel = channel.id
    JOIN origin ON origin.id = message.origin
    JOIN server
    WHERE channel.name IS NOT NULL
);
