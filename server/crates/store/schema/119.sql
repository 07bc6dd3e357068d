-- The changes of each monitor's state. See server/crates/app/src/paging/monitors/history.rs.
CREATE TABLE monitor_change (
    channel TEXT NOT NULL REFERENCES monitor ON DELETE CASCADE,
    at_ms BIGINT NOT NULL,
    is_up BOOLEAN, -- NULL if the state is unknown
    PRIMARY KEY (channel, at_ms)
);
-- A monitor's timer stores its first state.
UPDATE job SET due_ms = 0 WHERE queue = (SELECT id FROM queue WHERE name = 'monitor-timers');

-- An index of the option `needs` in `monitor.criteria`. The cause may have no monitor.
CREATE TABLE monitor_need (
    channel TEXT NOT NULL REFERENCES monitor ON DELETE CASCADE,
    cause TEXT NOT NULL,
    PRIMARY KEY (channel, cause)
);
CREATE INDEX monitor_need_cause ON monitor_need (cause);

-- The periods of the silences that have ended.
CREATE TABLE past_silence (
    end_ms BIGINT NOT NULL,
    start_ms BIGINT NOT NULL,
    pattern TEXT NOT NULL,
    PRIMARY KEY (end_ms, start_ms, pattern)
);

-- Since when a page that is retried waits for a check of its probe.
ALTER TABLE alert_delivery ADD COLUMN recheck_ms BIGINT;
