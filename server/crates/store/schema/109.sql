-- The id of the token that has opened an alert, or empty.
ALTER TABLE alert ADD COLUMN token TEXT NOT NULL DEFAULT '';
CREATE INDEX alert_unresolved_token ON alert (tenant, token, priority) WHERE resolved_ms IS NULL;
DROP INDEX alert_unresolved_tenant;

-- What people, senders and timers have done with an alert.
CREATE TABLE alert_event (
    id BIGSERIAL PRIMARY KEY,
    alert BIGINT NOT NULL REFERENCES alert ON DELETE CASCADE,
    kind TEXT NOT NULL,
    author TEXT NOT NULL,
    at_ms BIGINT NOT NULL,
    until_ms BIGINT, -- when an acknowledgment expires
    note TEXT
);
CREATE INDEX alert_event_alert ON alert_event (alert, id);
INSERT INTO alert_event (alert, kind, author, at_ms, until_ms)
    SELECT id, kind, author, at_ms, until_ms FROM (
        SELECT id, 1 AS rank, 'opened' AS kind, opened_by AS author, opened_ms AS at_ms,
            CAST(NULL AS BIGINT) AS until_ms FROM alert
        UNION ALL SELECT id, 2, 'escalated', escalated_by, escalated_ms, NULL FROM alert
        UNION ALL SELECT id, 3, 'acked', acked_by, acked_ms, acked_until_ms FROM alert
        UNION ALL SELECT id, 4, 'resolved', resolved_by, resolved_ms, NULL FROM alert
    ) AS event
    WHERE author IS NOT NULL AND at_ms IS NOT NULL ORDER BY at_ms, rank;

-- What an acknowledgment with a chosen duration covers: JSON, or NULL for any other state.
ALTER TABLE alert ADD COLUMN snooze TEXT;

-- The weekly hours and the time zone of a silence that recurs: JSON.
ALTER TABLE silence ADD COLUMN recurrence TEXT;
