-- One database for all servers.

CREATE FUNCTION now_ms() RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT (extract(epoch FROM statement_timestamp()) * 1000)::bigint $$;

-- Staging tables for the data of earlier versions. The server imports their rows at startup.
ALTER TABLE schedule RENAME TO legacy_schedule;
ALTER TABLE queue RENAME TO legacy_queue;
ALTER TABLE job RENAME TO legacy_job;
