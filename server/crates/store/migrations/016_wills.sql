-- Moves delayed wills from the MQTT session timer queue to a dedicated queue, and strips the `will/` prefix from their keys.

INSERT INTO queue (name)
SELECT 'mqtt/wills' FROM queue
WHERE name = 'mqtt/timers' AND EXISTS (SELECT 1 FROM job WHERE job.queue = queue.id AND key LIKE 'will/%')
ON CONFLICT (name) DO NOTHING;

-- If the new queue already has a will with the same key, that will is newer. The old will is dropped when it becomes due.
UPDATE job SET queue = (SELECT id FROM queue WHERE name = 'mqtt/wills'), key = substr(key, 6)
WHERE queue = (SELECT id FROM queue WHERE name = 'mqtt/timers') AND key LIKE 'will/%' AND substr(key, 6) NOT IN (
    SELECT newer.key FROM job AS newer JOIN queue ON queue.id = newer.queue WHERE name = 'mqtt/wills'
);
