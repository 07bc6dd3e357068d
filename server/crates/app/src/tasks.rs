//! The background tasks that run for the lifetime of the server.

use crate::context::{Result, Server};
use crate::history::tail::follow_commits;
use crate::paging::health::self_check;
use crate::paging::health::watchdog::WatchdogUrl;
use crate::paging::{delivery, tasks};
use crate::queues::tasks::GroupTasks;
use crate::schedules::scheduler;
use futures::channel::oneshot;
use hubbub_broker::SysEvent;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_ROUTE_BACKLOG_BYTES;
use std::sync::Arc;
use std::time::Duration;

/// The longest that a task sleeps before it checks the time again. This limits how late the task
/// wakes up if the wall clock is changed or the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// A handle to a server's background tasks.
pub struct Tasks {
    server: Arc<Server>,
    groups: GroupTasks,
    /// Completes when the routes' dispatcher has stopped.
    routes_stopped: oneshot::Receiver<()>,
}

impl Tasks {
    /// Loads the caches and spawns the tasks. Call this before the first peer or client connects.
    /// Fails with `storage` if the database cannot be read.
    pub async fn start(server: &Arc<Server>) -> Result<Tasks> {
        let Server { hub, writer, .. } = &**server;
        server.channel_sync.start().await?;
        let mut turn = writer.turn();
        let joined = SysEvent::ServerJoined {
            name: &hub.name,
            origin: &hub.origin,
        };
        hub.publish_sys_event(&joined, &mut turn);
        turn.finish().await;

        rt::spawn(expire_provisional(server.clone()));
        rt::spawn(expire_replies(server.clone()));
        rt::spawn(forward_hints(server.clone()));
        rt::spawn(deliver_results(server.clone()));
        rt::spawn(enforce_acls(server.clone()));
        if server.has_shared_database() {
            rt::spawn(follow_commits(server.store.clone(), writer.clone()));
        }
        server.acl.start(writer);
        server.conversations.start().await?;
        server.delivery.start().await?;
        let inboxes = server.inboxes.clone();
        rt::spawn(inboxes.run(server.store.clone(), writer.clone()));

        let (guard, routes_stopped) = oneshot::channel();
        // In a drill, the deliveries stay in their queues, with all of their attempts left.
        if !server.is_drill() {
            rt::spawn(dispatch_routes(server.clone(), guard));
        }
        Ok(Tasks {
            server: server.clone(),
            groups: GroupTasks::start(server).await?,
            routes_stopped,
        })
    }

    /// Loads the changes that peers made before they were connected to this server. If that fails,
    /// the periodic refresh catches up.
    pub async fn refresh_caches(&self) {
        let server = &self.server;
        let _ = server.channel_sync.refresh().await;
        let _ = server.delivery.refresh().await;
    }

    /// Starts the tasks that publish messages, and pings `watchdog` while the hub can page. Call
    /// this after connecting to the peers.
    pub async fn start_timers(&self, watchdog: Option<WatchdogUrl>) {
        rt::spawn(self_check::run(self.server.clone(), watchdog));
        self.groups.on_peers_connected().await;
        tasks::start(&self.server).await;
        rt::spawn(scheduler::publish_due(self.server.clone()));
    }

    /// Waits for the deliveries to route targets that are in progress.
    pub async fn stop_routes(&mut self) {
        // After a failed start, no drain has been requested, and the dispatcher keeps running.
        if self.server.drain_timeout().is_some() {
            let _ = (&mut self.routes_stopped).await;
        }
    }

    /// Commits the outcomes of the remaining jobs. Call this after all clients are closed.
    pub async fn stop_groups(&mut self) {
        self.groups.stop().await;
    }
}

/// Sends the routes' deliveries until the server drains, and then drops `_guard`.
async fn dispatch_routes(server: Arc<Server>, _guard: oneshot::Sender<()>) {
    let delivery = server.delivery.clone();
    let max_backlog_bytes = MAX_ROUTE_BACKLOG_BYTES.min(server.hub.limits.max_job_bytes);
    let stop = async move { server.drain_requested().await };
    delivery::dispatcher::run(delivery, max_backlog_bytes, stop).await;
}

/// Closes provisional connections, which have not logged in yet, when their login timeout expires.
async fn expire_provisional(server: Arc<Server>) {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        // The memory for provisional connections shrinks as other connections use more.
        server.writer.trim_provisional();
        let added = server.hub.provisional.added.listen();
        let clients = server.hub.provisional.connections();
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

/// Delivers the results of the worker pool to the requesting clients.
async fn deliver_results(server: Arc<Server>) {
    while let Some(outcome) = server.services.pool.next_outcome().await {
        let mut turn = server.writer.turn();
        server
            .services
            .on_pool_outcome(&outcome, &server.hub, &mut turn);
        turn.finish().await;
    }
}

/// Forwards this server's invalidation hints to its peers. A hint notifies a peer that data in its
/// cache has changed in the database.
async fn forward_hints(server: Arc<Server>) {
    let peers = &server.cluster.peers;
    let outgoing = peers.hints.outgoing();
    loop {
        let hints = outgoing.next().await.into_iter().collect();
        let mut turn = server.writer.turn();
        peers.send_hints(hints, &mut turn);
        turn.finish().await;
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
        let waiters = Arc::new(server.acl.take_enforcement_waiters());
        let now_ms = turn.now.unix_ms;
        let has_expired = next_expiry.is_some_and(|at_ms| at_ms <= now_ms);
        next_expiry = server.access.cache().next_expiry(now_ms);
        if has_expired || acl_version != Some(server.access.acl_version(None)) {
            acl_version = Some(server.access.acl_version(None));
            rt::spawn(scheduler::delete_revoked(server.clone(), waiters.clone()));
            for client in server.hub.clients.all() {
                server.enforce_acl(&client, &mut turn);
                turn.yield_if_needed().await;
            }
        }
        // ACL changes that wait for enforcement complete when both this task and `delete_revoked`
        // have dropped `waiters`.
        drop(waiters);
        turn.finish().await;
        let remaining = next_expiry.map_or(MAX_SLEEP, |at_ms| {
            Duration::from_millis(u64::try_from(at_ms - clock::unix_ms()).unwrap_or_default())
        });
        rt::timeout_at(clock::now() + remaining.min(MAX_SLEEP), changed).await;
    }
}

/// Times out pending requests at their deadlines.
async fn expire_replies(server: Arc<Server>) {
    let services = &server.services;
    loop {
        let deadline_changed = services.deadline_changed.listen();
        match services.next_deadline() {
            None => deadline_changed.await,
            Some(deadline) => {
                if rt::timeout_at(deadline, deadline_changed).await.is_none() {
                    let mut turn = server.writer.turn();
                    services.expire(&server.hub, &mut turn);
                    turn.finish().await;
                    rt::acquire_time_slice().await;
                }
            }
        }
    }
}
