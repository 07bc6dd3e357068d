-- Merges the attached database `source`, in the current schema, into `main`. Runs in one transaction.

-- A channel's metadata comes from the file with the later change. A durable (`kept`) channel remains durable
-- unless the other file has a later deletion.
INSERT INTO main.channel AS old
    (name, last_seq, durable_seq, published, created_ms, stays, kept, keep_ms, keep_bytes, topic, topic_by, topic_at_ms,
    deleted_ms, cleared_ms)
SELECT name, last_seq, durable_seq, published, created_ms, stays, kept, keep_ms, keep_bytes, topic, topic_by, topic_at_ms,
    deleted_ms, cleared_ms
FROM source.channel WHERE name IS NOT NULL
ON CONFLICT (name) DO UPDATE SET
    last_seq = max(old.last_seq, excluded.last_seq),
    durable_seq = max(old.durable_seq, excluded.durable_seq),
    published = old.published + excluded.published,
    created_ms = min(old.created_ms, excluded.created_ms),
    cleared_ms = max(old.cleared_ms, excluded.cleared_ms),
    (stays, topic, topic_by, topic_at_ms, deleted_ms) = (
        SELECT old.stays, old.topic, old.topic_by, old.topic_at_ms, old.deleted_ms
        WHERE (max(ifnull(old.topic_at_ms, 0), old.cleared_ms), old.stays)
            >= (max(ifnull(excluded.topic_at_ms, 0), excluded.cleared_ms), excluded.stays)
        UNION ALL SELECT excluded.stays, excluded.topic, excluded.topic_by, excluded.topic_at_ms, excluded.deleted_ms
    ),
    (kept, keep_ms, keep_bytes) = (
        SELECT old.kept, old.keep_ms, old.keep_bytes
        WHERE (old.cleared_ms, old.kept, ifnull(old.topic_at_ms, 0))
            >= (excluded.cleared_ms, excluded.kept, ifnull(excluded.topic_at_ms, 0))
        UNION ALL SELECT excluded.kept, excluded.keep_ms, excluded.keep_bytes
    );

INSERT INTO main.origin (name) SELECT DISTINCT name FROM source.origin WHERE name NOT IN (SELECT name FROM main.origin);

INSERT OR IGNORE INTO main.message
SELECT target.id, place, server, seq, (SELECT min(id) FROM main.origin WHERE name = source_origin.name), at_ms, sender,
    headers, reply, is_json, payload, payload_bytes
FROM source.message
JOIN source.channel AS source_channel ON source_channel.id = message.channel
JOIN main.channel AS target ON target.name = source_channel.name
JOIN source.origin AS source_origin ON source_origin.id = message.origin
WHERE at_ms >= target.cleared_ms;

-- Removes messages that predate a channel deletion. A server that missed the deletion still has them.
DELETE FROM main.message WHERE rowid IN (
    SELECT message.rowid FROM source.channel AS deleted
    JOIN main.channel AS target ON target.name = deleted.name
    JOIN main.message ON message.channel = target.id
    WHERE deleted.cleared_ms > 0 AND at_ms < deleted.cleared_ms
);

UPDATE main.channel SET (messages, bytes, last_place) = (
    SELECT count(*), ifnull(sum({BYTES}), 0), max(ifnull(max(place), 0), channel.last_place)
    FROM main.message WHERE message.channel = channel.id
) WHERE name IN (SELECT name FROM source.channel);
UPDATE main.channel SET write_behind_place = last_place, oldest_ms = 0 WHERE name IN (SELECT name FROM source.channel);

-- The server rebuilds the search index.
INSERT INTO main.search_index (search_index) VALUES ('delete-all');
DELETE FROM main.search_mention;
DELETE FROM main.search_queue;
UPDATE main.search_progress SET durable_place = 0, write_behind_place = 0;

-- Everything else goes to the staging tables, from which the server imports it.
INSERT OR IGNORE INTO main.legacy_schedule SELECT * FROM source.legacy_schedule;
INSERT OR IGNORE INTO main.legacy_queue (server, group_name, pattern, start_ms, used_ms, seen)
SELECT server, group_name, pattern, start_ms, used_ms, seen FROM source.legacy_queue;
INSERT OR IGNORE INTO main.legacy_job
SELECT target.id, place, attempt, message FROM source.legacy_job
JOIN source.legacy_queue AS source_queue ON source_queue.id = legacy_job.queue
JOIN main.legacy_queue AS target USING (server, group_name, pattern);

-- `entry` is JSON or, once imported, ''. A deletion is NULL or, once imported, '-'.
-- The deletion of an account, a token or an offline message wins over later changes, unless the account's name was reused
-- after it. Otherwise the later record wins.
INSERT INTO main.access AS old SELECT * FROM source.access WHERE true
ON CONFLICT (key) DO UPDATE SET at_ms = max(excluded.at_ms, old.at_ms + 1), entry = excluded.entry
WHERE CASE
    WHEN (ifnull(old.entry, '-') = '-') = (excluded.entry IS NULL) THEN excluded.at_ms > old.at_ms
    WHEN NOT (key GLOB 'account/*' OR key GLOB 'token/*' OR key GLOB 'inbox/*')
        THEN excluded.at_ms + (excluded.entry IS NULL) > old.at_ms
    WHEN excluded.entry IS NOT NULL THEN excluded.entry ->> '$.Account.name_reused_ms' >= old.at_ms
    ELSE excluded.at_ms > coalesce(
        nullif(old.entry, '') ->> '$.Account.name_reused_ms',
        (SELECT name_reused_ms FROM main.account WHERE 'account/' || account.key = old.key),
        0
    )
END;

-- Raises the disk budget to fit the merged history, so that retention does not evict it.
UPDATE main.access SET entry = CAST(max(CAST(entry AS INTEGER), (
    SELECT 2 * ifnull(sum(bytes + 100 * messages), 0) FROM main.channel WHERE NOT kept
)) AS TEXT) WHERE key = 'policy/history-disk-bytes';

