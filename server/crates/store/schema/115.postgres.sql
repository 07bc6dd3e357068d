-- PostgreSQL refuses to update or delete in a published table that has no replica identity, which by default is its
-- primary key. A key that an operator has added for that reason is kept.
DO $$
DECLARE
    missing RECORD;
BEGIN
    FOR missing IN
        SELECT * FROM (VALUES ('hub', 'origin'), ('schedule', 'job'), ('staged_message', 'id')) AS wanted (name, key)
        WHERE NOT EXISTS (SELECT FROM pg_index WHERE indrelid = name::regclass AND indisprimary)
    LOOP
        EXECUTE format('ALTER TABLE %I ADD PRIMARY KEY (%I), REPLICA IDENTITY DEFAULT', missing.name, missing.key);
        IF missing.name = 'schedule' THEN
            ALTER TABLE schedule DROP CONSTRAINT IF EXISTS schedule_job_key;
        END IF;
    END LOOP;
END $$;
