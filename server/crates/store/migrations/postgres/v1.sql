-- The initial PostgreSQL schema. It follows sqlite/v1.sql, which explains the column names, but is shared by several servers.
-- - `hub` has one row. `origin` names the cluster-wide sequence of durable messages, and has id 1 in the `origin` table.
-- - `server`: `seen` is the time of the server's last retention pass, which runs every few seconds.
-- - `channel`: `last_seq` is the last sequence number of a durable channel. `name` is NULL for a deleted channel whose
--   messages await purging.
-- - `counted`: per channel and server, the publish count and the last sequence number assigned to a write-behind message.
-- - `once`: idempotency keys.
-- - `incoming`: messages published from SQL, until a server moves them to `message`.

CREATE TABLE hubbub.hub (
    version integer NOT NULL,
    origin text NOT NULL
);
INSERT INTO hubbub.hub VALUES (0, 'hub-' || substr(md5(random()::text), 1, 6));

CREATE TABLE hubbub.server (
    number integer PRIMARY KEY,
    name text NOT NULL UNIQUE,
    seen timestamptz NOT NULL DEFAULT now()
);

CREATE TABLE hubbub.channel (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text UNIQUE,
    last_seq bigint NOT NULL DEFAULT 0,
    messages bigint NOT NULL DEFAULT 0,
    bytes bigint NOT NULL DEFAULT 0,
    last_place bigint NOT NULL DEFAULT 0,
    created_ms bigint NOT NULL,
    stays boolean NOT NULL DEFAULT false,
    kept boolean NOT NULL DEFAULT false,
    keep_ms bigint,
    keep_bytes bigint,
    topic text,
    topic_by text,
    topic_at_ms bigint,
    deleted_ms bigint,
    cleared_ms bigint NOT NULL DEFAULT 0 -- the time of the last applied deletion
) WITH (fillfactor = 50);

CREATE TABLE hubbub.counted (
    channel bigint NOT NULL REFERENCES hubbub.channel ON DELETE CASCADE,
    server integer NOT NULL,
    last_seq bigint NOT NULL,
    published bigint NOT NULL,
    PRIMARY KEY (channel, server)
) WITH (fillfactor = 50);

CREATE TABLE hubbub.origin (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL UNIQUE
);
INSERT INTO hubbub.origin (name) SELECT origin FROM hubbub.hub;

CREATE TABLE hubbub.message (
    channel bigint NOT NULL,
    place bigint NOT NULL,
    server integer NOT NULL,
    seq bigint NOT NULL,
    origin integer NOT NULL,
    at_ms bigint NOT NULL,
    bytes integer NOT NULL,
    is_json boolean NOT NULL,
    sender text NOT NULL,
    headers text,
    reply text,
    payload text NOT NULL,
    PRIMARY KEY (channel, place, server)
);

CREATE TABLE hubbub.once (
    channel bigint NOT NULL,
    stem text NOT NULL, -- the idempotency key without its numeric suffix
    number bigint NOT NULL,
    count bigint NOT NULL,
    seq bigint NOT NULL,
    place bigint NOT NULL,
    server integer NOT NULL,
    at_ms bigint NOT NULL,
    PRIMARY KEY (channel, stem, number)
);
CREATE INDEX once_at ON hubbub.once (at_ms);

CREATE TABLE hubbub.schedule (
    server integer NOT NULL,
    id bigint NOT NULL,
    due_ms bigint NOT NULL,
    created_ms bigint NOT NULL,
    channel text NOT NULL,
    sender text NOT NULL,
    headers text,
    reply text,
    is_json boolean NOT NULL,
    payload text NOT NULL,
    PRIMARY KEY (server, id)
);

CREATE TABLE hubbub.queue (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    server integer NOT NULL,
    group_name text NOT NULL,
    pattern text NOT NULL,
    start_ms bigint NOT NULL,
    used_ms bigint NOT NULL,
    seen bigint NOT NULL,
    UNIQUE (server, group_name, pattern)
);
CREATE TABLE hubbub.job (
    queue bigint NOT NULL REFERENCES hubbub.queue ON DELETE CASCADE,
    place bigint NOT NULL,
    attempt integer NOT NULL,
    message text NOT NULL,
    PRIMARY KEY (queue, place)
);

CREATE TABLE hubbub.access (
    key text PRIMARY KEY,
    at_ms bigint NOT NULL,
    entry text
);

-- The id of a message, as clients see it.
CREATE FUNCTION hubbub.id(place bigint, server integer) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT string_agg(substr('0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz',
        (1 + CASE WHEN n <= 6 THEN (place >> 13) / (62::numeric ^ (7 - n))::bigint % 62
             ELSE ((place >> 13) % 62 * 916132832 + ((place & 8191) << 16 | server)) / (62::numeric ^ (12 - n))::bigint % 62
             END)::integer, 1), '' ORDER BY n)
    FROM generate_series(1, 12) AS n
$$;

-- For ad hoc queries: SELECT * FROM hubbub.history WHERE channel = 'ops' ORDER BY place DESC LIMIT 20;
CREATE VIEW hubbub.history AS
SELECT hubbub.id(message.place, message.server) AS id, to_timestamp(at_ms / 1000.0) AS time, channel.name AS channel, sender,
    CASE WHEN is_json AND left(payload, 1) = '"' AND payload !~* '\\u(0000|d[89a-f])' THEN payload::jsonb #>> '{}' ELSE payload END
        AS message,
    headers, reply, seq, origin.name AS origin, place
FROM hubbub.channel
JOIN hubbub.message ON message.channel = channel.id
JOIN hubbub.origin ON origin.id = message.origin
WHERE channel.name IS NOT NULL;

CREATE TABLE hubbub.incoming (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    channel text NOT NULL,
    sender text NOT NULL,
    headers text,
    reply text,
    is_json boolean NOT NULL,
    payload text NOT NULL
);

-- Validates the message as a server would, because errors cannot be reported to the caller after the commit.
CREATE FUNCTION hubbub.publish(channel text, message text, is_json boolean, headers jsonb, sender text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF channel IS NULL OR channel !~ '^[A-Za-z0-9_+=@:/~%-]+([.][A-Za-z0-9_+=@:/~%-]+){0,15}$' OR length(channel) > 200 THEN
        RAISE EXCEPTION 'hubbub_publish: % is not the name of a channel', quote_nullable(channel)
            USING HINT = 'Names are like alerts.disk: up to 16 words with dots in between, and up to 200 characters.';
    END IF;
    IF message IS NULL THEN
        RAISE EXCEPTION 'hubbub_publish: the message is null' USING HINT = 'Give it a text, which may be empty.';
    END IF;
    IF (CASE WHEN jsonb_typeof(headers) <> 'object' THEN true
        ELSE (SELECT count(*) > 64 OR bool_or(jsonb_typeof(value) <> 'string') FROM jsonb_each(headers)) END) THEN
        RAISE EXCEPTION 'hubbub_publish: headers must be an object of at most 64 strings'
            USING HINT = 'Such as jsonb_build_object(''title'', ''db1'').';
    END IF;
    IF octet_length(CASE WHEN is_json THEN message ELSE to_json(message)::text END)
        + coalesce(octet_length(headers::text), 0) > 1000000 THEN
        RAISE EXCEPTION 'hubbub_publish: a message and its headers may have at most 1000000 bytes as JSON';
    END IF;
    sender := coalesce(sender, left(regexp_replace(session_user, '^[.-]|[^A-Za-z0-9_.-]', '_', 'g'), 32));
    IF sender !~ '^[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}$' THEN
        RAISE EXCEPTION 'hubbub_publish: a sender is 1 to 32 of A-Z a-z 0-9 _ - . and not %', quote_literal(sender);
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
