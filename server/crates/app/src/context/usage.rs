//! The amounts that tenants use of the resources that have a quota.
//!
//! Triggers update the counters in the table `quota_usage` whenever a counted row changes, so a
//! quota check takes constant time. [`hubbub_store::copy()`] need not copy that table, because the
//! triggers of the target fill it.

use crate::paging::alerts::db::{HUB_TENANT, tenant_key};
use hubbub_shared::tenant::Tenant;
use hubbub_store::{Error, Sql, SqlExt};

/// Something that is counted for each tenant, together with one tenant.
#[derive(Debug, Clone, Copy)]
pub enum StoredResource<'a> {
    /// The number of monitors.
    Monitors(Tenant),
    /// The number of unresolved alerts. `None` stands for the hub itself.
    Alerts(Option<Tenant>),
    /// The number of permanent channels that are charged to a tenant.
    Channels(Tenant),
    /// The size of the scheduled messages in bytes, by the owner of their job.
    Schedules(&'a str),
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
pub fn get(sql: &mut dyn Sql, resource: StoredResource<'_>) -> Result<StoredUsage, Error> {
    let (name, tenant) = match resource {
        StoredResource::Monitors(tenant) => ("monitors", tenant.to_string()),
        StoredResource::Alerts(tenant) => ("alerts", tenant_key(tenant)),
        StoredResource::Channels(tenant) => ("channels", tenant.to_string()),
        StoredResource::Schedules(owner) => ("schedules", owner.to_owned()),
    };
    let select = "SELECT
        coalesce((SELECT used FROM quota_usage WHERE resource = $1 AND tenant = '*'), 0),
        coalesce((SELECT used FROM quota_usage WHERE resource = $1 AND tenant = $2), 0)";
    let (total, own) = sql.query_one(select, &[&name, &tenant])?;
    Ok(StoredUsage { total, own })
}

/// Returns the tenants that have at least `count` unresolved alerts.
pub fn tenants_with_alerts(sql: &mut dyn Sql, count: usize) -> Result<Vec<Tenant>, Error> {
    let select = "SELECT tenant FROM quota_usage
        WHERE resource = 'alerts' AND tenant NOT IN ('*', $2) AND used >= $1 ORDER BY tenant";
    sql.query(select, &[&count, &HUB_TENANT])
}
