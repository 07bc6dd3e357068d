-- Channel metadata changes in transactions, and servers follow it by version. See src/repository/channels.rs.

-- The feed versions of the last change and of the last deletion, or 0.
ALTER TABLE channel ADD COLUMN version BIGINT NOT NULL DEFAULT 0;
ALTER TABLE channel ADD COLUMN deleted_version BIGINT NOT NULL DEFAULT 0;
CREATE INDEX channel_version ON channel (version) WHERE version <> 0;

-- Who may delete the channel besides admins, and the tenant that it is charged to. NULL is the operator.
ALTER TABLE channel ADD COLUMN owner TEXT;
ALTER TABLE channel ADD COLUMN tenant TEXT;
CREATE INDEX channel_tenant ON channel (tenant) WHERE tenant IS NOT NULL;
