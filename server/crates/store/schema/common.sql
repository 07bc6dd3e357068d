-- The part of the baseline schema that is the same in both databases. sqlite.sql or postgres.sql completes it.
-- All three are frozen. To change the schema, append to MIGRATIONS in src/migrations.rs.
--
-- - `hlc` is a hybrid logical clock value: milliseconds since the Unix epoch << 13 | counter. Together with `server`, the
--   number of the server that accepted a message, it forms the message's id.
-- - Durable messages have `server` = 0, and their `hlc` is their position in the commit order of all channels. All other
--   messages are write-behind.
-- - A column that ends in `_ms` is a time in milliseconds since the Unix epoch, unless it is described as a duration.
-- - Files named below are in src/repository/, unless a crate is given.

-- Servers
-- -------
-- See peers.rs.

-- The running servers, for discovery.
CREATE TABLE peer (
    id TEXT NOT NULL PRIMARY KEY,
    name TEXT NOT NULL,
    address TEXT NOT NULL,
    renewed_ms BIGINT NOT NULL
);

-- The secrets that authenticate links. There are several during a rotation.
CREATE TABLE cluster_secret (
    secret TEXT NOT NULL PRIMARY KEY,
    active_ms BIGINT NOT NULL
);

-- The TLS certificates that are obtained by ACME. See certificates.rs.
CREATE TABLE certificate (
    name TEXT NOT NULL PRIMARY KEY, -- the domain and the URL of the ACME directory
    account_key TEXT NOT NULL,
    pem TEXT, -- the private key and the chain
    token TEXT, -- of the pending HTTP-01 challenge
    key_authorization TEXT, -- the response to that challenge
    error TEXT, -- why the latest order has failed
    retry_ms BIGINT, -- when that order is repeated
    allowed_ms BIGINT NOT NULL DEFAULT 0 -- before this, the rate limits allow no order
);

-- The retention options of earlier starts. See retention_policy.rs in the persistence crate.
CREATE TABLE access (
    key TEXT NOT NULL PRIMARY KEY,
    at_ms BIGINT NOT NULL,
    entry TEXT
);

-- Change feeds
-- ------------
-- Servers follow them to update their caches. See feed.rs.

CREATE TABLE feed (
    name TEXT PRIMARY KEY,
    version BIGINT NOT NULL, -- the version of the latest change
    etag BIGINT NOT NULL, -- random, and new with every version
    horizon BIGINT NOT NULL -- tombstones up to this version have been purged
);

-- The recent versions of the feeds whose rows have no version column.
CREATE TABLE feed_change (
    feed TEXT NOT NULL,
    version BIGINT NOT NULL,
    etag BIGINT NOT NULL,
    keys TEXT, -- the keys of the changed rows, as JSON; NULL means all rows
    PRIMARY KEY (feed, version)
);

-- The keys that were deleted recently.
CREATE TABLE feed_tombstone (
    feed TEXT NOT NULL,
    key TEXT NOT NULL,
    version BIGINT NOT NULL,
    deleted_ms BIGINT NOT NULL,
    PRIMARY KEY (feed, key)
);
CREATE INDEX feed_tombstone_version ON feed_tombstone (feed, version);

-- The durable queue
-- -----------------
-- It also holds timers. See queue.rs and schedule.rs.

CREATE TABLE queue (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

CREATE TABLE job (
    id BIGSERIAL PRIMARY KEY,
    queue BIGINT NOT NULL REFERENCES queue ON DELETE CASCADE,
    key TEXT,
    owner TEXT,
    channel TEXT,
    created_ms BIGINT NOT NULL,
    due_ms BIGINT NOT NULL, -- for a leased job, the lease expiry
    priority BIGINT NOT NULL DEFAULT 0, -- from 1 to 5 if the job is about an alert
    is_leased BOOLEAN NOT NULL DEFAULT false,
    fence BIGINT NOT NULL DEFAULT 0, -- the fencing token of the latest lease
    attempts BIGINT NOT NULL DEFAULT 0,
    bytes BIGINT NOT NULL,
    metadata TEXT NOT NULL,
    payload BYTEA NOT NULL
);
CREATE INDEX job_due ON job (queue, due_ms, id);
CREATE INDEX job_priority ON job (queue, priority DESC, due_ms, id) WHERE priority > 0;
CREATE UNIQUE INDEX job_key ON job (queue, key) WHERE key IS NOT NULL;
CREATE INDEX job_owner ON job (owner, queue, bytes) WHERE owner IS NOT NULL;
CREATE INDEX job_channel ON job (channel) WHERE channel IS NOT NULL;

-- The secondary keys of scheduled messages.
CREATE TABLE schedule (
    job BIGINT NOT NULL UNIQUE REFERENCES job ON DELETE CASCADE,
    id TEXT NOT NULL, -- the id that clients see
    sender TEXT NOT NULL, -- JSON: the identity whose revocation deletes the schedule
    bytes BIGINT NOT NULL,
    owner TEXT NOT NULL DEFAULT '' -- the owner of its job, or ''
);
CREATE UNIQUE INDEX schedule_id ON schedule (id);
CREATE INDEX schedule_sender ON schedule (sender);

-- Access control
-- --------------
-- See acl.rs and people.rs in the persistence crate.

-- The case-folded name of every account that ever existed. Names remain reserved after deletion.
CREATE TABLE account_name (
    key TEXT PRIMARY KEY,
    deleted_ms BIGINT -- when an account of this name was last deleted
);

CREATE TABLE account (
    key TEXT PRIMARY KEY REFERENCES account_name,
    name TEXT NOT NULL,
    serial BIGINT NOT NULL, -- random; together with the name, the account's id
    role TEXT NOT NULL,
    password TEXT, -- an Argon2id hash
    password_version BIGINT NOT NULL,
    name_reused_ms BIGINT,
    created_ms BIGINT NOT NULL,
    display_name TEXT,
    oidc_id TEXT UNIQUE -- ISSUER#SUBJECT, for single sign-on
);

CREATE TABLE token (
    id TEXT PRIMARY KEY,
    account TEXT NOT NULL REFERENCES account ON DELETE CASCADE,
    hash TEXT NOT NULL, -- the SHA-256 of the secret
    label TEXT NOT NULL,
    expires_ms BIGINT,
    restrictions TEXT, -- a JSON array of rules that restrict the token's permissions
    issued_by TEXT NOT NULL, -- a principal, as JSON
    logged_out BOOLEAN NOT NULL,
    created_ms BIGINT NOT NULL,
    used_ms BIGINT
);
CREATE INDEX token_account ON token (account);

CREATE TABLE acl_rule (
    grantee TEXT NOT NULL, -- an account, or 'everyone'
    subject TEXT NOT NULL,
    access TEXT NOT NULL,
    account TEXT REFERENCES account ON DELETE CASCADE,
    PRIMARY KEY (grantee, subject)
);
CREATE INDEX acl_rule_account ON acl_rule (account);

CREATE TABLE ban (
    target TEXT PRIMARY KEY, -- an account, or an address
    until_ms BIGINT,
    reason TEXT NOT NULL,
    account TEXT REFERENCES account ON DELETE CASCADE
);

-- At most one row.
CREATE TABLE acl_state (
    id BIGINT PRIMARY KEY CHECK (id = 1),
    had_acl BOOLEAN NOT NULL, -- whether an account, a rule or a ban has ever existed
    had_account BOOLEAN NOT NULL,
    welcome TEXT NOT NULL
);

-- The admin who last set each rule and ban. Those of the operator have no row.
CREATE TABLE acl_author (
    object TEXT PRIMARY KEY, -- rule/GRANTEE/SUBJECT or ban/TARGET, as in the audit log
    author TEXT NOT NULL -- no foreign key: rules and bans outlive their author
);

CREATE TABLE invitation (
    id TEXT PRIMARY KEY,
    token TEXT NOT NULL, -- a secret, which admins can see again
    label TEXT NOT NULL,
    channels TEXT NOT NULL, -- a JSON array of the channels that the new account starts with
    issued_by TEXT NOT NULL, -- a principal, as JSON
    created_ms BIGINT NOT NULL,
    expires_ms BIGINT NOT NULL,
    uses BIGINT NOT NULL,
    max_uses BIGINT NOT NULL -- the last use deletes the row
);

CREATE TABLE private_channel (
    name TEXT PRIMARY KEY,
    owner TEXT, -- a case-folded account name
    members TEXT NOT NULL -- a JSON array of case-folded account names
);

-- Attachments
-- -----------
-- See attachment.rs.

CREATE TABLE attachment (
    id BIGSERIAL PRIMARY KEY,
    name TEXT UNIQUE, -- the last segment of its URL; NULL after deletion
    state BIGINT NOT NULL DEFAULT 0, -- 0: being written, 1: complete, 2: deleted, with chunks awaiting purge
    channel TEXT,
    owner TEXT NOT NULL,
    created_ms BIGINT NOT NULL,
    size BIGINT NOT NULL,
    charged BIGINT NOT NULL, -- the bytes charged to attachment_usage
    filename TEXT -- the original name, for the Content-Disposition header
);
CREATE INDEX attachment_state ON attachment (state, created_ms, id);
CREATE INDEX attachment_owner ON attachment (owner, created_ms, id) WHERE state < 2;
CREATE INDEX attachment_channel ON attachment (channel) WHERE state < 2;

CREATE TABLE attachment_chunk (
    attachment BIGINT NOT NULL REFERENCES attachment ON DELETE CASCADE,
    start BIGINT NOT NULL, -- the offset of its first byte
    data BYTEA NOT NULL,
    PRIMARY KEY (attachment, start)
);

-- Quota usage per owner. The row with the owner '*' holds the total.
CREATE TABLE attachment_usage (
    owner TEXT NOT NULL PRIMARY KEY,
    bytes BIGINT NOT NULL
);

-- Consumer groups
-- ---------------
-- Their jobs are in the durable queue. See groups.rs.

CREATE TABLE consumer_group (
    queue BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE,
    name TEXT, -- NULL after deletion, until its jobs are purged
    pattern TEXT NOT NULL,
    owner TEXT, -- a principal, as JSON
    used_ms BIGINT NOT NULL,
    retried_hlc BIGINT NOT NULL, -- dead letters up to this position were retried, or predate the group
    UNIQUE (name, pattern)
);

-- Ranges of history that still have to be copied into a group's queue.
CREATE TABLE group_backfill (
    id BIGSERIAL PRIMARY KEY,
    queue BIGINT NOT NULL REFERENCES consumer_group ON DELETE CASCADE,
    after_hlc BIGINT NOT NULL,
    until_hlc BIGINT NOT NULL
);

-- Fixed-window byte quotas.
CREATE TABLE dead_letter_usage (
    scope TEXT PRIMARY KEY,
    since_ms BIGINT NOT NULL,
    bytes BIGINT NOT NULL
);

-- MQTT
-- ----
-- See mqtt/. Each `version` is the feed version of the row's last change.

CREATE TABLE mqtt_retained (
    channel TEXT PRIMARY KEY,
    version BIGINT NOT NULL,
    updated_ms BIGINT NOT NULL,
    owner TEXT NOT NULL, -- the tenant whose quota is charged
    expires_ms BIGINT,
    headers TEXT,
    reply TEXT,
    payload BYTEA NOT NULL
);
CREATE INDEX mqtt_retained_version ON mqtt_retained (version);
CREATE INDEX mqtt_retained_expiry ON mqtt_retained (expires_ms) WHERE expires_ms IS NOT NULL;

CREATE TABLE mqtt_session (
    id BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE, -- the queue of its undelivered messages
    key TEXT NOT NULL UNIQUE, -- a hash of the account and the client id
    version BIGINT NOT NULL,
    token BIGINT NOT NULL, -- the fencing token of its latest connection
    client_id TEXT NOT NULL,
    name TEXT NOT NULL,
    principal TEXT NOT NULL,
    owner TEXT NOT NULL, -- the tenant whose quota is charged
    extra_bytes BIGINT NOT NULL, -- charged for its will and its packet ids
    connected_server TEXT, -- the server incarnation that holds the connection; any server clears it once that incarnation is dead
    disconnected_ms BIGINT,
    expiry_s BIGINT NOT NULL,
    last_position BIGINT NOT NULL DEFAULT 0,
    queued BIGINT NOT NULL DEFAULT 0,
    queued_bytes BIGINT NOT NULL DEFAULT 0,
    overflow_token BIGINT NOT NULL DEFAULT 0 -- the token of the last connection during which the queue dropped a message
);
CREATE INDEX mqtt_session_version ON mqtt_session (version);
CREATE INDEX mqtt_session_backlog ON mqtt_session (connected_server) WHERE queued > 0;

CREATE TABLE mqtt_subscription (
    session BIGINT NOT NULL REFERENCES mqtt_session ON DELETE CASCADE,
    number BIGINT NOT NULL,
    filter TEXT NOT NULL,
    options BIGINT NOT NULL,
    identifier BIGINT NOT NULL,
    retained_pending BOOLEAN NOT NULL,
    version BIGINT NOT NULL DEFAULT 0,
    PRIMARY KEY (session, number)
);
CREATE INDEX mqtt_subscription_version ON mqtt_subscription (session, version);
CREATE INDEX mqtt_subscription_retained_pending ON mqtt_subscription (session) WHERE retained_pending;

-- The packet ids of QoS 2 messages that a client has published and not yet released.
CREATE TABLE mqtt_received (
    session BIGINT NOT NULL REFERENCES mqtt_session ON DELETE CASCADE,
    packet BIGINT NOT NULL,
    PRIMARY KEY (session, packet)
);

-- The sum of mqtt_session.queued_bytes by owner.
CREATE TABLE mqtt_usage (
    owner TEXT PRIMARY KEY,
    bytes BIGINT NOT NULL
);

-- Paging
-- ------
-- See routes.rs, silences.rs, alerts.rs, monitors.rs and liveness.rs.

CREATE TABLE signing_key (
    name TEXT PRIMARY KEY,
    secret TEXT NOT NULL
);

CREATE TABLE destination (
    queue BIGINT PRIMARY KEY REFERENCES queue ON DELETE CASCADE, -- also the destination's id
    author TEXT NOT NULL, -- a principal, as JSON
    source TEXT, -- the pattern of a route
    person TEXT REFERENCES account, -- the account of a contact method; a policy's outside target has neither
    target TEXT NOT NULL, -- a secret
    fingerprint TEXT NOT NULL, -- equal for targets with the same address
    conditions TEXT NOT NULL, -- JSON
    after_s BIGINT NOT NULL,
    label TEXT,
    secret TEXT, -- the key that signs webhooks
    is_device BOOLEAN NOT NULL,
    token TEXT, -- the id of the token that registered a device
    is_trusted BOOLEAN NOT NULL, -- an admin added it, so it may be in a private network
    is_verified BOOLEAN NOT NULL,
    code TEXT, -- the latest verification code
    code_expires_ms BIGINT,
    code_attempts BIGINT NOT NULL DEFAULT 0,
    created_ms BIGINT NOT NULL,
    is_ended BOOLEAN NOT NULL DEFAULT false,
    is_failing BOOLEAN NOT NULL DEFAULT false,
    is_failure_reported BOOLEAN NOT NULL DEFAULT false,
    failed_priority BIGINT NOT NULL DEFAULT 0, -- the highest priority of the pages that were overdue since the last success
    paused_until_ms BIGINT NOT NULL DEFAULT 0,
    bucket_full_ms BIGINT NOT NULL DEFAULT 0, -- when the token bucket for pages is full again
    paid_pages TEXT NOT NULL DEFAULT '', -- the times of the latest calls or text messages, separated by spaces
    success_ms BIGINT,
    error TEXT,
    error_ms BIGINT
);
CREATE INDEX destination_fingerprint ON destination (fingerprint);
CREATE INDEX destination_author ON destination (author);
CREATE INDEX destination_failing ON destination (queue) WHERE is_failing;
CREATE INDEX destination_person ON destination (person) WHERE person IS NOT NULL;
CREATE INDEX destination_token ON destination (token) WHERE token IS NOT NULL;

CREATE TABLE escalation_policy (
    name TEXT PRIMARY KEY, -- case-folded
    definition TEXT NOT NULL -- JSON
);

CREATE TABLE rotation (
    name TEXT PRIMARY KEY, -- case-folded
    definition TEXT NOT NULL -- JSON
);

-- The hub's accounts with the services that send mail or reach phones.
CREATE TABLE provider (
    kind TEXT PRIMARY KEY,
    url TEXT NOT NULL, -- a secret
    sender TEXT, -- a mail address or a phone number
    updated_ms BIGINT NOT NULL, -- when it was last set or tested
    is_tested BOOLEAN NOT NULL,
    error TEXT -- of the latest test
);

-- The secret URL of each account's calendar feed.
CREATE TABLE calendar (
    account TEXT PRIMARY KEY REFERENCES account ON DELETE CASCADE,
    secret TEXT NOT NULL,
    digest TEXT NOT NULL UNIQUE -- of the secret, so that the time of a lookup reveals nothing
);

CREATE TABLE silence (
    pattern TEXT NOT NULL,
    tenant TEXT NOT NULL,
    author TEXT NOT NULL,
    reason TEXT NOT NULL,
    since_ms BIGINT NOT NULL,
    until_ms BIGINT NOT NULL,
    principal TEXT NOT NULL, -- JSON; the silence ends when this principal loses the permission
    is_planned BOOLEAN NOT NULL, -- its author has chosen since_ms
    PRIMARY KEY (pattern, is_planned, since_ms)
);

-- One row for each occurrence of an alert.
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
    announced_priority BIGINT NOT NULL DEFAULT 0, -- a higher priority pages again
    members TEXT NOT NULL, -- JSON, or empty
    next_news_ms BIGINT NOT NULL DEFAULT 0, -- a new member pages no earlier
    has_deferred_news BOOLEAN NOT NULL DEFAULT false,
    open_count BIGINT NOT NULL,
    round BIGINT NOT NULL,
    paging_since_ms BIGINT,
    paging_status TEXT, -- the PagingStatus of an open alert
    paging_status_ms BIGINT, -- when its next page is due, or else since when it has had that status
    skipped TEXT NOT NULL DEFAULT '', -- the recipients that could not be paged: JSON, or empty
    acked_by TEXT,
    acked_ms BIGINT,
    acked_until_ms BIGINT,
    resolved_by TEXT,
    resolved_ms BIGINT,
    sender TEXT NOT NULL DEFAULT '', -- of the message whose content the alert stores
    reporters TEXT NOT NULL DEFAULT '', -- the senders of its `open` messages, separated by spaces
    acked_principal TEXT -- JSON; the alert reopens when this principal loses access
);
CREATE INDEX alert_key ON alert (channel, key, id);
CREATE INDEX alert_unresolved ON alert (id, channel) WHERE resolved_ms IS NULL;
CREATE INDEX alert_unresolved_tenant ON alert (tenant, priority) WHERE resolved_ms IS NULL;
CREATE INDEX alert_unpaged ON alert (paging_status_ms) WHERE paging_status = 'nobody';
CREATE INDEX alert_resolved_tenant ON alert (tenant, resolved_ms) WHERE resolved_ms IS NOT NULL;

-- An alert's timeline: its pages and follow-ups.
CREATE TABLE alert_delivery (
    id BIGSERIAL PRIMARY KEY,
    alert BIGINT NOT NULL REFERENCES alert ON DELETE CASCADE,
    thread TEXT NOT NULL, -- the alert's channel and key, which all its occurrences share
    round BIGINT NOT NULL,
    step BIGINT NOT NULL,
    fingerprint TEXT NOT NULL,
    destination BIGINT NOT NULL, -- no foreign key: the timeline outlives the destination
    policy TEXT, -- the escalation policy of a page; NULL if the alert was only forwarded
    kind TEXT NOT NULL,
    person TEXT,
    reason TEXT NOT NULL,
    state TEXT NOT NULL,
    attempts BIGINT NOT NULL DEFAULT 0,
    is_unconfirmed BOOLEAN NOT NULL DEFAULT false, -- the outcome of an attempt is unknown
    error TEXT,
    queued_ms BIGINT NOT NULL,
    updated_ms BIGINT NOT NULL,
    UNIQUE (alert, round, step, fingerprint)
);
CREATE INDEX alert_delivery_thread ON alert_delivery (destination, thread, id);
CREATE INDEX alert_delivery_pending ON alert_delivery (destination, thread, id) WHERE state IN ('queued', 'retrying');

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
    excused_ms BIGINT,
    failure TEXT,
    is_passing BOOLEAN NOT NULL,
    is_down BOOLEAN NOT NULL,
    counts_activity BOOLEAN NOT NULL,
    runs TEXT NOT NULL -- a JSON array
);

-- The latest periods during which no server could take pings.
CREATE TABLE outage (
    end_ms BIGINT PRIMARY KEY,
    start_ms BIGINT NOT NULL
);

-- Conversations
-- -------------
-- See conversations.rs, amendments.rs and inbox.rs.

CREATE TABLE conversation (
    account TEXT NOT NULL REFERENCES account ON DELETE CASCADE,
    channel TEXT NOT NULL, -- a channel or a pattern
    read_hlc BIGINT NOT NULL, -- the read marker is the message id (read_hlc, read_server)
    read_server BIGINT NOT NULL,
    notify TEXT NOT NULL,
    is_listed BOOLEAN NOT NULL, -- false for a direct conversation that was closed
    PRIMARY KEY (account, channel)
);
CREATE INDEX conversation_channel ON conversation (channel);

-- The edited and deleted messages.
CREATE TABLE amendment (
    channel TEXT NOT NULL,
    hlc BIGINT NOT NULL,
    server BIGINT NOT NULL,
    version BIGINT NOT NULL, -- the feed version of the last change
    is_deleted BOOLEAN NOT NULL,
    PRIMARY KEY (channel, hlc, server)
);
CREATE INDEX amendment_version ON amendment (version);

-- The queue of each account's offline messages.
CREATE TABLE inbox (
    account TEXT PRIMARY KEY REFERENCES account ON DELETE CASCADE,
    queue BIGINT NOT NULL UNIQUE REFERENCES queue ON DELETE CASCADE
);

-- Watermarks and counters
-- -----------------------

-- The highest position lost by evicting a channel. Stored separately because the channel's row may be deleted.
-- At most one row, with id 1.
CREATE TABLE eviction_watermark (
    id BIGINT PRIMARY KEY,
    hlc BIGINT NOT NULL,
    seq BIGINT NOT NULL DEFAULT 0 -- the highest sequence number of any abandoned durable channel
);

-- The watermarks up to which the durable and the write-behind messages are either indexed or in `search_queue`.
CREATE TABLE search_progress (
    durable_hlc BIGINT NOT NULL,
    write_behind_hlc BIGINT NOT NULL,
    id BIGINT PRIMARY KEY
);
INSERT INTO search_progress VALUES (0, 0, 1);

-- Counters for the quotas that would otherwise count rows on every change. Triggers maintain them. See usage.rs.
CREATE TABLE quota_usage (
    resource TEXT NOT NULL,
    tenant TEXT NOT NULL, -- '*' for the sum over all tenants
    used BIGINT NOT NULL,
    PRIMARY KEY (resource, tenant)
);
