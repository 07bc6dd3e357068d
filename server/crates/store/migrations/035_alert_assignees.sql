-- Whether `person` may acknowledge the alert without write permission. See `assign` in src/repository/alerts.rs.
ALTER TABLE alert_delivery ADD COLUMN is_assigned BOOLEAN NOT NULL DEFAULT false;
