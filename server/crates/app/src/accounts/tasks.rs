//! The tasks that end the connections and permissions that are no longer valid.

use crate::context::Server;
use crate::schedules::scheduler;
use hubbub_net::rt;
use hubbub_shared::clock;
use std::sync::Arc;
use std::time::Duration;

/// The longest that [`enforce_acls`] sleeps before it checks the time again. This limits how late it
/// wakes up if the wall clock is changed or the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Starts the tasks, and keeps the cache of access control in step with the database.
pub(crate) fn start(server: &Arc<Server>) {
    rt::spawn(expire_provisional(server.clone()));
    rt::spawn(enforce_acls(server.clone()));
    server.accounts.acl.start(&server.writer);
}

/// Closes provisional connections, which have not logged in yet, when their login timeout expires.
async fn expire_provisional(server: Arc<Server>) {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        // The memory for provisional connections shrinks as other connections use more.
        server.writer.trim_provisional();
        let added = server.broker.provisional.added.listen();
        let clients = server.broker.provisional.connections();
        if clients.is_empty() {
            added.await;
        }
        let mut turn = server.writer.turn();
        for client in clients {
            server.expire_provisional(&client, &mut turn);
            turn.yield_if_needed().await;
        }
        turn.finish().await;
        rt::sleep(INTERVAL).await;
    }
}

/// Re-authorizes connected clients after ACL changes and token expiry.
async fn enforce_acls(server: Arc<Server>) {
    // The first iteration always runs, in case the server crashed between a revocation and its
    // cleanup.
    let mut acl_version = None;
    let mut next_expiry = None;
    loop {
        let changed = server.access.changed.listen();
        let mut turn = server.writer.turn();
        let waiters = Arc::new(server.accounts.acl.take_enforcement_waiters());
        let now = turn.now.wall;
        let has_expired = next_expiry.is_some_and(|at| at <= now);
        next_expiry = server.access.cache().next_expiry(now);
        if has_expired || acl_version != Some(server.access.acl_version(None)) {
            acl_version = Some(server.access.acl_version(None));
            rt::spawn(scheduler::delete_revoked(server.clone(), waiters.clone()));
            for client in server.broker.clients.all() {
                server.enforce_acl(&client, &mut turn);
                turn.yield_if_needed().await;
            }
        }
        // ACL changes that wait for enforcement complete when both this task and `delete_revoked`
        // have dropped `waiters`.
        drop(waiters);
        turn.finish().await;
        let remaining = next_expiry.map_or(MAX_SLEEP, |at| at.since(clock::timestamp()));
        rt::timeout_at(clock::now() + remaining.min(MAX_SLEEP), changed).await;
    }
}
