//! Whether the hub can page, and the notice that it sends when its database is down.

use crate::paging::alerts::{self, quota};
use crate::paging::delivery::{DeliveryService, DeliveryTable};
use crate::paging::monitors;
use crate::paging::oncall::coverage::Coverage;
use futures::{StreamExt, stream};
use hubbub_auth::AccessControl;
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_notify::{OutboundKind, OutboundMessage, Verdict};
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, Sql, queue};
use std::sync::Arc;
use std::time::Duration;

/// How late a timer or a page may be. A page has had several attempts by then.
const OVERDUE: Duration = Duration::from_secs(120);
/// A timer that fails is claimed again every 10 seconds, so this many attempts take as long.
const MAX_TIMER_ATTEMPTS: u32 = 12;
/// The number of threads that send a notice.
const NOTICE_CONCURRENCY: usize = 8;

/// `Ok` if the hub can page, or else the reason why it cannot, which anybody may read.
pub(crate) type PagingHealth = Result<(), &'static str>;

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

/// Makes one attempt to send `message` to each destination of the hub's own alerts, unless they are
/// silenced. It uses only the caches, so the delays of an escalation do not apply.
pub(crate) async fn send_notice(service: &Arc<DeliveryService>, message: ItemBuf<'static>) {
    let table = service.table();
    let now = clock::timestamp();
    if table.silenced_until(HUB_ALERTS, now).is_some() {
        return;
    }
    let notified = Coverage::new(&table, &service.access).notified(HUB_ALERTS, 5, now);
    let targets = Vec::from_iter(notified.iter().filter_map(|it| table.get(it.id).cloned()));

    let notice = OutboundMessage {
        id: format!("notice_{}", now.unix_ms()),
        message_id: None,
        channel: Some(HUB_ALERTS.to_owned()),
        from: HUB_SENDER.to_owned(),
        at: now,
        message,
        kind: OutboundKind::Message,
        more: 0,
        hops: 1,
    };
    let attempts = stream::iter(targets).for_each_concurrent(NOTICE_CONCURRENCY, |destination| {
        let service = service.clone();
        let notice = notice.clone();
        rt::unblock(move || {
            let outcome = service.send(&destination, &notice);
            if outcome.verdict != Verdict::Accepted {
                log::warn!(destination = destination.id; "cannot send a notice: {}", outcome.response);
            }
        })
    });
    attempts.await;
}
