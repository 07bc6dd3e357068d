-- Schedules record their principal, as JSON, so that they can be authorized when they are due.

ALTER TABLE schedule ADD COLUMN principal TEXT NOT NULL DEFAULT 'null';
