//! The notices that the hub sends to the admins when its database is down, and when it is back.

use crate::context::Server;
use crate::paging::delivery::Destination;
use crate::paging::oncall::coverage::Coverage;
use async_channel::Receiver;
use futures::{StreamExt, stream};
use hubbub_broker::DeliveryScope;
use hubbub_net::rt;
use hubbub_notify::{OutboundKind, OutboundMessage, Verdict};
use hubbub_shared::clock;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER};
use std::future::ready;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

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
            // A call or a text message that has timed out may have been sent, and costs money.
            failed.retain(|(destination, _)| {
                retry < FIRST_DELAYS_S.len() || !destination.target.is_paid()
            });
            let Some(pause) = failed.iter().map(|(_, pause)| *pause).min() else {
                break;
            };
            let retry_at = clock::now() + pause.max(Duration::from_secs(delay_s));
            next = rt::timeout_at(retry_at, notices.recv()).await;
            if next.is_some() {
                break;
            }
            let mut remaining = recipients(&server);
            remaining.retain(|current| failed.iter().any(|(earlier, _)| earlier.id == current.id));
            failed = attempt(&server, &notice, remaining).await;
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

/// Sends a notice once to each of the `destinations`. Returns those whose failure may be temporary,
/// each with the pause that it has asked for.
async fn attempt(
    server: &Server,
    notice: &OutboundMessage,
    destinations: Vec<Arc<Destination>>,
) -> Vec<(Arc<Destination>, Duration)> {
    let send = |destination: Arc<Destination>| async move {
        let scope = DeliveryScope::Transient;
        let sent = server.send_notification(destination.clone(), notice.clone(), scope);
        let outcome = sent.await;
        if outcome.verdict != Verdict::Accepted {
            log::warn!(destination = destination.id; "cannot send a notice: {}", outcome.response);
        }
        match outcome.verdict {
            Verdict::Retry(pause) => Some((destination, pause.unwrap_or_default())),
            _ => None,
        }
    };
    let attempts = stream::iter(destinations).map(send);
    let failures = attempts.buffer_unordered(NOTICE_CONCURRENCY);
    failures.filter_map(ready).collect().await
}
