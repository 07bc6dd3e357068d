-- A payload that is not text. The column `payload` is empty then.
ALTER TABLE message ADD COLUMN payload_bytes BYTEA;

-- only sqlite
ALTER TABLE staged_message ADD COLUMN payload_bytes BYTEA;
