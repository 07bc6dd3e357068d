-- The PostgreSQL part of the baseline schema. It runs after common.sql, which explains the conventions.
-- The servers' search path is the schema `hubbub`. Functions that other sessions may call qualify their names.

CREATE FUNCTION now_ms() RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT (extract(epoch FROM statement_timestamp()) * 1000)::bigint $$;

-- Servers
-- -------

-- One row.
CREATE TABLE hub (
    version INTEGER NOT NULL, -- of the schema
    origin TEXT NOT NULL, -- names the sequence of durable messages
    copying_from TEXT, -- the source database's origin, while `hubbubd migrate` copies into this database
    alive_ms BIGINT NOT NULL DEFAULT 0 -- when a server last showed that it can take pings. See liveness.rs
);
INSERT INTO hub (version, origin) VALUES (0, 'hub-' || substr(md5(random()::text), 1, 6));
INSERT INTO cluster_secret VALUES (replace(gen_random_uuid()::text || gen_random_uuid()::text, '-', ''), 0);

-- The number that each server uses in its message ids.
CREATE TABLE server (
    number INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

-- History
-- -------

CREATE TABLE channel (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name TEXT UNIQUE, -- NULL for a deleted channel whose messages await purging
    last_seq BIGINT NOT NULL DEFAULT 0, -- the last sequence number of a durable message
    messages BIGINT NOT NULL DEFAULT 0, -- the number of its rows in `message`
    bytes BIGINT NOT NULL DEFAULT 0, -- their total size
    last_hlc BIGINT NOT NULL DEFAULT 0,
    write_behind_hlc BIGINT NOT NULL DEFAULT 0, -- of its last write-behind message
    evicted_hlc BIGINT NOT NULL DEFAULT 0, -- of the last message that retention removed; earlier cursors get a gap
    oldest_ms BIGINT, -- a lower bound on the timestamps of its messages; NULL if it has none
    created_ms BIGINT NOT NULL,
    is_permanent BOOLEAN NOT NULL DEFAULT false, -- created explicitly or given a topic, and so never evicted
    is_durable BOOLEAN NOT NULL DEFAULT false,
    max_age_ms BIGINT, -- a duration; with `max_bytes`, the retention limits of a durable channel
    max_bytes BIGINT,
    disk_share TEXT, -- the share of the disk budget that a durable channel counts toward, if any
    topic TEXT,
    topic_by TEXT,
    topic_at_ms BIGINT,
    owner TEXT, -- may delete the channel, as may admins
    tenant TEXT, -- is charged for its storage; NULL for the operator
    monitored INTEGER NOT NULL DEFAULT 0, -- 1 if it has a row in `monitor`
    revision BIGINT NOT NULL DEFAULT 0, -- the number of edits and deletions of its messages
    version BIGINT NOT NULL DEFAULT 0, -- the feed version of its last change
    deleted_version BIGINT NOT NULL DEFAULT 0, -- the feed version of its last deletion
    deleted_ms BIGINT
) WITH (fillfactor = 50);
CREATE INDEX channel_version ON channel (version) WHERE version <> 0;
CREATE INDEX channel_tenant ON channel (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX channel_oldest ON channel (oldest_ms) WHERE NOT is_durable;
CREATE INDEX channel_expiry ON channel ((oldest_ms + max_age_ms)) WHERE is_durable;
CREATE INDEX channel_evicted ON channel (evicted_hlc) WHERE evicted_hlc > 0;
CREATE INDEX channel_amended ON channel (name COLLATE "C") WHERE revision > 0;
-- Channels are listed in byte order of their names, regardless of the database's collation.
CREATE INDEX channel_name_bytes ON channel (name COLLATE "C");

-- Each server's publish count for a channel, and the last sequence number that it gave a write-behind message.
CREATE TABLE channel_counter (
    channel BIGINT NOT NULL REFERENCES channel ON DELETE CASCADE,
    server INTEGER NOT NULL,
    last_seq BIGINT NOT NULL,
    published BIGINT NOT NULL,
    PRIMARY KEY (channel, server)
) WITH (fillfactor = 50);

-- The sources of sequence numbers: the database, which has id 1, and each start of a server.
CREATE TABLE origin (
    id INTEGER GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);
INSERT INTO origin (name) SELECT origin FROM hub;

CREATE TABLE message (
    channel BIGINT NOT NULL,
    hlc BIGINT NOT NULL,
    server INTEGER NOT NULL,
    seq BIGINT NOT NULL,
    origin INTEGER NOT NULL,
    at_ms BIGINT NOT NULL,
    bytes INTEGER NOT NULL,
    is_json BOOLEAN NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    payload TEXT NOT NULL,
    payload_bytes BYTEA, -- a binary payload; `payload` is then empty
    PRIMARY KEY (channel, hlc, server)
);
CREATE INDEX message_durable ON message (hlc) WHERE server = 0;
CREATE INDEX message_hlc ON message (hlc, server) WHERE server <> 0;
-- Messages whose timestamp differs from the time encoded in `hlc`, because of clock skew. Usually empty.
CREATE INDEX message_skewed ON message (channel, at_ms) WHERE abs(at_ms - (hlc >> 13)) > 2000;

-- Both databases run the same read queries. Only SQLite stages messages, so this table stays empty.
CREATE TABLE staged_message (id BIGINT, LIKE message);

-- The position of the last durable message. A transaction that inserts one locks this row until it commits, so positions
-- increase in commit order.
CREATE TABLE durable_position (
    id BIGINT PRIMARY KEY,
    position BIGINT NOT NULL
);
INSERT INTO durable_position VALUES (1, 0);

-- One row for each run of `count` messages whose keys have consecutive numeric suffixes, starting at `number`.
CREATE TABLE idempotency_key (
    channel BIGINT NOT NULL,
    prefix TEXT NOT NULL, -- the idempotency key without its numeric suffix
    number BIGINT NOT NULL,
    count BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    hlc BIGINT NOT NULL,
    server INTEGER NOT NULL,
    at_ms BIGINT NOT NULL,
    PRIMARY KEY (channel, prefix, number)
);
CREATE INDEX idempotency_key_at ON idempotency_key (at_ms);

-- The id of a message, as clients see it.
CREATE FUNCTION hubbub.id(hlc bigint, server integer) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT string_agg(substr('0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz',
        (1 + CASE WHEN n <= 6 THEN (hlc >> 13) / (62::numeric ^ (7 - n))::bigint % 62
             ELSE ((hlc >> 13) % 62 * 916132832 + ((hlc & 8191) << 16 | server)) / (62::numeric ^ (12 - n))::bigint % 62
             END)::integer, 1), '' ORDER BY n)
    FROM generate_series(1, 12) AS n
$$;

-- For ad hoc queries: SELECT * FROM hubbub.history WHERE channel = 'ops' ORDER BY hlc DESC LIMIT 20;
CREATE VIEW hubbub.history AS
SELECT hubbub.id(message.hlc, message.server) AS id, to_timestamp(at_ms / 1000.0) AS time, channel.name AS channel, sender,
    CASE WHEN is_json AND left(payload, 1) = '"' AND payload !~* '\\u(0000|d[89a-f])' THEN payload::jsonb #>> '{}' ELSE payload END
        AS message,
    headers, reply, seq, origin.name AS origin, hlc
FROM hubbub.channel
JOIN hubbub.message ON message.channel = channel.id
JOIN hubbub.origin ON origin.id = message.origin
WHERE channel.name IS NOT NULL;

-- Publishing from SQL
-- -------------------

-- Messages published from SQL, until a server moves them to `message`.
CREATE TABLE incoming (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at TIMESTAMPTZ NOT NULL DEFAULT clock_timestamp(),
    channel TEXT NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json BOOLEAN NOT NULL,
    payload TEXT NOT NULL
);

-- Validates a channel name. Slightly stricter than the server: it rejects some rarely used escapes.
CREATE FUNCTION hubbub.is_channel(name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT octet_length(name) <= 1024
        AND name ~ '^[^.]+([.][^.]+){0,31}$'
        AND name IS NFC NORMALIZED
        AND name !~ '^[$]|^%24(sys|inbox|dead)([.]|$)|(^|[. ]) | ([.]|$)'
        AND regexp_replace(name, '^%24|%(2[23ACE]|3[BCEF]|5[B-E]|60|7[B-D])', '_', 'g') !~ '%[0-9A-Fa-f]{2}'
        AND regexp_replace(name,
            '[\u0600-\u061b\u061d-\u0dff][\u200c\u200d]|[\u2190-\u27ff\u2801-\u2bff\U0001f000-\U0001faff](\ufe0f\u200d|[\u200d\ufe0e\ufe0f])',
            '_', 'g'
        ) !~ ('[\u0001-\u001f"#*,;<>?[\\\]^`{|}\u007f-\u00a0\u00ad\u034f\u061c\u115f\u1160\u1680\u17b4\u17b5\u180b-\u180f'
            '\u2000-\u200f\u2028-\u202f\u205f-\u206f\u2800\u3000\u3164\ufdd0-\ufdef\ufe00-\ufe0f\ufeff\uffa0\ufff0-\uffff'
            '\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U0001fffe\U0001ffff\U0002fffe\U0002ffff\U0003fffe-\U0010ffff]')
$$;

-- Validates the message as a server would, because errors cannot be reported to the caller after the commit.
CREATE FUNCTION hubbub.publish(channel text, message text, is_json boolean, headers jsonb, sender text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF channel IS NULL OR NOT hubbub.is_channel(channel) THEN
        RAISE EXCEPTION 'hubbub_publish: invalid channel name %', quote_nullable(channel)
            USING HINT = 'Use up to 32 dot-separated tokens and 1024 bytes, such as alerts.disk or büro.printer.';
    END IF;
    IF message IS NULL THEN
        RAISE EXCEPTION 'hubbub_publish: message must not be null'
            USING HINT = 'Pass an empty string to publish an empty message.';
    END IF;
    IF (CASE WHEN jsonb_typeof(headers) <> 'object' THEN true
        ELSE (SELECT count(*) > 64 OR bool_or(jsonb_typeof(value) <> 'string') FROM jsonb_each(headers)) END) THEN
        RAISE EXCEPTION 'hubbub_publish: headers must be a JSON object with at most 64 string values'
            USING HINT = 'For example, jsonb_build_object(''title'', ''db1'').';
    END IF;
    IF octet_length(CASE WHEN is_json THEN message ELSE to_json(message)::text END)
        + coalesce(octet_length(headers::text), 0) > 1000000 THEN
        RAISE EXCEPTION 'hubbub_publish: message too large: the limit is 1000000 bytes of JSON, including headers';
    END IF;
    sender := coalesce(sender, left(regexp_replace(session_user, '^[.-]|[^A-Za-z0-9_.-]', '_', 'g'), 32));
    IF sender !~ '^[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}$' THEN
        RAISE EXCEPTION 'hubbub_publish: invalid sender %', quote_literal(sender)
            USING HINT = 'Use 1 to 32 characters from A-Z a-z 0-9 _ - . and start with a letter, a digit or _.';
    END IF;
    INSERT INTO hubbub.incoming (channel, sender, headers, is_json, payload)
    VALUES (channel, sender, headers::text, is_json, message);
    -- PostgreSQL merges identical notifications, so this sends one per transaction.
    PERFORM pg_notify('hubbub', '');
END
$$;

-- Publishes a message if and when the caller's transaction commits.
CREATE FUNCTION public.hubbub_publish(channel text, message text, headers jsonb DEFAULT NULL, sender text DEFAULT NULL)
RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$ SELECT hubbub.publish(channel, message, false, headers, sender) $$;
CREATE FUNCTION public.hubbub_publish(channel text, message jsonb, headers jsonb DEFAULT NULL, sender text DEFAULT NULL)
RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$ SELECT hubbub.publish(channel, message::text, true, headers, sender) $$;
CREATE FUNCTION public.hubbub_publish(channel text, message json, headers jsonb DEFAULT NULL, sender text DEFAULT NULL)
RETURNS void LANGUAGE sql AS $$ SELECT public.hubbub_publish(channel, message::jsonb, headers, sender) $$;

-- These functions can publish to any channel as any sender, so access must be granted explicitly. The json overload calls the
-- jsonb overload and needs its privilege.
REVOKE ALL ON FUNCTION hubbub.publish, public.hubbub_publish(text, text, jsonb, text),
    public.hubbub_publish(text, jsonb, jsonb, text) FROM PUBLIC;

-- Search
-- ------
-- Derived from `message` in the background. See search/.

-- Messages that were stored or changed behind a watermark.
CREATE TABLE search_queue (
    hlc BIGINT NOT NULL,
    server INTEGER NOT NULL,
    channel BIGINT NOT NULL,
    PRIMARY KEY (hlc, server, channel)
);

CREATE TABLE search_mention (
    hlc BIGINT NOT NULL,
    server INTEGER NOT NULL,
    channel BIGINT NOT NULL,
    name TEXT NOT NULL,
    PRIMARY KEY (hlc, server, channel, name)
);
CREATE INDEX search_mention_name ON search_mention (name, hlc) INCLUDE (server, channel);

CREATE TABLE search_index (hlc BIGINT PRIMARY KEY, terms tsvector NOT NULL);
-- Every search reads the whole pending list, so it is limited to 512 kB.
CREATE INDEX search_index_terms ON search_index USING gin (terms) WITH (gin_pending_list_limit = 512);

-- Returns up to `max_rows` matches between two HLC values, in no particular order. GIN needs bitmap scans, which the servers'
-- sessions disable. With two separate conditions, each skips ahead to the next match of the other.
CREATE FUNCTION search_window(periods tsquery, words tsquery, after_hlc BIGINT, before_hlc BIGINT, max_rows BIGINT)
RETURNS SETOF BIGINT LANGUAGE sql STABLE
SET enable_bitmapscan = on SET max_parallel_workers_per_gather = 0
AS $$
    SELECT hlc FROM hubbub.search_index
    WHERE terms @@ periods AND terms @@ words AND hlc + 0 > after_hlc AND hlc + 0 < before_hlc
    LIMIT max_rows
$$;

-- Quotas
-- ------
-- The triggers that maintain `quota_usage`.

CREATE FUNCTION add_usage(text, text, bigint) RETURNS void STRICT LANGUAGE plpgsql AS $$
BEGIN
    -- Counters are locked after the hub. Only a schedule can be deleted without that lock, when its job is acknowledged.
    PERFORM FROM hubbub.hub WHERE $1 = 'schedules' FOR UPDATE;
    INSERT INTO hubbub.quota_usage VALUES ($1, '*', $3), ($1, $2, $3)
    ON CONFLICT (resource, tenant) DO UPDATE SET used = quota_usage.used + excluded.used;
    DELETE FROM hubbub.quota_usage WHERE resource = $1 AND tenant = $2 AND used = 0;
END $$;

-- OLD is null for an insertion, and NEW for a deletion. add_usage ignores calls with a null tenant.
CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE TG_TABLE_NAME
    WHEN 'monitor' THEN
        PERFORM hubbub.add_usage('monitors', OLD.tenant, -1), hubbub.add_usage('monitors', NEW.tenant, 1);
    WHEN 'alert' THEN
        PERFORM hubbub.add_usage('alerts', NEW.tenant, CASE WHEN NEW.resolved_ms IS NULL THEN 1 ELSE -1 END);
    WHEN 'channel' THEN
        PERFORM hubbub.add_usage('channels', OLD.tenant, -1) WHERE OLD.name IS NOT NULL;
        PERFORM hubbub.add_usage('channels', NEW.tenant, 1) WHERE NEW.name IS NOT NULL;
    WHEN 'schedule' THEN
        PERFORM hubbub.add_usage('schedules', OLD.owner, -OLD.bytes), hubbub.add_usage('schedules', NEW.owner, NEW.bytes);
    END CASE;
    RETURN NULL;
END $$;

-- Alerts and schedules are deleted by the thousand. Updating a counter once per row would take quadratic time,
-- because each update in a transaction must skip the row versions of all earlier ones.
CREATE FUNCTION count_deleted_rows() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE TG_TABLE_NAME
    WHEN 'alert' THEN
        PERFORM hubbub.add_usage('alerts', tenant, -count(*)) FROM deleted WHERE resolved_ms IS NULL GROUP BY tenant;
    WHEN 'schedule' THEN
        PERFORM hubbub.add_usage('schedules', owner, -sum(bytes)::bigint) FROM deleted GROUP BY owner;
    END CASE;
    RETURN NULL;
END $$;

CREATE TRIGGER monitor_usage AFTER INSERT OR DELETE ON monitor FOR EACH ROW EXECUTE FUNCTION count_row();

CREATE TRIGGER alert_insert_usage AFTER INSERT ON alert FOR EACH ROW
WHEN (NEW.resolved_ms IS NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER alert_update_usage AFTER UPDATE OF resolved_ms ON alert FOR EACH ROW
WHEN ((OLD.resolved_ms IS NULL) <> (NEW.resolved_ms IS NULL)) EXECUTE FUNCTION count_row();
CREATE TRIGGER alert_delete_usage AFTER DELETE ON alert REFERENCING OLD TABLE AS deleted
FOR EACH STATEMENT EXECUTE FUNCTION count_deleted_rows();

CREATE TRIGGER channel_insert_usage AFTER INSERT ON channel FOR EACH ROW
WHEN (NEW.tenant IS NOT NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER channel_update_usage AFTER UPDATE OF name, tenant ON channel FOR EACH ROW
WHEN (OLD.tenant IS NOT NULL OR NEW.tenant IS NOT NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER channel_delete_usage AFTER DELETE ON channel FOR EACH ROW
WHEN (OLD.tenant IS NOT NULL) EXECUTE FUNCTION count_row();

CREATE TRIGGER schedule_write_usage AFTER INSERT OR UPDATE OF owner, bytes ON schedule
FOR EACH ROW EXECUTE FUNCTION count_row();
CREATE TRIGGER schedule_delete_usage AFTER DELETE ON schedule REFERENCING OLD TABLE AS deleted
FOR EACH STATEMENT EXECUTE FUNCTION count_deleted_rows();
