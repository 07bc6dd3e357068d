-- The `sessions` feed version at which a subscription was last written, so that servers read only changed subscriptions.
ALTER TABLE mqtt_subscription ADD COLUMN version BIGINT NOT NULL DEFAULT 0;
CREATE INDEX mqtt_subscription_version ON mqtt_subscription (session, version);
CREATE INDEX mqtt_subscription_lacks_retained ON mqtt_subscription (session) WHERE lacks_retained;
