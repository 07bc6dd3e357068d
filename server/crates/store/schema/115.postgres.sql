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

-- Up to 0.4.0, acknowledgments and resolutions lacked the header `alert-change`, which repeats the words that the hub has
-- put before their title or their text.
CREATE TABLE changed_alert AS
WITH candidate AS (
    -- Both texts are JSON strings without their closing quote. The headers are not parsed, because \u0000 would fail.
    SELECT channel, hlc, server, left(to_json(left(payload, 200))::text, -1) AS text,
        substring(headers FROM '"title":("(?:[^"\\]|\\.)*)"') AS title,
        CASE WHEN headers LIKE '%"alert":"acked"%' THEN '"Acknowledged by %' ELSE '"Resolved by %' END AS pattern
    FROM message
    WHERE (headers LIKE '%"alert":"acked"%' OR headers LIKE '%"alert":"resolved"%')
        AND headers NOT LIKE '%"alert-change":%'
)
SELECT channel, hlc, server,
    ',"alert-change":' || split_part(CASE WHEN title LIKE pattern THEN title ELSE text END, ': ', 1) || '"' AS member
FROM candidate WHERE title LIKE pattern OR text LIKE pattern;
UPDATE channel SET bytes = bytes + added.length
FROM (SELECT channel, sum(octet_length(member)) AS length FROM changed_alert GROUP BY channel) AS added
WHERE id = added.channel;
UPDATE message SET headers = substr(headers, 1, length(headers) - 1) || member || '}', bytes = bytes + octet_length(member)
FROM changed_alert AS old
WHERE (message.channel, message.hlc, message.server) = (old.channel, old.hlc, old.server);
DROP TABLE changed_alert;
