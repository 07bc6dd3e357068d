//! The amounts that tenants use of the resources that have a quota.
//!
//! Triggers update the counters in the table `quota_usage` whenever a counted row changes, so a
//! quota check takes constant time. [`crate::copy()`] need not copy that table, because the triggers
//! of the target fill it.

use crate::{Error, Sql, SqlExt};

/// Something that is counted for each tenant.
#[derive(Debug, Clone, Copy)]
pub enum StoredResource {
    /// The number of monitors.
    Monitors,
    /// The number of unresolved alerts.
    Alerts,
    /// The number of permanent channels that are charged to a tenant.
    Channels,
    /// The size of the scheduled messages in bytes, by the owner of their job.
    Schedules,
}

/// The result of [`get`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredUsage {
    /// The amount that all tenants use together.
    pub total: usize,
    /// The amount that the given tenant uses.
    pub own: usize,
}

/// Returns the usage of a resource. The caller must hold a lock that keeps other transactions from
/// adding to it.
pub fn get(
    sql: &mut dyn Sql,
    resource: StoredResource,
    tenant: &str,
) -> Result<StoredUsage, Error> {
    let name = match resource {
        StoredResource::Monitors => "monitors",
        StoredResource::Alerts => "alerts",
        StoredResource::Channels => "channels",
        StoredResource::Schedules => "schedules",
    };
    let select = "SELECT
        coalesce((SELECT used FROM quota_usage WHERE resource = $1 AND tenant = '*'), 0),
        coalesce((SELECT used FROM quota_usage WHERE resource = $1 AND tenant = $2), 0)";
    let (total, own) = sql.query_one(select, &[&name, &tenant])?;
    Ok(StoredUsage { total, own })
}

/// Returns the tenants that have at least `count` unresolved alerts.
pub fn tenants_with_alerts(sql: &mut dyn Sql, count: usize) -> Result<Vec<String>, Error> {
    let select = "SELECT tenant FROM quota_usage
        WHERE resource = 'alerts' AND tenant <> '*' AND used >= $1 ORDER BY tenant";
    sql.query(select, &[&count])
}
