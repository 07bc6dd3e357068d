//! The notice that the hub sends to the admins when its database is down.

use crate::context::Server;
use crate::paging::oncall::coverage::Coverage;
use futures::{StreamExt, stream};
use hubbub_broker::DeliveryScope;
use hubbub_notify::{OutboundKind, OutboundMessage, Verdict};
use hubbub_shared::clock;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER};

/// The number of threads that send a notice.
const NOTICE_CONCURRENCY: usize = 8;

/// Makes one attempt to send `message` to each destination of the hub's own alerts, unless they are
/// silenced. It uses only the caches, so the delays of an escalation do not apply.
pub(super) async fn send_notice(server: &Server, message: ItemBuf<'static>) {
    let service = &server.delivery;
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
        let sent = server.send_notification(destination.clone(), notice.clone(), DeliveryScope::Transient);
        async move {
            let outcome = sent.await;
            if outcome.verdict != Verdict::Accepted {
                log::warn!(destination = destination.id; "cannot send a notice: {}", outcome.response);
            }
        }
    });
    attempts.await;
}
