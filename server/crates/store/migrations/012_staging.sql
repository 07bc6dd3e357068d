-- Small write-behind messages are appended to a staging table first. See src/sqlite/staging/.

-- only sqlite
CREATE TABLE staged_message (
    id INTEGER PRIMARY KEY, -- increasing, and never less than `place`
    published INTEGER NOT NULL, -- the channel's publish count, or 0
    channel INTEGER NOT NULL,
    place INTEGER NOT NULL,
    server INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    origin INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    sender TEXT NOT NULL,
    headers TEXT,
    reply TEXT,
    is_json INTEGER NOT NULL,
    payload TEXT NOT NULL
) STRICT;

-- For ad hoc queries: SELECT * FROM history WHERE channel = 'ops' ORDER BY place DESC LIMIT 20;
DROP VIEW history;
CREATE VIEW history AS
SELECT
    substr(digits, 1 + ms / 56800235584 % 62, 1) || substr(digits, 1 + ms / 916132832 % 62, 1)
        || substr(digits, 1 + ms / 14776336 % 62, 1) || substr(digits, 1 + ms / 238328 % 62, 1)
        || substr(digits, 1 + ms / 3844 % 62, 1) || substr(digits, 1 + ms / 62 % 62, 1)
        || substr(digits, 1 + ms % 62, 1) || substr(digits, 1 + rest / 14776336 % 62, 1)
        || substr(digits, 1 + rest / 238328 % 62, 1) || substr(digits, 1 + rest / 3844 % 62, 1)
        || substr(digits, 1 + rest / 62 % 62, 1) || substr(digits, 1 + rest % 62, 1) AS id,
    strftime('%Y-%m-%dT%H:%M:%fZ', at_ms / 1000.0, 'unixepoch') AS time,
    name AS channel, sender, message, headers, reply, seq, origin, place
FROM (
    SELECT name, sender, headers, reply, seq, origin, place, at_ms,
        place >> 13 AS ms, (place & 8191) << 16 | server AS rest,
        '0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz' AS digits,
        CASE WHEN is_json AND substr(payload, 1, 1) = char(34) THEN json_extract(payload, '$') ELSE payload END
            AS message
    FROM (
        SELECT channel.name, sender, headers, reply, seq, origin.name AS origin, place, at_ms, server, is_json, payload
        FROM channel JOIN message ON message.channel = channel.id JOIN origin ON origin.id = message.origin
        UNION ALL
        SELECT channel.name, sender, headers, reply, seq, origin.name, place, at_ms, server, is_json, payload
        FROM channel JOIN staged_message ON staged_message.channel = channel.id JOIN origin ON origin.id = staged_message.origin
    )
    WHERE name IS NOT NULL
);
