-- The part of `messages` and `bytes` that was typed, as of the last time that the channel was shrunk.
ALTER TABLE channel ADD COLUMN typed_messages INTEGER NOT NULL DEFAULT 0;
ALTER TABLE channel ADD COLUMN typed_bytes INTEGER NOT NULL DEFAULT 0;
