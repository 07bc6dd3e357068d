-- Routes, silences, alerts and heartbeat monitors. See routes.rs, alerts.rs and monitors.rs in src/repository/.

-- Changes whenever a route's definition, a silence or a signing key changes.
ALTER TABLE hub ADD COLUMN routes_version BIGINT NOT NULL DEFAULT 0;
-- When the hub last became available after an outage.
ALTER TABLE hub ADD COLUMN resumed_ms BIGINT NOT NULL DEFAULT 0;
-- 1 if the channel has a row in `monitor`. Publishes read it together with the channel's lock.
ALTER TABLE channel ADD COLUMN monitored INTEGER NOT NULL DEFAULT 0;

CREATE TABLE signing_key (
    name TEXT PRIMARY KEY,
    secret TEXT NOT NULL
);

CREATE TABLE route (
    queue BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE, -- also the route's id
    owner TEXT NOT NULL, -- a principal, as JSON
    source TEXT NOT NULL,
    target TEXT NOT NULL, -- a secret
    fingerprint TEXT NOT NULL, -- equal for targets with the same destination
    person TEXT REFERENCES account, -- the account that the source or the target names
    conditions TEXT NOT NULL, -- JSON
    secret TEXT, -- the key that signs webhooks
    is_device BOOLEAN NOT NULL,
    token TEXT, -- the id of the token that registered a device
    created_ms BIGINT NOT NULL,
    is_ended BOOLEAN NOT NULL DEFAULT false,
    is_failing BOOLEAN NOT NULL DEFAULT false,
    is_failure_reported BOOLEAN NOT NULL DEFAULT false,
    paused_until_ms BIGINT NOT NULL DEFAULT 0,
    success_ms BIGINT,
    error TEXT,
    error_ms BIGINT
);
CREATE INDEX route_fingerprint ON route (fingerprint);
CREATE INDEX route_owner ON route (owner);
CREATE INDEX route_person ON route (person) WHERE person IS NOT NULL;
CREATE INDEX route_token ON route (token) WHERE token IS NOT NULL;

CREATE TABLE silence (
    pattern TEXT PRIMARY KEY,
    tenant TEXT NOT NULL,
    author TEXT NOT NULL,
    reason TEXT NOT NULL,
    since_ms BIGINT NOT NULL,
    until_ms BIGINT NOT NULL
);

CREATE TABLE alert (
    id BIGSERIAL PRIMARY KEY,
    channel TEXT NOT NULL,
    key TEXT NOT NULL,
    tenant TEXT NOT NULL,
    opened_by TEXT NOT NULL,
    opened_ms BIGINT NOT NULL,
    message_id TEXT NOT NULL, -- of the message that last opened or reopened the alert
    payload TEXT NOT NULL,
    is_json BOOLEAN NOT NULL,
    headers TEXT,
    priority BIGINT NOT NULL,
    members TEXT NOT NULL,
    open_count BIGINT NOT NULL,
    round BIGINT NOT NULL,
    paging_since_ms BIGINT,
    acked_by TEXT,
    acked_ms BIGINT,
    acked_until_ms BIGINT,
    resolved_by TEXT,
    resolved_ms BIGINT
);
CREATE INDEX alert_key ON alert (channel, key, id);
CREATE INDEX alert_unresolved ON alert (id, channel) WHERE resolved_ms IS NULL;
CREATE INDEX alert_unresolved_tenant ON alert (tenant) WHERE resolved_ms IS NULL;
CREATE INDEX alert_resolved_tenant ON alert (tenant, resolved_ms) WHERE resolved_ms IS NOT NULL;

CREATE TABLE alert_delivery (
    id BIGSERIAL PRIMARY KEY,
    alert BIGINT NOT NULL REFERENCES alert ON DELETE CASCADE,
    round BIGINT NOT NULL,
    step BIGINT NOT NULL,
    fingerprint TEXT NOT NULL,
    route BIGINT NOT NULL, -- no foreign key: the timeline outlives the route
    via BIGINT NOT NULL,
    kind TEXT NOT NULL,
    person TEXT,
    reason TEXT NOT NULL,
    state TEXT NOT NULL,
    attempts BIGINT NOT NULL DEFAULT 0,
    error TEXT,
    queued_ms BIGINT NOT NULL,
    updated_ms BIGINT NOT NULL,
    UNIQUE (alert, round, step, fingerprint)
);

CREATE TABLE monitor (
    channel TEXT PRIMARY KEY,
    owner TEXT NOT NULL, -- a principal, as JSON
    tenant TEXT NOT NULL,
    ping_key TEXT NOT NULL,
    every_s BIGINT,
    cron TEXT,
    tz TEXT,
    grace_s BIGINT NOT NULL,
    priority BIGINT NOT NULL,
    created_ms BIGINT NOT NULL,
    armed_ms BIGINT NOT NULL,
    success_ms BIGINT,
    started_ms BIGINT,
    failure TEXT,
    is_passing BOOLEAN NOT NULL,
    is_down BOOLEAN NOT NULL
);
CREATE INDEX monitor_tenant ON monitor (tenant);
