-- One database for all servers.

CREATE FUNCTION now_ms() RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT (extract(epoch FROM statement_timestamp()) * 1000)::bigint $$;

-- The source database's origin, set while `hubbubd migrate` copies into this database.
ALTER TABLE hub ADD COLUMN copying_from text;

-- Discovery and link authentication. See src/repository/peers.rs.
CREATE TABLE peer (
    id text PRIMARY KEY,
    name text NOT NULL,
    address text NOT NULL,
    renewed_ms bigint NOT NULL
);
CREATE TABLE cluster_secret (
    secret text PRIMARY KEY,
    active_ms bigint NOT NULL
);
INSERT INTO cluster_secret VALUES (replace(gen_random_uuid()::text || gen_random_uuid()::text, '-', ''), 0);

-- Staging tables for the data of earlier versions. The server imports their rows at startup.
ALTER TABLE schedule RENAME TO legacy_schedule;
WITH adopted AS (DELETE FROM incoming WHERE principal IS NOT NULL RETURNING *, (extract(epoch FROM at) * 1000)::bigint AS at_ms)
INSERT INTO legacy_schedule (server, id, due_ms, created_ms, channel, sender, headers, reply, is_json, payload, principal)
SELECT 0, (min(at_ms) OVER () << 13) + row_number() OVER (ORDER BY id), at_ms, at_ms, channel, sender, headers, reply, is_json,
    payload, principal
FROM adopted;
ALTER TABLE incoming DROP COLUMN principal;
ALTER TABLE queue RENAME TO legacy_queue;
ALTER TABLE job RENAME TO legacy_job;
