//! A server's components and background tasks, without its sockets, signals and files.

use super::{alert_timers, flush_deadline, scheduler, startup, tasks, wait_for_drain_request};
use crate::config::{Config, StoreConfig};
use crate::protocols::Protocols;
use anyhow::Context;
use futures::channel::oneshot;
use futures::future::select;
use hubbub_auth::AccessControl;
use hubbub_cluster::ClusterView;
use hubbub_cluster::peer_port::advertised_addr;
use hubbub_core::{GroupTasks, InvitationDefaults, Server};
use hubbub_hub::{Hub, Now, SysEvent, TurnContext};
use hubbub_net::tls::TlsAcceptor;
use hubbub_net::writer::Writer;
use hubbub_notify::HttpOverride;
use hubbub_paging::delivery;
use hubbub_persistence::Store;
use hubbub_runtime::files::data_dir::Marker;
use hubbub_runtime::rt;
use hubbub_services::Services;
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_ROUTE_BACKLOG_BYTES;
use hubbub_store::Database;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// Pending requests are failed this long before the drain deadline, which leaves time to deliver
/// the errors to the clients.
const DRAIN_CLOSE_MARGIN: Duration = Duration::from_millis(500);

/// What the process has chosen or opened for an [`Instance`].
pub struct Resources {
    /// The server's name, which is unique in its cluster.
    pub name: String,
    /// The run ID, which is unique to each start.
    pub id: Uuid,
    pub access: AccessControl,
    /// The write connection.
    pub database: Box<dyn Database>,
    /// The database's marker file, or `None` for an in-memory database.
    pub marker: Option<Marker>,
    pub data_dir: PathBuf,
    /// The bound address of the main client port.
    pub client_addr: SocketAddr,
    /// The bound address of the NATS port, if there is one.
    pub nats_addr: Option<SocketAddr>,
    pub tls: Option<Arc<TlsAcceptor>>,
    pub http_override: Option<HttpOverride>,
}

impl Resources {
    /// Returns the resources of a server without files or TLS, which admits anonymous clients.
    pub fn new(name: &str, id: Uuid, client_addr: SocketAddr, database: Box<dyn Database>) -> Self {
        Resources {
            name: name.to_owned(),
            id,
            access: AccessControl::allow_all(),
            database,
            marker: None,
            data_dir: PathBuf::new(),
            client_addr,
            nats_addr: None,
            tls: None,
            http_override: None,
        }
    }
}

/// A running server. Its owner connects it to clients and to other servers.
pub struct Instance {
    pub server: Arc<Server>,
    pub writer: Arc<Writer>,
    pub protocols: Protocols,
    pub(super) store: Arc<Store>,
    groups: Option<GroupTasks>,
    /// Completes when the routes' dispatcher has stopped.
    dispatcher: oneshot::Receiver<()>,
}

impl Instance {
    /// Loads the stored state and spawns the background tasks. Fails if the database cannot be read.
    pub async fn start(config: &Config, mut resources: Resources) -> anyhow::Result<Instance> {
        let has_shared_state = !matches!(config.store, StoreConfig::MemoryCluster);
        let mut config = config.clone();
        let retention = startup::load_retention(&mut *resources.database, &mut config)?;

        let now = Now::read();
        let services = Arc::<Services>::default();
        let mut access = resources.access;
        access.allow_shutdown = config.allow_shutdown;
        access.quota = config.tenant_limits;
        let mut cluster = ClusterView::new(
            &resources.name,
            resources.id,
            now,
            services.clone(),
            access.into(),
        );
        cluster.peer_timeout = config.peer_timeout;
        cluster.set_addrs(resources.client_addr, None);
        if let Some(tls) = resources.tls {
            let _ = cluster.tls.set(tls);
        }
        let cluster = Arc::new(cluster);

        let hub = Hub::new(
            &cluster.name,
            &cluster.origin,
            config.limits.clone(),
            vec![services.clone(), cluster.clone()],
        );
        let writer = Writer::start(Arc::new(hub));
        let hub = &writer.hub;
        hub.channels
            .history
            .set_rules(config.retention_rules.clone());
        let mut database = resources.database;
        if has_shared_state {
            hubbub_persistence::restore(&mut *database, &retention, hub)?;
            hubbub_persistence::acl::restore(&mut *database.reader()?, &cluster.access)?;
        }
        let store = Arc::new(Store::start(database, resources.marker, hub)?);
        let mut server = Server::new(hub.clone(), services, cluster, Some(store.clone()));
        server.invitation_defaults = InvitationDefaults {
            base_url: config.web.base_url.clone(),
            channels: config.web.default_channels.clone(),
        };
        let server = Arc::new(if has_shared_state {
            server
        } else {
            server.without_shared_state()
        });
        if let Ok(engine) = server.engine() {
            server
                .channel_sync
                .refresh(engine)
                .await
                .context("cannot load the channels")?;
        }

        let mut turn = TurnContext::new(now);
        hub.publish_sys_event(
            &SysEvent::ServerJoined {
                name: &hub.name,
                origin: &hub.origin,
            },
            &mut turn,
        );
        writer.finish_turn(turn).await;

        server.services.pool.set_max_threads(config.workers);
        server.passwords.set_max_threads(config.workers);
        rt::spawn(tasks::expire_provisional(server.clone(), writer.clone()));
        rt::spawn(tasks::expire_replies(server.clone(), writer.clone()));
        rt::spawn(tasks::forward_hints(server.clone(), writer.clone()));
        rt::spawn(tasks::deliver_results(server.clone(), writer.clone()));
        rt::spawn(hubbub_engine::run_store_callbacks(
            store.clone(),
            writer.clone(),
        ));
        if has_shared_state {
            rt::spawn(hubbub_engine::follow_commits(store.clone(), writer.clone()));
        }
        rt::spawn(tasks::enforce_acls(server.clone(), writer.clone()));
        if let Ok(engine) = server.engine() {
            server.acl.start(engine, &writer);
            server
                .channel_sync
                .start(engine, &server.conversations, &writer);
            server.conversations.start(engine, &writer).await?;
            rt::spawn(server.inboxes.clone().run(engine.clone(), writer.clone()));
        }
        let dispatcher = start_delivery(
            &server,
            &writer,
            &config,
            resources.client_addr,
            resources.http_override,
        )
        .await
        .context("cannot load the routes")?;
        let groups = GroupTasks::start(&server, &writer)
            .await
            .context("cannot load the consumer groups")?;
        let protocols = Protocols::new(&server, &config.web, &resources.data_dir);
        let nats_addr = resources
            .nats_addr
            .map(|addr| advertised_addr(&config.cluster, addr));
        protocols
            .start(&writer, nats_addr)
            .await
            .context("cannot load the MQTT state")?;
        Ok(Instance {
            server,
            writer,
            protocols,
            store,
            groups,
            dispatcher,
        })
    }

    /// Loads what changed while the server was joining its cluster, and starts the timers. Call this
    /// before accepting clients, even if there are no peers.
    pub async fn on_peers_connected(&self) {
        let Instance { server, writer, .. } = self;
        if let Ok(engine) = server.engine() {
            // A peer that changes a channel waits only for the servers that are connected to
            // it, so this server may have missed changes while it was starting. If this refresh
            // fails, the periodic refresh catches up.
            let _ = server.channel_sync.refresh(engine).await;
            let _ = server.routes.refresh(engine).await;
            alert_timers::start(server, engine, writer).await;
        }
        self.protocols.on_peers_connected().await;
        if let Some(groups) = &self.groups {
            groups.on_peers_connected().await;
        }
        let draining = server.clone();
        let stop = async move { wait_for_drain_request(&draining).await };
        rt::spawn(scheduler::publish_due(server.clone(), writer.clone(), stop));
    }

    /// Disconnects the clients by `deadline`, and waits for the deliveries in progress.
    pub async fn drain(&mut self, deadline: Instant) {
        self.protocols.announce_drain(&self.writer).await;
        drain_clients(&self.server, &self.writer, deadline).await;
        // After a failed start, no drain has been requested, and the dispatcher keeps running.
        if self.server.drain_timeout().is_some() {
            rt::timeout_at(flush_deadline(deadline), &mut self.dispatcher).await;
        }
        if let Some(groups) = self.groups.take() {
            rt::timeout_at(flush_deadline(deadline), groups.stop()).await;
        }
        rt::timeout_at(flush_deadline(deadline), self.protocols.flush()).await;
    }

    /// Saves the write-behind buffers. Call this when neither clients nor peers can change them.
    pub async fn flush(&self) {
        if let Ok(engine) = self.server.engine() {
            self.server.acl.save_token_uses(engine);
        }
        rt::timeout_at(flush_deadline(clock::now()), self.protocols.flush()).await;
    }

    /// Commits the queued writes and closes the database. Fails if data was lost.
    pub async fn close(self) -> anyhow::Result<()> {
        self.store.close().await.context("cannot save all data")
    }
}

/// Loads the routes, and starts sending their deliveries until the server drains. The returned
/// future completes when the sending has stopped.
async fn start_delivery(
    server: &Arc<Server>,
    writer: &Arc<Writer>,
    config: &Config,
    client_addr: SocketAddr,
    http_override: Option<HttpOverride>,
) -> anyhow::Result<oneshot::Receiver<()>> {
    let (guard, stopped) = oneshot::channel();
    let Ok(engine) = server.engine().cloned() else {
        return Ok(stopped);
    };

    let scheme = if server.cluster.tls.get().is_some() {
        "https"
    } else {
        "http"
    };
    let settings = hubbub_notify::Settings {
        base_url: config.web.base_url.clone(),
        local_url: format!(
            "{scheme}://{}",
            advertised_addr(&config.cluster, client_addr)
        ),
        mail: config.mail.clone(),
        http_override,
    };
    server.routes.start(settings, &engine, writer).await?;

    let routes = server.routes.clone();
    let draining = server.clone();
    let max_backlog_bytes = MAX_ROUTE_BACKLOG_BYTES.min(config.limits.max_job_bytes);
    rt::spawn(async move {
        let stop = async move { wait_for_drain_request(&draining).await };
        delivery::dispatcher::run(routes, engine, max_backlog_bytes, stop).await;
        drop(guard);
    });
    Ok(stopped)
}

/// Disconnects all clients and waits until their sockets are flushed and closed, or until
/// `deadline`. Clients with requests in flight are disconnected last.
async fn drain_clients(server: &Server, writer: &Writer, deadline: Instant) {
    let timeout = deadline.saturating_duration_since(clock::now());
    let clients = &server.hub.clients;
    let sockets = &writer.sockets;
    log::info!(clients = clients.count(), within_ms = timeout.as_millis() as u64; "draining");
    let force_close_at = deadline
        .checked_sub(DRAIN_CLOSE_MARGIN.min(timeout / 2))
        .unwrap_or(deadline);

    loop {
        let progress = select(server.services.reply_sent.listen(), sockets.closed.listen());
        let mut turn = TurnContext::new(Now::read());
        server.drain_clients(/* skip_busy */ true, &mut turn);
        writer.finish_turn(turn).await;
        if clients.count() == 0 {
            break;
        }
        if rt::timeout_at(force_close_at, progress).await.is_none() {
            let mut turn = TurnContext::new(Now::read());
            server.drain_clients(/* skip_busy */ false, &mut turn);
            writer.finish_turn(turn).await;
            break;
        }
    }

    loop {
        let closed = sockets.closed.listen();
        if sockets.count() == 0 {
            return;
        }
        if rt::timeout_at(deadline, closed).await.is_none() {
            log::warn!(
                connections = sockets.count();
                "drain deadline exceeded with connections still open"
            );
            return;
        }
    }
}
