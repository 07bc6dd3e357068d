-- The address from which a token was last used.
ALTER TABLE token ADD COLUMN used_addr TEXT;

-- When the owner was last told that somebody is guessing the password.
ALTER TABLE account ADD COLUMN guessing_reported_ms BIGINT NOT NULL DEFAULT 0;

CREATE TABLE second_factor (
    account TEXT PRIMARY KEY REFERENCES account ON DELETE CASCADE,
    secret TEXT NOT NULL, -- the TOTP key, in base 32
    recovery_hashes TEXT NOT NULL, -- of the unused recovery codes, separated by spaces
    last_step BIGINT NOT NULL, -- the time step of the latest accepted code
    failures BIGINT NOT NULL, -- the wrong codes since then
    failed_ms BIGINT NOT NULL,
    reported_ms BIGINT NOT NULL -- when the owner was last told of a wrong or missing code
);

-- What logs in with an account's current password, other than to start a session.
CREATE TABLE password_use (
    account TEXT NOT NULL REFERENCES account ON DELETE CASCADE,
    protocol TEXT NOT NULL,
    addr TEXT NOT NULL,
    used_ms BIGINT NOT NULL,
    PRIMARY KEY (account, protocol, addr)
);
