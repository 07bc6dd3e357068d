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

-- What reports count. The rows outlast their alerts. See report/db.rs.
CREATE TABLE alert_fact (
    id BIGSERIAL PRIMARY KEY,
    kind TEXT NOT NULL, -- 'alert', 'page' or 'gap'
    at_ms BIGINT NOT NULL,
    sender TEXT NOT NULL, -- whose quota the row counts toward
    channel TEXT NOT NULL,
    alert BIGINT,
    key TEXT NOT NULL DEFAULT '',
    policy TEXT NOT NULL DEFAULT '',
    headline TEXT NOT NULL DEFAULT '', -- of an alert
    acked_ms BIGINT, -- when an alert was first acknowledged
    resolved_ms BIGINT,
    person TEXT NOT NULL DEFAULT '', -- the recipient of a page
    round BIGINT NOT NULL DEFAULT 0 -- of a page
);
CREATE UNIQUE INDEX alert_fact_alert ON alert_fact (alert, policy) WHERE kind = 'alert';
CREATE UNIQUE INDEX alert_fact_page ON alert_fact (alert, person, round) WHERE kind = 'page';
CREATE INDEX alert_fact_time ON alert_fact (at_ms, id);
CREATE INDEX alert_fact_channel ON alert_fact (channel, sender, at_ms);
CREATE INDEX alert_fact_sender ON alert_fact (sender, channel);
CREATE INDEX alert_fact_gap ON alert_fact (at_ms) WHERE kind = 'gap';

-- Reports begin with the alerts that are still retained, which is for 30 days.
INSERT INTO alert_fact (kind, at_ms, sender, channel, alert, key, policy, headline, acked_ms, resolved_ms)
    SELECT 'alert', opened_ms, tenant, channel, id, key, policy, substr(payload, 1, 150), acked_ms, resolved_ms
    FROM alert JOIN (
        SELECT alert AS followed_by, policy FROM alert_delivery WHERE policy IS NOT NULL
        UNION SELECT id, substr(policy_digest, 1, length(policy_digest) - 13) FROM alert WHERE policy_digest IS NOT NULL
    ) AS followed ON followed_by = id;
INSERT INTO alert_fact (kind, at_ms, sender, channel, alert, key, policy, person, round)
    SELECT 'page', min(queued_ms), tenant, channel, alert.id, key, min(policy), person, alert_delivery.round
    FROM alert JOIN alert_delivery ON alert_delivery.alert = alert.id
    WHERE policy IS NOT NULL AND person IS NOT NULL AND step >= 0 AND state IN ('accepted', 'waiting', 'bundled')
    GROUP BY tenant, channel, alert.id, key, person, alert_delivery.round;
INSERT INTO alert_fact (kind, at_ms, sender, channel)
    SELECT 'gap', now_ms() - 2592000000, 'hub', channel FROM alert GROUP BY channel;
