-- Credentials belong to their accounts, and no longer end with the credential that created them.

-- The id of the token with which something was added, so that deleting the token can name it.
-- `destination.token` now has this meaning for every destination, and `acl_author` also has a row
-- `account/KEY` for each account that an admin has added or invited, and `change/KEY` for each
-- whose role or password an admin has set.
ALTER TABLE acl_author ADD COLUMN token TEXT;
ALTER TABLE monitor ADD COLUMN token TEXT;

-- The tokens and ping keys that are in use. A row outlives its secret, so that a rejection can be reported.
CREATE TABLE secret_use (
    id TEXT PRIMARY KEY, -- the start of the secret's SHA-256
    used_ms BIGINT NOT NULL,
    rejected_ms BIGINT NOT NULL DEFAULT 0, -- the latest rejection that an alert has covered
    owner TEXT NOT NULL, -- the name of its account, or of its author
    name TEXT NOT NULL -- for people
);

-- The number of calls and text messages that tests and verification codes have caused.
CREATE TABLE paid_test (
    day BIGINT PRIMARY KEY, -- days since the Unix epoch
    count BIGINT NOT NULL
);

-- A ban of an account has disabled the tokens that it had issued to others, and those that were
-- created with them. If the ban has no end, they must not come back.
DELETE FROM token WHERE id IN (
    WITH RECURSIVE disabled (id) AS (
        SELECT token.id FROM token, ban JOIN account ON account.key = ban.account
        WHERE ban.until_ms IS NULL AND token.account <> account.key
            AND replace(token.issued_by, '"name":"' || account.name || '"', '') <> token.issued_by
        UNION
        SELECT token.id FROM token, disabled
        WHERE token.issued_by LIKE '%{"Token":"' || disabled.id || '"}%'
    )
    SELECT id FROM disabled
);

-- The escalation clock runs only while somebody is being paged.
ALTER TABLE alert ADD COLUMN paused_after_ms BIGINT; -- the reading at which the clock stops
ALTER TABLE alert ADD COLUMN policy_digest TEXT; -- of the policy whose steps the clock measures
UPDATE alert SET paused_after_ms = paging_status_ms - paging_since_ms, paging_since_ms = 0
    WHERE paging_status = 'silenced' AND paging_since_ms IS NOT NULL;
UPDATE alert SET paging_since_ms = NULL
    WHERE paging_status IN ('below-priority', 'quiet-hours', 'nobody');

-- Who has last started the next step by hand, and when.
ALTER TABLE alert ADD COLUMN escalated_by TEXT;
ALTER TABLE alert ADD COLUMN escalated_ms BIGINT;

-- When somebody was last reminded of an acknowledged alert.
ALTER TABLE alert ADD COLUMN reminded_ms BIGINT;

-- Whether the latest attempt has failed because the service was down.
ALTER TABLE destination ADD COLUMN is_outage BOOLEAN NOT NULL DEFAULT false;
ALTER TABLE provider ADD COLUMN is_outage BOOLEAN NOT NULL DEFAULT false;

-- Rotations follow the calendar from their next hand-over on. See `Rotation::upgrade`.
UPDATE rotation SET definition = '{"upgraded_ms":' || now_ms() || ',' || substr(definition, 2);

-- The alerts that a page has counted besides the one for which its acknowledgment link is signed.
CREATE TABLE alert_bundle (
    link TEXT PRIMARY KEY, -- a hash of the link's token
    alert BIGINT NOT NULL REFERENCES alert ON DELETE CASCADE,
    counted TEXT NOT NULL, -- their ids, as a JSON array
    sent_ms BIGINT NOT NULL
);
CREATE INDEX alert_bundle_alert ON alert_bundle (alert, sent_ms);

-- The servers and the database replica that the hub has had. See redundancy.rs.
CREATE TABLE redundancy (
    name TEXT PRIMARY KEY,
    lost_ms BIGINT -- while it is absent, the time from which it counts as lost
);
