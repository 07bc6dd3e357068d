-- Up to 0.4.0, acknowledgments and resolutions lacked the header `alert-change`, which repeats the words that the hub has
-- put before their title or their text.
CREATE TABLE changed_alert AS
WITH candidate AS (
    SELECT channel, hlc, server, substr(payload, 1, 200) AS text, headers ->> 'title' AS title,
        iif(headers ->> 'alert' = 'acked', 'Acknowledged by *', 'Resolved by *') AS pattern
    FROM message
    WHERE (headers GLOB '*"alert":"acked"*' OR headers GLOB '*"alert":"resolved"*')
        AND headers NOT GLOB '*"alert-change":*' AND json_valid(headers)
), prefixed AS (
    SELECT channel, hlc, server, iif(title GLOB pattern, title, text) || ': ' AS text
    FROM candidate WHERE title GLOB pattern OR text GLOB pattern
)
SELECT channel, hlc, server, ',"alert-change":' || json_quote(substr(text, 1, instr(text, ': ') - 1)) AS member
FROM prefixed;
UPDATE channel SET bytes = bytes + added.length
FROM (SELECT channel, sum(octet_length(member)) AS length FROM changed_alert GROUP BY channel) AS added
WHERE id = added.channel;
UPDATE message SET headers = substr(headers, 1, length(headers) - 1) || member || '}'
FROM changed_alert AS old
WHERE (message.channel, message.hlc, message.server) = (old.channel, old.hlc, old.server);
DROP TABLE changed_alert;
