-- Schedules record their principal, as JSON, so that they can be authorized when they are due. In `incoming`, only
-- schedules adopted from another server have a principal.

ALTER TABLE hubbub.schedule ADD COLUMN principal text NOT NULL DEFAULT 'null';
ALTER TABLE hubbub.incoming ADD COLUMN principal text;
