//! The notices that the hub sends to the admins when its database is down, and when it is back.

use crate::context::Server;
use crate::paging::delivery::Destination;
use crate::paging::delivery::db::destinations::DestinationId;
use crate::paging::oncall::coverage::Coverage;
use async_channel::Receiver;
use futures::{StreamExt, stream};
use hubbub_broker::DeliveryScope;
use hubbub_net::rt;
use hubbub_notify::{OutboundKind, OutboundMessage, Verdict, is_timeout};
use hubbub_shared::clock;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER};
use std::future::ready;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of threads that send a notice.
const NOTICE_CONCURRENCY: usize = 8;
/// The delays of the first retries, in seconds. The later ones follow each minute, for a day.
const FIRST_DELAYS_S: [u64; 3] = [5, 15, 30];

/// Sends the `notices` in order. The fault that has cut off the database may also affect their
/// destinations, so each notice is retried until the next one supersedes it.
pub(super) async fn send_notices(server: Arc<Server>, notices: Receiver<ItemBuf<'static>>) {
    let mut next = None;
    loop {
        let received = match next.take() {
            Some(received) => received,
            None => notices.recv().await,
        };
        let Ok(message) = received else {
            return;
        };

        let notice = compose(message);
        let mut failed = attempt(&server, &notice, recipients(&server)).await;
        let delays_s = FIRST_DELAYS_S.into_iter().chain(repeat_n(60, 24 * 60));
        for (retry, delay_s) in delays_s.enumerate() {
            failed.retain(|failure| retry < FIRST_DELAYS_S.len() || !failure.may_have_cost);
            let Some(earliest) = failed.iter().map(|failure| failure.not_before).min() else {
                break;
            };
            let retry_at = earliest.max(clock::now() + Duration::from_secs(delay_s));
            next = rt::timeout_at(retry_at, notices.recv()).await;
            if next.is_some() {
                break;
            }
            let due =
                Vec::from_iter(failed.extract_if(.., |failure| failure.not_before <= retry_at));
            let mut remaining = recipients(&server);
            remaining.retain(|current| due.iter().any(|failure| failure.destination == current.id));
            failed.extend(attempt(&server, &notice, remaining).await);
        }
    }
}

fn compose(message: ItemBuf<'static>) -> OutboundMessage {
    let now = clock::timestamp();
    OutboundMessage {
        id: format!("notice_{}", now.unix_ms()),
        message_id: None,
        channel: Some(HUB_ALERTS.to_owned()),
        from: HUB_SENDER.to_owned(),
        at: now,
        message,
        kind: OutboundKind::Message,
        more: 0,
        hops: 1,
    }
}

/// Returns the destinations of the hub's own alerts, unless those are silenced. It uses only the
/// caches, so the delays of an escalation do not apply.
fn recipients(server: &Server) -> Vec<Arc<Destination>> {
    let service = &server.delivery;
    let table = service.table();
    let now = clock::timestamp();
    if table.silenced_until(HUB_ALERTS, now).is_some() {
        return Vec::new();
    }
    let notified = Coverage::new(&table, &service.access).notified(HUB_ALERTS, 5, now);
    let destinations = notified.iter().filter_map(|target| table.get(target.id));
    destinations.cloned().collect()
}

/// A failure to send a notice that may be temporary.
struct Failure {
    destination: DestinationId,
    /// The end of the pause that the target has asked for.
    not_before: Instant,
    /// Whether a call or a text message has timed out, and so may have been sent and billed.
    may_have_cost: bool,
}

/// Sends a notice once to each of the `destinations`.
async fn attempt(
    server: &Server,
    notice: &OutboundMessage,
    destinations: Vec<Arc<Destination>>,
) -> Vec<Failure> {
    let send = |destination: Arc<Destination>| async move {
        let started = clock::now();
        let scope = DeliveryScope::Transient;
        let sent = server.send_notification(destination.clone(), notice.clone(), scope);
        let outcome = sent.await;
        if outcome.verdict != Verdict::Accepted {
            log::warn!(destination = destination.id; "cannot send a notice: {}", outcome.response);
        }
        match outcome.verdict {
            Verdict::Retry(pause) => Some(Failure {
                destination: destination.id,
                not_before: clock::now() + pause.unwrap_or_default(),
                may_have_cost: destination.target.is_paid() && is_timeout(clock::since(started)),
            }),
            _ => None,
        }
    };
    let attempts = stream::iter(destinations).map(send);
    let failures = attempts.buffer_unordered(NOTICE_CONCURRENCY);
    failures.filter_map(ready).collect().await
}
