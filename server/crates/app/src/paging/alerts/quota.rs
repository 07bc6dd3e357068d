//! The limits on unresolved alerts, and the reserve that keeps room for urgent ones and for the
//! other tokens of an account.

use super::db;
use super::transition::requested_priority;
use crate::context::usage::{self, StoredResource, StoredUsage};
use hubbub_broker::Item;
use hubbub_broker::quota::Tenant;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_ALERTS, MAX_ALERTS_PER_TENANT, RESERVED_ALERTS_PER_PRIORITY,
};
use hubbub_store::{Error, HubLock, Sql};

/// Checks that the alert that `item` opens under `key`, if any, fits the quota of `tenant`, or the
/// reserve of its [`token`](db::Alert::token).
///
/// # Errors
/// `too-many` if it does not.
pub(crate) fn check(
    sql: &mut dyn HubLock,
    channel: &str,
    key: &str,
    item: &Item<'_>,
    tenant: Tenant,
    token: &str,
) -> Result<(), Error> {
    if AlertState::from_headers(item.headers) != Some(AlertState::Open) {
        return Ok(());
    }
    let usage = usage(sql, tenant)?;
    let Some(message) = describe_excess(usage, tenant) else {
        return Ok(());
    };
    if db::unresolved(sql, channel, key)?.is_some() {
        return Ok(());
    }

    let priority = requested_priority(&Headers::trusted(item.headers));
    // Many senders together could otherwise exceed the limits without bound.
    if tenant.may_add(
        usage.own,
        3 * MAX_ALERTS_PER_TENANT,
        usage.total,
        2 * MAX_ALERTS,
    ) && db::count_urgent(sql, tenant, token, priority)? < RESERVED_ALERTS_PER_PRIORITY
    {
        return Ok(());
    }
    Err(ProtocolError::new(Code::TooMany, message).into())
}

/// Returns `true` if `tenant` has reached a limit, and can open alerts only from its reserve.
pub(crate) fn is_exhausted(sql: &mut dyn Sql, tenant: Tenant) -> Result<bool, Error> {
    Ok(describe_excess(usage(sql, tenant)?, tenant).is_some())
}

/// Counts the unresolved alerts. Those of the hub itself are exempt.
fn usage(sql: &mut dyn Sql, tenant: Tenant) -> Result<StoredUsage, Error> {
    let mut usage = usage::get(sql, StoredResource::Alerts(Some(tenant)))?;
    let exempt = usage::get(sql, StoredResource::Alerts(None))?.own;
    usage.total = usage.total.saturating_sub(exempt);
    Ok(usage)
}

/// Explains which limit another alert would exceed, if any.
fn describe_excess(StoredUsage { total, own }: StoredUsage, tenant: Tenant) -> Option<String> {
    if total >= MAX_ALERTS {
        return Some(format!(
            "the hub has reached its limit of {MAX_ALERTS} unresolved alerts; resolve some first"
        ));
    }
    let is_over = !tenant.may_add(own, MAX_ALERTS_PER_TENANT, total, MAX_ALERTS);
    is_over.then(|| {
        format!("you have {own} unresolved alerts, and may not open more; resolve some first")
    })
}
