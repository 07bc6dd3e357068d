-- Delayed wills move from the timers of MQTT sessions to a queue of their own, and their keys lose the prefix `will/`.

INSERT INTO queue (name)
SELECT 'mqtt/wills' FROM queue
WHERE name = 'mqtt/timers' AND EXISTS (SELECT 1 FROM job WHERE job.queue = queue.id AND key LIKE 'will/%')
ON CONFLICT (name) DO NOTHING;

-- A will that the new queue has already is newer. The old one is dropped when it is due.
UPDATE job SET queue = (SELECT id FROM queue WHERE name = 'mqtt/wills'), key = substr(key, 6)
WHERE queue = (SELECT id FROM queue WHERE name = 'mqtt/timers') AND key LIKE 'will/%' AND substr(key, 6) NOT IN (
    SELECT newer.key FROM job AS newer JOIN queue ON queue.id = newer.queue WHERE name = 'mqtt/wills'
);
