//! The background tasks that run for the lifetime of the server.

use crate::context::{Result, Server};
use crate::history::tail::follow_commits;
use crate::paging::health::self_check;
use crate::paging::health::watchdog::WatchdogUrl;
use crate::queues::tasks::GroupTasks;
use crate::schedules::scheduler;
use crate::{accounts, channels, chat, clients, history, paging, publish, queues, services};
use futures::channel::oneshot;
use hubbub_broker::SysEvent;
use hubbub_net::rt;
use std::sync::Arc;

/// A handle to a server's background tasks.
pub struct Tasks {
    server: Arc<Server>,
    groups: GroupTasks,
    /// Completes when the routes' dispatcher has stopped.
    routes_stopped: oneshot::Receiver<()>,
}

impl Tasks {
    /// Loads the caches, spawns the tasks and registers the procedures that peers call.
    /// Call this before the first peer or client connects.
    /// Fails with `storage` if the database cannot be read.
    pub async fn start(server: &Arc<Server>) -> Result<Tasks> {
        let Server { broker, writer, .. } = &**server;
        server.channel_sync.start().await?;
        let mut turn = writer.turn();
        let joined = SysEvent::ServerJoined {
            name: &broker.name,
            origin: &broker.origin,
        };
        broker.publish_sys_event(&joined, &mut turn);
        turn.finish().await;

        rt::spawn(forward_hints(server.clone()));
        rt::spawn(hubbub_store::hints::poll_database(server.store.clone()));
        rt::spawn(history::recovery::recover_lost_members(server.clone()));
        if server.has_shared_database() {
            rt::spawn(follow_commits(server.store.clone(), writer.clone()));
            server.load_keys().await?;
            history::partitions::start(server).await?;
        }
        serve_procedures(server);
        services::start(server);
        clients::watch::start(server);
        accounts::tasks::start(server);
        chat::tasks::start(server).await?;
        let routes_stopped = paging::tasks::start(server).await?;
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
        // Only now is it known which servers are running. If this fails, reads try again.
        let _ = (server
            .store
            .recover_journals(&server.cluster.peers.origins()))
        .await;
    }

    /// Starts the tasks that publish messages, and pings `watchdog` while the hub can page. Call
    /// this after connecting to the peers.
    pub async fn start_timers(&self, watchdog: Option<WatchdogUrl>) {
        rt::spawn(self_check::run(self.server.clone(), watchdog));
        self.groups.on_peers_connected().await;
        paging::tasks::start_timers(&self.server).await;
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

/// Registers the procedures that commands call on peers. [`Tasks::start`] calls this, so only a server
/// without tasks has to.
pub fn serve_procedures(server: &Arc<Server>) {
    channels::serve_procedures(server);
    chat::serve_procedures(server);
    clients::serve_procedures(server);
    history::serve_procedures(server);
    publish::receipts::serve_procedures(server);
    queues::serve_procedures(server);
    services::serve_procedures(server);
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
