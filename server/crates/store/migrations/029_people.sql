-- Display names, invitations and private channels. See store/acl.rs and store/people.rs in the server.

ALTER TABLE account ADD COLUMN display_name TEXT;

CREATE TABLE invitation (
    id TEXT PRIMARY KEY,
    hash TEXT NOT NULL, -- the SHA-256 of the secret
    label TEXT NOT NULL,
    channels TEXT NOT NULL, -- a JSON array of the channels that the new account starts with
    issued_by TEXT NOT NULL, -- a principal, as JSON
    created_ms BIGINT NOT NULL,
    expires_ms BIGINT NOT NULL
);

CREATE TABLE private_channel (
    name TEXT PRIMARY KEY,
    owner TEXT, -- a case-folded account name
    members TEXT NOT NULL -- a JSON array of case-folded account names
);
