-- The principals that have assigned the alert to `person`, as one line of JSON each. See `assign` in src/repository/alerts.rs.
ALTER TABLE alert_delivery ADD COLUMN assigners TEXT NOT NULL DEFAULT '';
ALTER TABLE alert_delivery DROP COLUMN is_assigned;
