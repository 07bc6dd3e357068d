//! Small background tasks that run for the lifetime of the server.

use super::{MAX_SLEEP, scheduler};
use hubbub_core::Server;
use hubbub_hub::{Now, TurnContext};
use hubbub_net::writer::Writer;
use hubbub_runtime::rt;
use hubbub_shared::clock;
use std::sync::Arc;
use std::time::Duration;

/// Closes provisional connections, which have not logged in yet, when their login timeout expires.
pub(super) async fn expire_provisional(server: Arc<Server>, writer: Arc<Writer>) {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        let added = server.hub.provisional.added.listen();
        let clients = server.hub.provisional.connections();
        if clients.is_empty() {
            added.await;
        }
        let mut turn = TurnContext::new(Now::read());
        for client in clients {
            server.expire_provisional(&client, &mut turn);
            writer.yield_if_needed(&mut turn).await;
        }
        writer.finish_turn(turn).await;
        rt::sleep(INTERVAL).await;
    }
}

/// Delivers the results of the worker pool to the requesting clients.
pub(super) async fn deliver_results(server: Arc<Server>, writer: Arc<Writer>) {
    while let Some(outcome) = server.services.pool.next_outcome().await {
        let mut turn = TurnContext::new(Now::read());
        server
            .services
            .on_pool_outcome(&outcome, &server.hub, &mut turn);
        writer.finish_turn(turn).await;
    }
}

/// Forwards this server's invalidation hints to its peers. A hint notifies a peer that data in its
/// cache has changed in the database.
pub(super) async fn forward_hints(server: Arc<Server>, writer: Arc<Writer>) {
    let peers = &server.cluster.peers;
    let outgoing = peers.hints.outgoing();
    loop {
        let hints = outgoing.next().await.into_iter().collect();
        let mut turn = TurnContext::new(Now::read());
        peers.send_hints(hints, &mut turn);
        writer.finish_turn(turn).await;
    }
}

/// Re-authorizes connected clients after ACL changes and token expiry.
pub(super) async fn enforce_acls(server: Arc<Server>, writer: Arc<Writer>) {
    // The first iteration always runs, in case the server crashed between a revocation and its
    // cleanup.
    let mut acl_version = None;
    let mut next_expiry = None;
    loop {
        let changed = server.access.changed.listen();
        let mut turn = TurnContext::new(Now::read());
        let waiters = Arc::new(server.acl.take_enforcement_waiters());
        let now_ms = turn.now.unix_ms;
        let has_expired = next_expiry.is_some_and(|at_ms| at_ms <= now_ms);
        next_expiry = server.access.cache().next_expiry(now_ms);
        if has_expired || acl_version != Some(server.access.acl_version(None)) {
            acl_version = Some(server.access.acl_version(None));
            rt::spawn(scheduler::delete_revoked(server.clone(), waiters.clone()));
            for client in server.hub.clients.all() {
                server.enforce_acl(&client, &mut turn);
                writer.yield_if_needed(&mut turn).await;
            }
        }
        // ACL changes that wait for enforcement complete when both this task and `delete_revoked`
        // have dropped `waiters`.
        drop(waiters);
        writer.finish_turn(turn).await;
        let remaining = next_expiry.map_or(MAX_SLEEP, |at_ms| {
            Duration::from_millis(u64::try_from(at_ms - clock::unix_ms()).unwrap_or_default())
        });
        rt::timeout_at(clock::now() + remaining.min(MAX_SLEEP), changed).await;
    }
}

/// Times out pending requests at their deadlines.
pub(super) async fn expire_replies(server: Arc<Server>, writer: Arc<Writer>) {
    let services = &server.services;
    loop {
        let deadline_changed = services.deadline_changed.listen();
        match services.next_deadline() {
            None => deadline_changed.await,
            Some(deadline) => {
                if rt::timeout_at(deadline, deadline_changed).await.is_none() {
                    let mut turn = TurnContext::new(Now::read());
                    services.expire(&server.hub, &mut turn);
                    writer.finish_turn(turn).await;
                    rt::acquire_time_slice().await;
                }
            }
        }
    }
}
