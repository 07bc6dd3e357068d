-- 'channel' or 'pattern' for a monitor that somebody has added, 'device' for a channel that only patterns cover, and
-- 'forgotten' for such a row that remains until its alerts are resolved.
ALTER TABLE monitor ADD COLUMN scope TEXT NOT NULL DEFAULT 'channel';
-- The conditions, the probe and the exclusions, as JSON, if there are any.
ALTER TABLE monitor ADD COLUMN criteria TEXT;
-- Whether the schedule is a copy of that of a pattern.
ALTER TABLE monitor ADD COLUMN inherits_schedule BOOLEAN NOT NULL DEFAULT false;
-- The state of the conditions, as JSON.
ALTER TABLE monitor ADD COLUMN verdicts TEXT NOT NULL DEFAULT '{}';
-- Whether any of the monitor's alerts is unresolved.
ALTER TABLE monitor ADD COLUMN is_alerting BOOLEAN NOT NULL DEFAULT false;
UPDATE monitor SET is_alerting = is_down;
-- Every condition has been judged by the reading with this ID, or by a later one.
ALTER TABLE monitor ADD COLUMN judged_hlc BIGINT NOT NULL DEFAULT 0;
ALTER TABLE monitor_activity ADD COLUMN activity_hlc BIGINT;
-- For a pattern, a channel that it has not covered for lack of quota.
ALTER TABLE monitor ADD COLUMN left_out TEXT;

CREATE INDEX monitor_pattern ON monitor (channel) WHERE scope = 'pattern';
