//! Whether the hub can page.

use crate::paging::alerts::{self, quota};
use crate::paging::delivery::DeliveryTable;
use crate::paging::monitors;
use crate::paging::oncall::coverage::Coverage;
use hubbub_auth::AccessControl;
use hubbub_broker::quota::Tenant;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::HUB_ALERTS;
use hubbub_store::{Error, Sql, queue};
use std::time::Duration;

/// How late a timer or a page may be. A page has had several attempts by then.
const OVERDUE: Duration = Duration::from_secs(120);
/// A timer that fails is claimed again every 10 seconds, so this many attempts take as long.
const MAX_TIMER_ATTEMPTS: u32 = 12;

/// `Ok` if the hub can page, or else the reason why it cannot, which anybody may read.
pub(crate) type PagingHealth = Result<(), &'static str>;

/// The reason if a self-check has failed on the database.
pub(super) const DATABASE_FAILURE: &str = "the database does not accept alerts";

/// Checks that PostgreSQL permits the writes that paging needs, without changing a row. It refuses
/// them for a missing privilege, or in a table that is published without a suitable replica identity.
pub(super) fn check_postgres_writes(sql: &mut dyn Sql) -> Result<(), Error> {
    let writes = "WITH
        stamps AS (UPDATE hub SET alive_ms = alive_ms WHERE false),
        positions AS (UPDATE durable_position SET position = position WHERE false),
        channels AS (UPDATE channel SET last_seq = last_seq WHERE false),
        quotas AS (UPDATE quota_usage SET used = used WHERE false),
        monitors AS (UPDATE monitor SET is_down = is_down WHERE false),
        alerts AS (UPDATE alert SET round = round WHERE false),
        deliveries AS (UPDATE alert_delivery SET state = state WHERE false),
        destinations AS (UPDATE destination SET success_ms = success_ms WHERE false),
        jobs AS (UPDATE job SET due_ms = due_ms WHERE false)
        DELETE FROM schedule WHERE false";
    sql.execute(writes, &[]).map(drop)
}

/// Checks that there is room for alerts, that no timer and no page is overdue at `now`, and that
/// somebody is notified of each alert.
///
/// A page counts only if its alert has reached nobody and neither a silence nor a filter delays it.
/// Members can therefore not make the hub unhealthy with a broken device, unless they are on call.
pub(crate) fn check_progress(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    access: &AccessControl,
    now: Timestamp,
) -> Result<PagingHealth, Error> {
    if quota::is_exhausted(sql, Tenant::default())? {
        let reason = "the hub has too many unresolved alerts to open another";
        return Ok(Err(reason));
    }
    let before = now - OVERDUE;
    for timers in [alerts::db::TIMER_QUEUE, monitors::db::TIMER_QUEUE] {
        if queue::is_overdue(sql, timers, before, MAX_TIMER_ATTEMPTS)? {
            return Ok(Err("the timers of alerts or monitors are overdue"));
        }
    }

    let coverage = Coverage::new(table, access);
    let is_heard = |channel: &str, priority| !coverage.notified(channel, priority, now).is_empty();
    let mut unpaged = alerts::db::unpaged_channels(sql, before)?;
    unpaged.retain(|(channel, priority)| !is_heard(channel, *priority));
    if !unpaged.is_empty() && !is_heard(HUB_ALERTS, DEFAULT_ALERT_PRIORITY) {
        let reason = "an alert pages nobody, and no admin has a contact method";
        return Ok(Err(reason));
    }

    for (channel, priority, id) in alerts::db::overdue_pages(sql, before)? {
        if table.get(id).is_some_and(|it| it.accepts(priority, now))
            && table.silenced_until(&channel, now).is_none()
        {
            return Ok(Err("an alert has reached nobody for two minutes"));
        }
    }
    Ok(Ok(()))
}
