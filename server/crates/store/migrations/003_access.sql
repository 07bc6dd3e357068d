-- Access control and offline direct messages. See store/acl.rs in the server, and src/repository/inbox.rs.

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
    created_ms BIGINT NOT NULL
);

CREATE TABLE token (
    id TEXT PRIMARY KEY,
    account TEXT NOT NULL REFERENCES account ON DELETE CASCADE,
    hash TEXT NOT NULL, -- the SHA-256 of the secret
    label TEXT NOT NULL,
    expires_ms BIGINT,
    can TEXT, -- a JSON array of rules that restrict the token's permissions
    issued_by TEXT, -- a principal, as JSON
    logged_out BOOLEAN NOT NULL,
    created_ms BIGINT NOT NULL,
    used_ms BIGINT
);
CREATE INDEX token_account ON token (account);

CREATE TABLE acl_rule (
    who TEXT NOT NULL, -- an account, or 'everyone'
    subject TEXT NOT NULL,
    access TEXT NOT NULL,
    account TEXT REFERENCES account ON DELETE CASCADE,
    PRIMARY KEY (who, subject)
);
CREATE INDEX acl_rule_account ON acl_rule (account);

CREATE TABLE ban (
    whom TEXT PRIMARY KEY, -- an account, or an address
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

-- A log of recent changes to the tables above. Servers read it to update their caches.
CREATE TABLE acl_change (
    version BIGINT PRIMARY KEY,
    nonce BIGINT NOT NULL,
    keys TEXT -- the keys of the changed rows, as JSON; NULL means all rows
);

CREATE TABLE inbox (
    account TEXT PRIMARY KEY REFERENCES account ON DELETE CASCADE,
    queue BIGINT NOT NULL UNIQUE REFERENCES queue ON DELETE CASCADE
);
