-- Who has sent the `open` messages of an alert, separated by spaces.
ALTER TABLE alert ADD COLUMN reporters TEXT NOT NULL DEFAULT '';
