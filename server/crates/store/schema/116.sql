-- The wills of the connected MQTT clients that monitors would judge. See server/crates/app/src/paging/monitors/wills.rs.
CREATE TABLE monitor_will (
    channel TEXT NOT NULL PRIMARY KEY,
    peer TEXT NOT NULL, -- the ID of the run of the server that has the connection
    payload TEXT NOT NULL,
    wait_ms BIGINT NOT NULL, -- how long the client may take to return
    orphaned_ms BIGINT -- when that run was found to be gone
);

-- A monitor whose latest reading had no usable value said so in `unusable`. Its good verdicts now wait for the next value.
-- The key `former` is ignored, and ends with the next update of the row.
UPDATE monitor SET verdicts = replace(verdicts, '"verdict":{"holds":true', '"verdict":null,"former":{"holds":true')
WHERE verdicts LIKE '%"unusable":"%';
