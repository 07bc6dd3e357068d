-- All servers on a machine share one database file.

CREATE TABLE hub (
    origin TEXT NOT NULL, -- names the cluster-wide sequence of durable messages
    copying_from TEXT -- the source database's origin, set while `hubbubd migrate` copies into this database
) STRICT;
INSERT INTO hub VALUES ('hub-' || lower(hex(randomblob(3))), NULL);

-- Discovery and link authentication. See src/repository/peers.rs.
CREATE TABLE peer (
    id TEXT PRIMARY KEY,
    name TEXT NOT NULL,
    address TEXT NOT NULL,
    renewed_ms INTEGER NOT NULL
) STRICT;
CREATE TABLE cluster_secret (
    secret TEXT PRIMARY KEY,
    active_ms INTEGER NOT NULL
) STRICT;
INSERT INTO cluster_secret VALUES (lower(hex(randomblob(32))), 0);

-- The files that `hubbubd migrate` has merged into this one, by their server numbers.
CREATE TABLE merged_file (server INTEGER PRIMARY KEY) STRICT;

-- Each running server locks one slot and uses that row's server number in its message ids.
DROP VIEW history;
ALTER TABLE server ADD COLUMN slot INTEGER NOT NULL DEFAULT 0;

-- `durable_seq` is the last cluster-wide sequence number. `cleared_ms` is the time of the last deletion.
ALTER TABLE channel ADD COLUMN durable_seq INTEGER NOT NULL DEFAULT 0;
ALTER TABLE channel ADD COLUMN cleared_ms INTEGER NOT NULL DEFAULT 0;
UPDATE channel SET durable_seq = CASE WHEN kept THEN last_seq ELSE 0 END, cleared_ms = ifnull(deleted_ms, 0);
CREATE INDEX channel_durable ON channel (active) WHERE durable_seq > 0;

ALTER TABLE message RENAME TO old_message;
CREATE TABLE message (
    channel INTEGER NOT NULL,
    place INTEGER NOT NULL,
    server INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    origin INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL,
    PRIMARY KEY (channel, place, server)
) STRICT;
INSERT INTO message
SELECT channel, place, coalesce(origin.server, (SELECT number FROM server), 0), seq, origin, at_ms, sender, headers, reply,
    is_json, payload
FROM old_message LEFT JOIN origin ON origin.id = origin ORDER BY old_message.rowid;
DROP TABLE old_message;

ALTER TABLE origin RENAME TO old_origin;
CREATE TABLE origin (id INTEGER PRIMARY KEY, name TEXT NOT NULL) STRICT;
CREATE INDEX origin_name ON origin (name);
INSERT INTO origin SELECT id, name FROM old_origin;
DROP TABLE old_origin;

ALTER TABLE once ADD COLUMN server INTEGER NOT NULL DEFAULT 0;
UPDATE once SET server = ifnull((SELECT number FROM server), 0);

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
        place >> 13 AS ms, (place & 8191) << 16 | server AS rest,
        '0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz' AS digits,
        CASE WHEN is_json AND substr(payload, 1, 1) = char(34) THEN json_extract(payload, '$') ELSE payload END
            AS message
    FROM channel
    JOIN message ON message.channel = channel.id
    JOIN origin ON origin.id = message.origin
    WHERE channel.name IS NOT NULL
);

-- Staging tables for the data of earlier versions. The server imports their rows at startup.
CREATE TABLE legacy_schedule (
    server INTEGER NOT NULL,
    id INTEGER NOT NULL,
    due_ms INTEGER NOT NULL,
    created_ms INTEGER NOT NULL,
    channel TEXT NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL,
    principal TEXT NOT NULL DEFAULT 'null',
    PRIMARY KEY (server, id)
) STRICT;
INSERT INTO legacy_schedule SELECT ifnull((SELECT number FROM server), 0), * FROM schedule;
DROP TABLE schedule;

CREATE TABLE legacy_queue (
    id INTEGER PRIMARY KEY,
    server INTEGER NOT NULL,
    group_name TEXT NOT NULL,
    pattern TEXT NOT NULL,
    start_ms INTEGER NOT NULL,
    used_ms INTEGER NOT NULL,
    seen INTEGER NOT NULL,
    UNIQUE (server, group_name, pattern)
) STRICT;
INSERT INTO legacy_queue
SELECT id, ifnull((SELECT number FROM server), 0), group_name, pattern, start_ms, used_ms, seen FROM queue;
DROP TABLE queue;
ALTER TABLE job RENAME TO legacy_job;
