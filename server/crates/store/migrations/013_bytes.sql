-- Holds binary payloads. When it is set, `payload` is empty.
ALTER TABLE message ADD COLUMN payload_bytes BYTEA;

-- only sqlite
ALTER TABLE staged_message ADD COLUMN payload_bytes BYTEA;
