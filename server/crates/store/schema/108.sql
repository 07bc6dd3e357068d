-- When a device last published to a monitor's channel, if that is later than `monitor.success_ms`. The rows are
-- small, so that many monitors share a page.
CREATE TABLE monitor_activity (
    channel TEXT PRIMARY KEY REFERENCES monitor ON DELETE CASCADE,
    at_ms BIGINT NOT NULL
);
