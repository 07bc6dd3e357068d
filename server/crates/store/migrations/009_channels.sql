-- Channel metadata is updated transactionally, and servers follow the changes by version. See src/repository/channels.rs.

-- The feed versions of the last change and of the last deletion, or 0.
ALTER TABLE channel ADD COLUMN version BIGINT NOT NULL DEFAULT 0;
ALTER TABLE channel ADD COLUMN deleted_version BIGINT NOT NULL DEFAULT 0;
CREATE INDEX channel_version ON channel (version) WHERE version <> 0;

-- `owner` may delete the channel, as may admins. `tenant` is charged for its storage. NULL means the operator.
ALTER TABLE channel ADD COLUMN owner TEXT;
ALTER TABLE channel ADD COLUMN tenant TEXT;
CREATE INDEX channel_tenant ON channel (tenant) WHERE tenant IS NOT NULL;
