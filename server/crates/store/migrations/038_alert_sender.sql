-- The sender of the message whose content the alert stores.
ALTER TABLE alert ADD COLUMN sender TEXT NOT NULL DEFAULT '';
UPDATE alert SET sender = opened_by;
