//! Makes a probe's page wait while the probe recovers, and for a fresh check if it could not be sent at once.
//!
//! What has kept the page from its recipient, such as a lost uplink, may also have made the check fail.
//! The page is dropped only if the checks resolve its alert.

use super::db;
use crate::paging::alerts;
use crate::paging::alerts::db::Alert;
use crate::paging::delivery::Wakeups;
use hubbub_shared::Timestamp;
use hubbub_store::hints::Hint;
use hubbub_store::{Error, HubLock, Sql};
use std::time::Duration;

/// How long a check may take to start and to be saved, besides its timeout.
const LATENCY: Duration = Duration::from_secs(5);
/// How often a page looks for the result of the check that it has requested.
const CHECK_POLL: Duration = Duration::from_secs(1);
/// How often a page looks whether its probe has failed again, while its alert is about to resolve.
const RECOVERY_POLL: Duration = Duration::from_secs(10);

/// Returns `true` if a probe's checks have opened an alert.
pub(crate) fn is_probed(sql: &mut dyn Sql, alert: &Alert) -> Result<bool, Error> {
    if !alert.has_monitor_header() {
        return Ok(false);
    }
    let monitor = db::definition(sql, &alert.channel)?;
    Ok(monitor.is_some_and(|monitor| monitor.is_probe()))
}

/// Returns how long a page of an open alert must wait before it asks again, or `None` if it is to be
/// sent. `record` is the id of its delivery.
pub(crate) fn delay(
    sql: &mut dyn HubLock,
    alert: &Alert,
    record: i64,
    is_delayed: bool,
    now: Timestamp,
    wakeups: &mut Wakeups,
) -> Result<Option<Duration>, Error> {
    let Some(row) = db::find(sql, &alert.channel)? else {
        return Ok(None);
    };
    let rule = row.state.verdicts.rules.get(&alert.key);
    let (Some(probe), Some(rule)) = (row.definition.source.probe(), rule) else {
        return Ok(None);
    };
    let checked_at = row.state.success_at.unwrap_or(Timestamp::EPOCH);
    let check_time = probe.timeout() + LATENCY;

    // Further good checks follow by themselves, and resolve the alert.
    let lifetime_ms = row.definition.check_lifetime_ms().unwrap_or(0);
    let is_good = rule.verdict.as_ref().is_some_and(|verdict| verdict.holds);
    if is_good && now < checked_at.add_ms(lifetime_ms) + LATENCY {
        alerts::db::set_recheck_since(sql, record, Some(now))?;
        return Ok(Some(RECOVERY_POLL));
    }
    if !is_delayed {
        return Ok(None);
    }

    let since = match alerts::db::recheck_since(sql, record)? {
        // A check that is already under way may precede the requested one.
        Some(since) if checked_at < since => {
            Some(since).filter(|since| now < *since + 2 * check_time)
        }
        Some(_) if now <= checked_at + check_time => None,
        _ => Some(now),
    };
    alerts::db::set_recheck_since(sql, record, since)?;
    if since.is_some() {
        wakeups.hints.insert(Hint::Check(alert.channel.clone()));
    }
    Ok(since.map(|_| CHECK_POLL))
}
