//! One attempt to send a notification on a route.

use super::metrics;
use super::route::Route;
use super::table::RouteTable;
use hubbub_auth::AccessControl;
use hubbub_notify::{Context, OutboundMessage, SendOutcome, Sender, Verdict};
use hubbub_runtime::supervisor;
use hubbub_shared::clock;

/// Sends a notification to a route's target, with the permissions that the route's owner has now.
/// Blocks for up to [`hubbub_notify::SEND_TIMEOUT`].
pub fn send(
    sender: &Sender,
    table: &RouteTable,
    access: &AccessControl,
    route: &Route,
    notification: &OutboundMessage,
) -> SendOutcome {
    let context = Context {
        network: route.network(access),
        signing_secret: route.definition.secret.as_deref(),
        vapid: table.vapid_key.as_deref(),
    };

    let started = clock::now();
    let outcome = route
        .endpoint
        .target()
        .and_then(|target| supervisor::isolate(|| sender.send(target, notification, context)))
        .unwrap_or_else(|| SendOutcome {
            verdict: Verdict::Rejected,
            response: "internal error; see the server's log".to_owned(),
            moved_to: None,
        });
    metrics::record(
        route.endpoint.kind(),
        outcome.verdict,
        clock::since(started),
    );
    outcome
}
