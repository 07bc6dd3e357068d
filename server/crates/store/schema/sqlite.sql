-- The SQLite part of the baseline schema. It runs after common.sql, which explains the conventions.

-- Servers
-- -------

-- One row.
CREATE TABLE hub (
    origin TEXT NOT NULL, -- names the sequence of durable messages
    copying_from TEXT, -- the source database's origin, while `hubbubd migrate` copies into this database
    alive_ms INTEGER NOT NULL DEFAULT 0 -- when a server last showed that it can take pings. See liveness.rs
) STRICT;
INSERT INTO hub (origin) VALUES ('hub-' || lower(hex(randomblob(3))));
INSERT INTO cluster_secret VALUES (lower(hex(randomblob(32))), 0);

-- Each running server locks one slot, and uses that row's number in its message ids.
CREATE TABLE server (
    number INTEGER NOT NULL,
    last_hlc INTEGER NOT NULL, -- the highest of any removed channel
    slot INTEGER NOT NULL
) STRICT;

-- History
-- -------

CREATE TABLE channel (
    id INTEGER PRIMARY KEY,
    name TEXT UNIQUE, -- NULL for a deleted channel whose messages await purging
    last_seq INTEGER NOT NULL DEFAULT 0,
    durable_seq INTEGER NOT NULL DEFAULT 0, -- the last sequence number of a durable message
    published INTEGER NOT NULL DEFAULT 0, -- the number of messages ever published
    messages INTEGER NOT NULL DEFAULT 0, -- the number of its rows in `message`
    bytes INTEGER NOT NULL DEFAULT 0, -- their total size
    last_hlc INTEGER NOT NULL DEFAULT 0,
    write_behind_hlc INTEGER NOT NULL DEFAULT 0, -- of its last write-behind message
    evicted_hlc INTEGER NOT NULL DEFAULT 0, -- of the last message that retention removed; earlier cursors get a gap
    oldest_ms INTEGER, -- a lower bound on the timestamps of its messages; NULL if it has none
    created_ms INTEGER NOT NULL,
    is_permanent INTEGER NOT NULL DEFAULT 0, -- created explicitly or given a topic, and so never evicted
    is_durable INTEGER NOT NULL DEFAULT 0,
    max_age_ms INTEGER, -- a duration; with `max_bytes`, the retention limits of a durable channel
    max_bytes INTEGER,
    disk_share TEXT, -- the share of the disk budget that a durable channel counts toward, if any
    topic TEXT,
    topic_by TEXT,
    topic_at_ms INTEGER,
    owner TEXT, -- may delete the channel, as may admins
    tenant TEXT, -- is charged for its storage; NULL for the operator
    monitored INTEGER NOT NULL DEFAULT 0, -- 1 if it has a row in `monitor`
    revision INTEGER NOT NULL DEFAULT 0, -- the number of edits and deletions of its messages
    version INTEGER NOT NULL DEFAULT 0, -- the feed version of its last change
    deleted_version INTEGER NOT NULL DEFAULT 0, -- the feed version of its last deletion
    deleted_ms INTEGER
) STRICT;
CREATE INDEX channel_version ON channel (version) WHERE version <> 0;
CREATE INDEX channel_tenant ON channel (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX channel_oldest ON channel (oldest_ms) WHERE NOT is_durable;
CREATE INDEX channel_expiry ON channel ((oldest_ms + max_age_ms)) WHERE is_durable;
CREATE INDEX channel_evicted ON channel (evicted_hlc) WHERE evicted_hlc > 0;
CREATE INDEX channel_amended ON channel (name) WHERE revision > 0;

-- The sources of sequence numbers: the database, and each start of a server.
CREATE TABLE origin (id INTEGER PRIMARY KEY, name TEXT NOT NULL) STRICT;
CREATE INDEX origin_name ON origin (name);

-- The payload comes last, so that the other columns can be read without loading it. Rows are stored in insertion order and
-- only the index is ordered by channel, so a commit that spans many channels touches few pages. Clustering the rows by
-- channel would double the bytes written per commit.
CREATE TABLE message (
    channel INTEGER NOT NULL,
    hlc INTEGER NOT NULL,
    server INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    origin INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL,
    payload_bytes BLOB, -- a binary payload; `payload` is then empty
    PRIMARY KEY (channel, hlc, server)
) STRICT;
CREATE INDEX message_durable ON message (hlc) WHERE server = 0;
CREATE INDEX message_hlc ON message (hlc, server) WHERE server <> 0;
-- Messages whose timestamp differs from the time encoded in `hlc`, because of clock skew. Usually empty.
CREATE INDEX message_skewed ON message (channel, at_ms) WHERE abs(at_ms - (hlc >> 13)) > 2000;

-- Small flushes of write-behind messages append here, and are merged into `message` later. See src/sqlite/staging.rs.
CREATE TABLE staged_message (
    id INTEGER PRIMARY KEY, -- increasing, and never less than `hlc`
    published INTEGER NOT NULL, -- the channel's publish count, or 0
    channel INTEGER NOT NULL,
    hlc INTEGER NOT NULL,
    server INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    origin INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL,
    payload_bytes BLOB
) STRICT;

-- The highest position of any deleted durable message.
CREATE TABLE deleted_position (position INTEGER NOT NULL) STRICT;
INSERT INTO deleted_position VALUES (0);
CREATE TRIGGER message_deleted AFTER DELETE ON message WHEN old.server = 0 BEGIN
    UPDATE deleted_position SET position = old.hlc WHERE position < old.hlc;
END;

-- The position of the last durable message. A single writer needs no row to lock, and deriving the position reduces the
-- pages written per durable commit from six to four.
CREATE VIEW durable_position AS
SELECT max(
    (SELECT ifnull(max(position), 0) FROM deleted_position),
    (SELECT ifnull(max(hlc), 0) FROM message WHERE server = 0)
) AS position;

-- One row for each run of `count` messages whose keys have consecutive numeric suffixes, starting at `number`.
CREATE TABLE idempotency_key (
    channel INTEGER NOT NULL,
    prefix TEXT NOT NULL, -- the idempotency key without its numeric suffix
    number INTEGER NOT NULL,
    count INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    hlc INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    server INTEGER NOT NULL,
    PRIMARY KEY (channel, prefix, number)
) STRICT, WITHOUT ROWID;
CREATE INDEX idempotency_key_at ON idempotency_key (at_ms);

-- For ad hoc queries: SELECT * FROM history WHERE channel = 'ops' ORDER BY hlc DESC LIMIT 20;
CREATE VIEW history AS
SELECT
    substr(digits, 1 + ms / 56800235584 % 62, 1) || substr(digits, 1 + ms / 916132832 % 62, 1)
        || substr(digits, 1 + ms / 14776336 % 62, 1) || substr(digits, 1 + ms / 238328 % 62, 1)
        || substr(digits, 1 + ms / 3844 % 62, 1) || substr(digits, 1 + ms / 62 % 62, 1)
        || substr(digits, 1 + ms % 62, 1) || substr(digits, 1 + rest / 14776336 % 62, 1)
        || substr(digits, 1 + rest / 238328 % 62, 1) || substr(digits, 1 + rest / 3844 % 62, 1)
        || substr(digits, 1 + rest / 62 % 62, 1) || substr(digits, 1 + rest % 62, 1) AS id,
    strftime('%Y-%m-%dT%H:%M:%fZ', at_ms / 1000.0, 'unixepoch') AS time,
    name AS channel, sender, message, headers, reply, seq, origin, hlc
FROM (
    SELECT name, sender, headers, reply, seq, origin, hlc, at_ms,
        hlc >> 13 AS ms, (hlc & 8191) << 16 | server AS rest,
        '0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz' AS digits,
        CASE WHEN is_json AND substr(payload, 1, 1) = char(34) THEN json_extract(payload, '$') ELSE payload END
            AS message
    FROM (
        SELECT channel.name, sender, headers, reply, seq, origin.name AS origin, hlc, at_ms, server, is_json, payload
        FROM channel JOIN message ON message.channel = channel.id JOIN origin ON origin.id = message.origin
        UNION ALL
        SELECT channel.name, sender, headers, reply, seq, origin.name, hlc, at_ms, server, is_json, payload
        FROM channel JOIN staged_message ON staged_message.channel = channel.id JOIN origin ON origin.id = staged_message.origin
    )
    WHERE name IS NOT NULL
);

-- Search
-- ------
-- Derived from `message` in the background. See search/.

-- Messages that were stored or changed behind a watermark.
CREATE TABLE search_queue (
    hlc INTEGER NOT NULL,
    server INTEGER NOT NULL,
    channel INTEGER NOT NULL,
    PRIMARY KEY (hlc, server, channel)
) STRICT, WITHOUT ROWID;

CREATE TABLE search_mention (
    hlc INTEGER NOT NULL,
    server INTEGER NOT NULL,
    channel INTEGER NOT NULL,
    name TEXT NOT NULL,
    PRIMARY KEY (hlc, server, channel, name)
) STRICT, WITHOUT ROWID;
CREATE INDEX search_mention_name ON search_mention (name, hlc);

-- The rowid is the messages' `hlc`.
CREATE VIRTUAL TABLE search_index USING fts5(terms, content = '', contentless_delete = 1, detail = none, tokenize = ascii);
-- Merging less often than by default was measured to halve the disk writes of the index.
INSERT INTO search_index (search_index, rank) VALUES ('automerge', 16);
INSERT INTO search_index (search_index, rank) VALUES ('crisismerge', 32);
INSERT INTO search_index (search_index, rank) VALUES ('deletemerge', 50);

-- Quotas
-- ------
-- The triggers that maintain `quota_usage`.

-- SQLite has no stored procedures. Inserting into this view takes the place of calling one.
CREATE VIEW add_usage (resource, tenant, amount) AS SELECT '', '', 0 WHERE false;
CREATE TRIGGER add_usage_row INSTEAD OF INSERT ON add_usage WHEN new.tenant IS NOT NULL BEGIN
    INSERT INTO quota_usage VALUES (new.resource, '*', new.amount), (new.resource, new.tenant, new.amount)
    ON CONFLICT (resource, tenant) DO UPDATE SET used = used + excluded.used;
    DELETE FROM quota_usage WHERE resource = new.resource AND tenant = new.tenant AND used = 0;
END;

CREATE TRIGGER monitor_insert_usage AFTER INSERT ON monitor BEGIN
    INSERT INTO add_usage VALUES ('monitors', new.tenant, 1);
END;
CREATE TRIGGER monitor_delete_usage AFTER DELETE ON monitor BEGIN
    INSERT INTO add_usage VALUES ('monitors', old.tenant, -1);
END;

CREATE TRIGGER alert_insert_usage AFTER INSERT ON alert WHEN new.resolved_ms IS NULL BEGIN
    INSERT INTO add_usage VALUES ('alerts', new.tenant, 1);
END;
CREATE TRIGGER alert_update_usage AFTER UPDATE OF resolved_ms ON alert
WHEN (old.resolved_ms IS NULL) <> (new.resolved_ms IS NULL) BEGIN
    INSERT INTO add_usage VALUES ('alerts', new.tenant, CASE WHEN new.resolved_ms IS NULL THEN 1 ELSE -1 END);
END;
CREATE TRIGGER alert_delete_usage AFTER DELETE ON alert WHEN old.resolved_ms IS NULL BEGIN
    INSERT INTO add_usage VALUES ('alerts', old.tenant, -1);
END;

CREATE TRIGGER channel_insert_usage AFTER INSERT ON channel WHEN new.tenant IS NOT NULL AND new.name IS NOT NULL BEGIN
    INSERT INTO add_usage VALUES ('channels', new.tenant, 1);
END;
CREATE TRIGGER channel_update_usage AFTER UPDATE OF name, tenant ON channel BEGIN
    INSERT INTO add_usage SELECT 'channels', old.tenant, -1 WHERE old.name IS NOT NULL;
    INSERT INTO add_usage SELECT 'channels', new.tenant, 1 WHERE new.name IS NOT NULL;
END;
CREATE TRIGGER channel_delete_usage AFTER DELETE ON channel WHEN old.tenant IS NOT NULL AND old.name IS NOT NULL BEGIN
    INSERT INTO add_usage VALUES ('channels', old.tenant, -1);
END;

CREATE TRIGGER schedule_insert_usage AFTER INSERT ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', new.owner, new.bytes);
END;
CREATE TRIGGER schedule_update_usage AFTER UPDATE OF owner, bytes ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', old.owner, -old.bytes), ('schedules', new.owner, new.bytes);
END;
CREATE TRIGGER schedule_delete_usage AFTER DELETE ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', old.owner, -old.bytes);
END;
