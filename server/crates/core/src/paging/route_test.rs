//! The `route test` command, which sends a notification at once and reports the response.

use crate::context::{OwnedCall, Result};
use futures::future::join_all;
use hubbub_hub::Item;
use hubbub_hub::quota::Resource;
use hubbub_notify::{OutboundKind, OutboundMessage, Verdict};
use hubbub_paging::delivery::{self, DeliveryService, Destination};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::delivery::{RouteTestReply, RouteTestResult};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ROUTE_TESTS_PER_HOUR;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::repository::{destinations, lock_hub};
use std::sync::Arc;
use std::time::Duration;

/// Tests a route, or each route of the person that it leads to. Conditions and silences are
/// ignored.
pub(super) async fn run(call: Arc<OwnedCall>, route: Arc<Destination>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let table = server.delivery.table();
    let is_admin = call.is_admin();
    if !is_admin && route.person().is_some() && !route.is_for(caller.principal()) {
        let message = "only an admin can test a route to another person";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }

    let paths = table.paths_through(&route);
    let targets: Vec<_> = paths
        .iter()
        .filter_map(|path| table.get(path.last.id))
        .cloned()
        .collect();
    if targets.is_empty() {
        return Err(ProtocolError::bad_argument(format!(
            "{} has no device or address to send to",
            route.person().unwrap_or_default()
        )));
    }
    let account = caller.principal().namespace();
    if !is_admin && !server.route_test_quota.consume(&account, 1, clock::now()) {
        let message = format!("an account may run {MAX_ROUTE_TESTS_PER_HOUR} tests per hour");
        return Err(ProtocolError::new(Code::RateLimited, message));
    }
    let threads = server
        .quotas
        .for_tenant(call.tenant(), clock::now())
        .acquire(Resource::RouteTests, targets.len())?;

    let text = format!(
        "{} sent this message to test route {}.",
        caller.name, route.id
    );
    let notification = OutboundMessage {
        id: format!("test_{}", uuid::Uuid::now_v7().simple()),
        message_id: None,
        channel: route.source.example_channel(),
        from: caller.name.to_string(),
        at_ms: clock::unix_ms(),
        message: Item::new(Payload::Text(&text)).to_message(),
        kind: OutboundKind::Test,
        more: 0,
        hops: 1,
    };
    let send = |route: Arc<Destination>| send(server.delivery.clone(), route, notification.clone());
    let results = join_all(targets.into_iter().map(send)).await;
    drop(threads);

    let stored = results.clone();
    let record = server.store.transact_without_fsync(move |sql| {
        lock_hub(sql)?;
        stored.iter().try_for_each(|result| {
            let route = result.route as i64;
            if result.accepted {
                destinations::record_success(sql, &[route])
            } else {
                destinations::record_error(sql, route, &result.response, Duration::ZERO)
            }
        })
    });
    // The responses are of use even if they cannot be stored.
    let _ = record.await;
    Ok(Reply::RouteTest(RouteTestReply { results }))
}

async fn send(
    cache: Arc<DeliveryService>,
    route: Arc<Destination>,
    notification: OutboundMessage,
) -> RouteTestResult {
    rt::unblock(move || {
        let outcome = delivery::send(
            &cache.sender,
            &cache.table(),
            &cache.access,
            &route,
            &notification,
        );
        RouteTestResult {
            route: route.id as u64,
            target: route.endpoint.masked(),
            accepted: outcome.verdict == Verdict::Accepted,
            response: outcome.response,
        }
    })
    .await
}
