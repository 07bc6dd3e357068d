-- - `server` has one row. `last_place` is that of channels that are gone; the others have their own.
-- - `channel`: `messages` and `bytes` are what the table `message` has of it. `name` is null when it was deleted and
--   its messages are still to be removed. `active` is `last_place >> ACTIVE_SHIFT`: it changes rarely, so its index
--   costs nothing, and finds the channels that have something new.
-- - `message`: the payload is last, so that the other columns are read without it. Its rows are in the order of writing,
--   and only the index is in that of channels. So the messages of many channels that are committed together are in few
--   pages: without that, a commit writes twice as much.
-- - `queue`: the groups with acknowledgement. Messages up to `seen` are done, or in `job`.
-- - `job`: what they still have to do. `message` is the JSON of a message event.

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
    server INTEGER -- its number, if that is another server, whose messages were imported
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
    stem TEXT NOT NULL, -- of the publisher's keys, without their numbers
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

-- For people: SELECT * FROM history WHERE channel = 'ops' ORDER BY id;
-- In a channel with millions of messages, ORDER BY place is quick: it has an index.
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
