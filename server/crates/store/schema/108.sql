-- When a device last published to a monitor's channel, if that is later than `monitor.success_ms`. The rows are
-- small, so that many monitors share a page.
CREATE TABLE monitor_activity (
    channel TEXT PRIMARY KEY REFERENCES monitor ON DELETE CASCADE,
    at_ms BIGINT NOT NULL
);

-- An activity monitor no longer makes its channel durable. It has set 4 MiB, and 30 days or --history-age.
UPDATE channel SET is_durable = false, max_age_ms = NULL, max_bytes = NULL, disk_share = NULL
    WHERE is_durable AND is_permanent AND max_bytes = 4194304
        AND max_age_ms IN (
            SELECT 2592000000 UNION SELECT CAST(entry AS BIGINT) * 1000 FROM access WHERE key = 'policy/history-age')
        AND name IN (SELECT channel FROM monitor WHERE counts_activity);
