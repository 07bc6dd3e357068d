-- Counters for the quotas that would otherwise count rows on every change. Triggers maintain them. See
-- src/repository/usage.rs.

CREATE TABLE quota_usage (
    resource TEXT NOT NULL,
    tenant TEXT NOT NULL, -- '*' for the sum over all tenants
    used BIGINT NOT NULL,
    PRIMARY KEY (resource, tenant)
);

-- The owner of the schedule's job, or ''.
ALTER TABLE schedule ADD COLUMN owner TEXT NOT NULL DEFAULT '';
UPDATE schedule SET owner = coalesce((SELECT owner FROM job WHERE job.id = schedule.job), '');

INSERT INTO quota_usage
SELECT 'monitors', tenant, count(*) FROM monitor GROUP BY tenant
UNION ALL SELECT 'alerts', tenant, count(*) FROM alert WHERE resolved_ms IS NULL GROUP BY tenant
UNION ALL SELECT 'channels', tenant, count(*) FROM channel WHERE tenant IS NOT NULL AND name IS NOT NULL GROUP BY tenant
UNION ALL SELECT 'schedules', owner, CAST(sum(bytes) AS BIGINT) FROM schedule GROUP BY owner;
INSERT INTO quota_usage SELECT resource, '*', CAST(sum(used) AS BIGINT) FROM quota_usage GROUP BY resource;

-- These indexes are no longer read.
DROP INDEX monitor_tenant;
DROP INDEX alert_unresolved_tenant;
DROP INDEX IF EXISTS mqtt_retained_bytes;

-- only sqlite
-- SQLite has no stored procedures. Inserting into this view takes the place of calling one.
CREATE VIEW add_usage (resource, tenant, amount) AS SELECT '', '', 0 WHERE false;
CREATE TRIGGER add_usage_row INSTEAD OF INSERT ON add_usage WHEN new.tenant IS NOT NULL BEGIN
    INSERT INTO quota_usage VALUES (new.resource, '*', new.amount), (new.resource, new.tenant, new.amount)
    ON CONFLICT (resource, tenant) DO UPDATE SET used = used + excluded.used;
    DELETE FROM quota_usage WHERE resource = new.resource AND tenant = new.tenant AND used = 0;
END;

CREATE TRIGGER monitor_insert_usage AFTER INSERT ON monitor BEGIN
    INSERT INTO add_usage VALUES ('monitors', new.tenant, 1);
END;
CREATE TRIGGER monitor_delete_usage AFTER DELETE ON monitor BEGIN
    INSERT INTO add_usage VALUES ('monitors', old.tenant, -1);
END;

CREATE TRIGGER alert_insert_usage AFTER INSERT ON alert WHEN new.resolved_ms IS NULL BEGIN
    INSERT INTO add_usage VALUES ('alerts', new.tenant, 1);
END;
CREATE TRIGGER alert_update_usage AFTER UPDATE OF resolved_ms ON alert
WHEN (old.resolved_ms IS NULL) <> (new.resolved_ms IS NULL) BEGIN
    INSERT INTO add_usage VALUES ('alerts', new.tenant, CASE WHEN new.resolved_ms IS NULL THEN 1 ELSE -1 END);
END;
CREATE TRIGGER alert_delete_usage AFTER DELETE ON alert WHEN old.resolved_ms IS NULL BEGIN
    INSERT INTO add_usage VALUES ('alerts', old.tenant, -1);
END;

CREATE TRIGGER channel_insert_usage AFTER INSERT ON channel WHEN new.tenant IS NOT NULL AND new.name IS NOT NULL BEGIN
    INSERT INTO add_usage VALUES ('channels', new.tenant, 1);
END;
CREATE TRIGGER channel_update_usage AFTER UPDATE OF name, tenant ON channel BEGIN
    INSERT INTO add_usage SELECT 'channels', old.tenant, -1 WHERE old.name IS NOT NULL;
    INSERT INTO add_usage SELECT 'channels', new.tenant, 1 WHERE new.name IS NOT NULL;
END;
CREATE TRIGGER channel_delete_usage AFTER DELETE ON channel WHEN old.tenant IS NOT NULL AND old.name IS NOT NULL BEGIN
    INSERT INTO add_usage VALUES ('channels', old.tenant, -1);
END;

CREATE TRIGGER schedule_insert_usage AFTER INSERT ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', new.owner, new.bytes);
END;
CREATE TRIGGER schedule_update_usage AFTER UPDATE OF owner, bytes ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', old.owner, -old.bytes), ('schedules', new.owner, new.bytes);
END;
CREATE TRIGGER schedule_delete_usage AFTER DELETE ON schedule BEGIN
    INSERT INTO add_usage VALUES ('schedules', old.owner, -old.bytes);
END;

-- only postgres
CREATE FUNCTION add_usage(text, text, bigint) RETURNS void STRICT LANGUAGE plpgsql AS $$
BEGIN
    -- Counters are locked after the hub. Only a schedule can be deleted without that lock, when its job is acknowledged.
    PERFORM FROM hubbub.hub WHERE $1 = 'schedules' FOR UPDATE;
    INSERT INTO hubbub.quota_usage VALUES ($1, '*', $3), ($1, $2, $3)
    ON CONFLICT (resource, tenant) DO UPDATE SET used = quota_usage.used + excluded.used;
    DELETE FROM hubbub.quota_usage WHERE resource = $1 AND tenant = $2 AND used = 0;
END $$;

-- OLD is null for an insertion, and NEW for a deletion. add_usage ignores calls with a null tenant.
CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE TG_TABLE_NAME
    WHEN 'monitor' THEN
        PERFORM hubbub.add_usage('monitors', OLD.tenant, -1), hubbub.add_usage('monitors', NEW.tenant, 1);
    WHEN 'alert' THEN
        PERFORM hubbub.add_usage('alerts', NEW.tenant, CASE WHEN NEW.resolved_ms IS NULL THEN 1 ELSE -1 END);
    WHEN 'channel' THEN
        PERFORM hubbub.add_usage('channels', OLD.tenant, -1) WHERE OLD.name IS NOT NULL;
        PERFORM hubbub.add_usage('channels', NEW.tenant, 1) WHERE NEW.name IS NOT NULL;
    WHEN 'schedule' THEN
        PERFORM hubbub.add_usage('schedules', OLD.owner, -OLD.bytes), hubbub.add_usage('schedules', NEW.owner, NEW.bytes);
    END CASE;
    RETURN NULL;
END $$;

-- Alerts and schedules are deleted by the thousand. Updating a counter once per row would take quadratic time,
-- because each update in a transaction must skip the row versions of all earlier ones.
CREATE FUNCTION count_deleted_rows() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE TG_TABLE_NAME
    WHEN 'alert' THEN
        PERFORM hubbub.add_usage('alerts', tenant, -count(*)) FROM deleted WHERE resolved_ms IS NULL GROUP BY tenant;
    WHEN 'schedule' THEN
        PERFORM hubbub.add_usage('schedules', owner, -sum(bytes)::bigint) FROM deleted GROUP BY owner;
    END CASE;
    RETURN NULL;
END $$;

CREATE TRIGGER monitor_usage AFTER INSERT OR DELETE ON monitor FOR EACH ROW EXECUTE FUNCTION count_row();

CREATE TRIGGER alert_insert_usage AFTER INSERT ON alert FOR EACH ROW
WHEN (NEW.resolved_ms IS NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER alert_update_usage AFTER UPDATE OF resolved_ms ON alert FOR EACH ROW
WHEN ((OLD.resolved_ms IS NULL) <> (NEW.resolved_ms IS NULL)) EXECUTE FUNCTION count_row();
CREATE TRIGGER alert_delete_usage AFTER DELETE ON alert REFERENCING OLD TABLE AS deleted
FOR EACH STATEMENT EXECUTE FUNCTION count_deleted_rows();

CREATE TRIGGER channel_insert_usage AFTER INSERT ON channel FOR EACH ROW
WHEN (NEW.tenant IS NOT NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER channel_update_usage AFTER UPDATE OF name, tenant ON channel FOR EACH ROW
WHEN (OLD.tenant IS NOT NULL OR NEW.tenant IS NOT NULL) EXECUTE FUNCTION count_row();
CREATE TRIGGER channel_delete_usage AFTER DELETE ON channel FOR EACH ROW
WHEN (OLD.tenant IS NOT NULL) EXECUTE FUNCTION count_row();

CREATE TRIGGER schedule_write_usage AFTER INSERT OR UPDATE OF owner, bytes ON schedule
FOR EACH ROW EXECUTE FUNCTION count_row();
CREATE TRIGGER schedule_delete_usage AFTER DELETE ON schedule REFERENCING OLD TABLE AS deleted
FOR EACH STATEMENT EXECUTE FUNCTION count_deleted_rows();
