//! Keeps a part of each service's [`ServiceQuota`] for pages.
//!
//! All servers count in one sliding window log. A notification is charged when it is claimed, and
//! refunded if it certainly was not sent. Pages are charged too, but never held back.

use hubbub_notify::{QuotaReport, ServiceQuota};
use hubbub_shared::Timestamp;
use hubbub_store::{Error, HubLock, Sql, SqlExt};

/// Returns how many more notifications fit into the shares of all `quotas`. It is negative once pages
/// have used a reserve, and `i64::MAX` without quotas.
pub(super) fn spare<'a>(
    sql: &mut dyn Sql,
    quotas: impl IntoIterator<Item = &'a ServiceQuota>,
) -> Result<i64, Error> {
    let select = "SELECT CAST(coalesce(sum(used), 0) AS BIGINT) FROM quota_use
        WHERE quota = $1 AND expires_ms > now_ms()";
    let mut spare = i64::MAX;
    for quota in quotas {
        let used: i64 = sql.query_one(select, &[&quota.name])?;
        spare = spare.min(quota.share - used);
    }
    Ok(spare)
}

/// Counts a notification that is claimed `now`.
pub(super) fn charge(
    sql: &mut dyn HubLock,
    quotas: &[ServiceQuota],
    now: Timestamp,
) -> Result<(), Error> {
    for quota in quotas {
        add(sql, quota, now + quota.window, 1)?;
    }
    Ok(())
}

/// Reverses a [`charge`].
pub(super) fn refund(
    sql: &mut dyn HubLock,
    quotas: &[ServiceQuota],
    charged_at: Timestamp,
) -> Result<(), Error> {
    let update = "UPDATE quota_use SET used = used - 1 WHERE quota = $1 AND expires_ms = $2";
    for quota in quotas {
        sql.execute(update, &[&quota.name, &(charged_at + quota.window)])?;
    }
    Ok(())
}

/// Replaces the count of the first of `quotas` with what its service has reported `now`.
pub(super) fn correct(
    sql: &mut dyn HubLock,
    quotas: &[ServiceQuota],
    report: QuotaReport,
    now: Timestamp,
) -> Result<(), Error> {
    let Some(quota) = quotas.first() else {
        return Ok(());
    };
    sql.execute("DELETE FROM quota_use WHERE quota = $1", &[&quota.name])?;
    add(
        sql,
        quota,
        now + report.resets_in,
        quota.share - report.spare,
    )
}

fn add(
    sql: &mut dyn Sql,
    quota: &ServiceQuota,
    expires_at: Timestamp,
    used: i64,
) -> Result<(), Error> {
    let delete = "DELETE FROM quota_use WHERE quota = $1 AND expires_ms <= now_ms()";
    sql.execute(delete, &[&quota.name])?;
    let upsert = "INSERT INTO quota_use (quota, expires_ms, used) VALUES ($1, $2, $3)
        ON CONFLICT (quota, expires_ms) DO UPDATE SET used = quota_use.used + excluded.used";
    sql.execute(upsert, &[&quota.name, &expires_at, &used])
        .map(drop)
}
