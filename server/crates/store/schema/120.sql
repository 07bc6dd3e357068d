-- Exceeds that of all other rows after a change. See server/crates/app/src/paging/monitors/fleet.rs.
ALTER TABLE monitor ADD COLUMN version BIGINT NOT NULL DEFAULT 0;
CREATE INDEX monitor_version ON monitor (version);

-- Most rows belong to devices that only patterns cover, and that are well.
CREATE INDEX monitor_added ON monitor (channel) WHERE scope IN ('channel', 'pattern');
CREATE INDEX monitor_alerting ON monitor (channel) WHERE is_alerting;

-- The notifications that an ntfy app takes whenever it asks for its private topic.
CREATE INDEX alert_delivery_waiting ON alert_delivery (destination, updated_ms) WHERE state = 'waiting';
