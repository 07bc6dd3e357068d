-- The OID that hubbub_publish had when its default privileges were revoked. See src/postgres/privileges.rs.
ALTER TABLE hub ADD COLUMN restricted_function BIGINT NOT NULL DEFAULT 0;

-- The part of `messages` and `bytes` that was typed, as of the last time that the channel was shrunk.
ALTER TABLE channel ADD COLUMN typed_messages BIGINT NOT NULL DEFAULT 0;
ALTER TABLE channel ADD COLUMN typed_bytes BIGINT NOT NULL DEFAULT 0;
