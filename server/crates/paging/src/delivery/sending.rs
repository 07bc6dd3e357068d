//! One attempt to send a notification to a destination.

use super::destination::Destination;
use super::metrics;
use super::table::DeliveryTable;
use hubbub_notify::{Context, OutboundMessage, SendOutcome, Sender};
use hubbub_runtime::supervisor;
use hubbub_shared::clock;

/// Sends a notification to a destination's target. Blocks for up to [`hubbub_notify::SEND_TIMEOUT`].
pub fn send(
    sender: &Sender,
    table: &DeliveryTable,
    destination: &Destination,
    notification: &OutboundMessage,
) -> SendOutcome {
    let context = Context {
        network: destination.network(),
        signing_secret: destination.definition.secret.as_deref(),
        vapid: table.vapid_key.as_deref(),
        providers: &table.providers,
    };

    let started = clock::now();
    let target = &destination.target;
    let outcome = supervisor::isolate(|| sender.send(target, notification, context));
    let outcome =
        outcome.unwrap_or_else(|| SendOutcome::rejected("internal error; see the server's log"));
    metrics::record(target.kind(), outcome.verdict, clock::since(started));
    outcome
}
