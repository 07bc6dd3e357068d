-- The id of the token that has opened an alert, or empty.
ALTER TABLE alert ADD COLUMN token TEXT NOT NULL DEFAULT '';
CREATE INDEX alert_unresolved_token ON alert (tenant, token, priority) WHERE resolved_ms IS NULL;
DROP INDEX alert_unresolved_tenant;
