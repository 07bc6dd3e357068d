//! One attempt to send a notification on a destination.

use super::destination::Destination;
use super::metrics;
use super::table::DeliveryTable;
use hubbub_auth::AccessControl;
use hubbub_notify::{Context, OutboundMessage, SendOutcome, Sender, Verdict};
use hubbub_runtime::supervisor;
use hubbub_shared::clock;

/// Sends a notification to a destination's target, with the permissions that the destination's owner has now.
/// Blocks for up to [`hubbub_notify::SEND_TIMEOUT`].
pub fn send(
    sender: &Sender,
    table: &DeliveryTable,
    access: &AccessControl,
    destination: &Destination,
    notification: &OutboundMessage,
) -> SendOutcome {
    let context = Context {
        network: destination.network(access),
        signing_secret: destination.definition.secret.as_deref(),
        vapid: table.vapid_key.as_deref(),
    };

    let started = clock::now();
    let outcome = destination
        .endpoint
        .target()
        .and_then(|target| supervisor::isolate(|| sender.send(target, notification, context)))
        .unwrap_or_else(|| SendOutcome {
            verdict: Verdict::Rejected,
            response: "internal error; see the server's log".to_owned(),
            moved_to: None,
        });
    metrics::record(
        destination.endpoint.kind(),
        outcome.verdict,
        clock::since(started),
    );
    outcome
}
