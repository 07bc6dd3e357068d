-- Credentials belong to their accounts, and no longer end with the credential that created them.

-- The id of the token with which something was added, so that deleting the token can name it.
-- `destination.token` now has this meaning for every destination, and `acl_author` also has a row
-- `account/KEY` for each account that an admin has added or invited, and `change/KEY` for each
-- whose role or password an admin has set.
ALTER TABLE acl_author ADD COLUMN token TEXT;
ALTER TABLE monitor ADD COLUMN token TEXT;

-- The tokens and ping keys that are in use. A row outlives its secret, until a rejection is reported.
CREATE TABLE secret_use (
    id TEXT PRIMARY KEY, -- the start of the secret's SHA-256
    used_ms BIGINT NOT NULL,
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
