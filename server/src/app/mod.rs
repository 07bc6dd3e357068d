//! Server lifecycle: wires the components together, starts their tasks, and shuts them down in
//! order.

mod alert_timers;
pub(crate) mod database_watcher;
pub mod reload;
pub(crate) mod scheduler;
mod signals;
pub(crate) mod startup;
pub mod systemd;
mod tasks;

use crate::app::reload::Reloader;
use crate::config::{Config, StoreConfig};
use crate::control::{self, ReadyInfo};
use crate::protocols::Protocols;
use hubbub_cluster::peer_port::{advertised_addr, on_loopback};
use hubbub_cluster::server_manager::{Discovery, ServerManager};
use hubbub_core::{GroupTasks, InvitationDefaults, Server};
use hubbub_net::listener::{Listener, Port};
use hubbub_net::writer::Writer;
use hubbub_paging::delivery;
use hubbub_runtime::files::data_dir::Marker;
use hubbub_runtime::{rt, supervisor};
use hubbub_shared::clock;

use crate::app::startup::{BoundServer, OpenDatabase};
use hubbub_persistence::{DatabaseArchive, Store};

use anyhow::Context;
use futures::channel::oneshot;
use futures::future::{Either, join_all, select};
use hubbub_hub::{Hub, Now, SysEvent, TurnContext};
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::protocol::limits::MAX_ROUTE_BACKLOG_BYTES;
use sd_notify::NotifyState;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pending requests are failed this long before the drain deadline, which leaves time to deliver
/// the errors to the clients.
const DRAIN_CLOSE_MARGIN: Duration = Duration::from_millis(500);
/// The minimum time allowed for each flush during shutdown, even if the drain deadline has passed.
const MIN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest that a task sleeps before it checks the time again. This limits how late the task
/// wakes up if the wall clock is changed or the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Runs the server, blocking until it has shut down.
///
/// `sockets` are the listeners passed by systemd socket activation, if any.
pub fn run(config: Config, sockets: Vec<TcpListener>, reloader: Reloader) -> anyhow::Result<()> {
    let now = Now::read();
    supervisor::install();
    let bound = startup::start(&config, sockets, now)?;
    rt::init(config.threads);
    rt::run(serve(config, bound, reloader, now))
}

async fn serve(
    mut config: Config,
    bound: BoundServer,
    reloader: Reloader,
    now: Now,
) -> anyhow::Result<()> {
    let BoundServer {
        services,
        cluster,
        listener,
        extra_listeners,
        peer_port,
        runtime_dir,
        ..
    } = bound;
    let BoundServer {
        data_dir,
        database:
            OpenDatabase {
                mut database,
                marker_dir,
                ..
            },
        ready_info,
        guards,
        ..
    } = bound;
    let has_shared_state = !matches!(config.store, StoreConfig::MemoryCluster);
    let retention = startup::load_retention(&mut *database, &mut config);
    let add_recovery_hint = |error| {
        startup::with_recovery_hint(
            error,
            marker_dir.as_ref().unwrap_or(&data_dir),
            config.store.postgres(),
        )
    };
    let retention = retention.map_err(add_recovery_hint)?;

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
    let watch = has_shared_state
        .then(|| database.watch())
        .transpose()
        .context("cannot watch the database")?;
    if has_shared_state {
        hubbub_persistence::restore(&mut *database, &retention, hub).map_err(add_recovery_hint)?;
        hubbub_persistence::acl::restore(&mut *database.reader()?, &cluster.access)
            .map_err(add_recovery_hint)?;
    }

    let store = Arc::new(
        Store::start(database, marker_dir.as_deref().map(Marker::new), hub)
            .map_err(add_recovery_hint)?,
    );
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

    let signals = signals::register().context("cannot register signal handlers")?;
    guards
        .pid_file
        .write_ready_info(&ready_info)
        .context("cannot write the pid file's metadata")?;
    let ready_file = RemoveOnDrop(config.ready_file.clone());

    // The first call to `yield_now` opens a socket pair. Make that call now, before clients can
    // exhaust the file descriptors.
    rt::yield_now().await;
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
        let archive = DatabaseArchive {
            store: store.clone(),
            services: server.services.clone(),
            server: hub.channels.history.id(0).server,
            is_failing: Arc::default(),
        };
        let _ = server.services.archive.set(Arc::new(archive));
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
        &ready_info,
        listener.tls.is_some(),
    )
    .await
    .context("cannot load the routes")?;
    let groups = GroupTasks::start(&server, &writer)
        .await
        .context("cannot load the consumer groups")?;
    if let Some(tls) = &listener.tls {
        rt::spawn(tls.clone().reload_on_change());
        let _ = server.cluster.tls.set(tls.clone());
    }

    let protocols = Protocols::new(&server, &config.web, &data_dir);
    rt::spawn(signals::watch(
        signals,
        server.clone(),
        config.drain_deadline,
        reloader,
        protocols.lame_duck(&writer),
    ));
    if config.until_stdin_ends {
        signals::watch_stdin(server.clone(), config.drain_deadline)
            .context("cannot watch standard input")?;
    }
    protocols
        .start(&writer, |name| {
            ready_info
                .ports
                .get(name)
                .map(|addr| advertised_addr(&config.cluster, *addr))
        })
        .await
        .context("cannot load the MQTT state")?;
    let discovery = if has_shared_state {
        Discovery::Database(store.clone())
    } else {
        Discovery::RuntimeDir(runtime_dir)
    };
    let server_manager = ServerManager::start(
        &server.cluster,
        &config.cluster,
        peer_port,
        discovery,
        &writer,
        now,
    )
    .await?;

    let mut failure = None;
    let drain_timeout = {
        let extra_ports = extra_listeners
            .into_iter()
            .filter_map(|(name, listener)| Some((listener, protocols.port(name)?)));
        let ports = std::iter::once((listener, protocols.client_port())).chain(extra_ports);
        let accept =
            |(listener, port): (Listener, Port)| listener.run(Arc::new(port), writer.clone());
        let accepting = pin!(async {
            server_manager.wait_for_links().await;
            if let Ok(engine) = server.engine() {
                // A peer that changes a channel waits only for the servers that are connected to
                // it, so this server may have missed changes while it was starting. If this refresh
                // fails, the periodic refresh catches up.
                let _ = server.channel_sync.refresh(engine).await;
                let _ = server.routes.refresh(engine).await;
                alert_timers::start(&server, engine, &writer).await;
            }
            protocols.on_peers_connected().await;
            if let Some(groups) = &groups {
                groups.on_peers_connected().await;
            }
            if let Some(watch) = watch {
                // Start the watcher only after connecting to the peers, so that messages published
                // through SQL also reach queue groups on those peers.
                let (store, hub, effects) = (store.clone(), hub.clone(), server.effects.clone());
                rt::unblock(move || database_watcher::start(watch, &store, &hub, effects))
                    .await
                    .context("cannot start the database watcher")?;
            }
            announce_ready(
                &config,
                &ready_info,
                server.cluster.fingerprint(),
                server.access.has_accounts(),
                &data_dir,
            )?;
            systemd::notify(&[NotifyState::Ready]);
            rt::spawn(systemd::report_status(writer.hub.clone()));
            let draining = server.clone();
            let stop = async move { wait_for_drain_request(&draining).await };
            rt::spawn(scheduler::publish_due(server.clone(), writer.clone(), stop));
            join_all(ports.map(accept)).await;
            Ok(())
        });
        let drain_requested = pin!(wait_for_drain_request(&server));
        let name_conflict = pin!(server_manager.wait_for_conflict());
        match select(accepting, select(drain_requested, name_conflict)).await {
            Either::Left((result, _)) => {
                failure = result.err();
                config.drain_deadline
            }
            Either::Right((Either::Left((drain_timeout, _)), _)) => drain_timeout,
            Either::Right((Either::Right((message, _)), _)) => {
                failure = Some(anyhow::Error::msg(message));
                config.drain_deadline
            }
        }
        // The listeners are dropped here, so the kernel refuses new connections from now on.
    };

    systemd::notify(&[NotifyState::Stopping]);
    let deadline = clock::now() + drain_timeout;
    server_manager.drain();
    protocols.announce_drain(&writer).await;
    drain(&server, &writer, deadline).await;

    // After a failed start, no drain has been requested, and the dispatcher keeps running.
    if server.drain_timeout().is_some() {
        rt::timeout_at(deadline.max(clock::now() + MIN_FLUSH_TIMEOUT), dispatcher).await;
    }
    if let Some(groups) = groups {
        rt::timeout_at(
            deadline.max(clock::now() + MIN_FLUSH_TIMEOUT),
            groups.stop(),
        )
        .await;
    }
    rt::timeout_at(
        deadline.max(clock::now() + MIN_FLUSH_TIMEOUT),
        protocols.flush(),
    )
    .await;
    // Allow time to flush the links to other servers, even if a slow client has used up the
    // deadline.
    server_manager
        .leave(deadline.max(clock::now() + MIN_FLUSH_TIMEOUT))
        .await;
    if let Ok(engine) = server.engine() {
        server.acl.save_token_uses(engine);
    }

    // Final flush, now that the state can no longer change.
    rt::timeout_at(clock::now() + MIN_FLUSH_TIMEOUT, protocols.flush()).await;
    server_manager.unregister();
    let closed = rt::unblock(move || store.close())
        .await
        .context("cannot save all data");
    drop((ready_file, guards));

    if let Some(failure) = failure {
        if let Err(error) = closed {
            log::error!("{error:#}");
        }
        return Err(failure);
    }
    closed?;
    log::info!(
        seconds = server.cluster.uptime_s(Now::read()),
        clients_total = hub.counters.clients_total.get(),
        messages_in = hub.counters.messages_in.get(),
        messages_out = hub.counters.messages_out.get();
        "hubbubd stopped"
    );
    Ok(())
}

/// Loads the routes, and starts sending their deliveries until the server drains. The returned
/// future completes when the sending has stopped.
async fn start_delivery(
    server: &Arc<Server>,
    writer: &Arc<Writer>,
    config: &Config,
    ready_info: &ReadyInfo,
    has_tls: bool,
) -> anyhow::Result<oneshot::Receiver<()>> {
    let (guard, stopped) = oneshot::channel();
    let Ok(engine) = server.engine().cloned() else {
        return Ok(stopped);
    };

    let scheme = if has_tls { "https" } else { "http" };
    let settings = hubbub_notify::Settings {
        base_url: config.web.base_url.clone(),
        local_url: format!(
            "{scheme}://{}",
            advertised_addr(&config.cluster, ready_info.client_addr)
        ),
        mail: config.mail.clone(),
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

/// Writes the ready file and logs that the server is accepting clients.
fn announce_ready(
    config: &Config,
    ready_info: &ReadyInfo,
    tls: Option<Fingerprint>,
    has_accounts: bool,
    data_dir: &Path,
) -> anyhow::Result<()> {
    if let Some(path) = &config.ready_file {
        control::write_ready_file(path, ready_info)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }

    let addr = ready_info.client_addr;
    let peer_addr = ready_info.peer_addr.map(|addr| addr.to_string());
    let scheme = if tls.is_some() { "https" } else { "http" };
    log::info!(
        name = ready_info.name.as_str(),
        addr:% = addr,
        pid = ready_info.pid,
        version = env!("CARGO_PKG_VERSION"),
        peer_addr = peer_addr.as_deref(),
        cluster = config.cluster.name.as_str(),
        threads = config.threads,
        max_clients = config.limits.max_clients,
        data_dir:% = data_dir.display(),
        database = ready_info.database.as_deref();
        "ready; open {scheme}://{} in a browser", on_loopback(addr)
    );
    if let Some(fingerprint) = tls {
        log::info!(
            fingerprint:% = fingerprint;
            "TLS on the same port; connect with: hubbub --server tls://{}", on_loopback(addr)
        );
    }
    for (name, addr) in &ready_info.ports {
        log::info!(
            protocol = name.as_str(), addr:% = addr;
            "listening for {} clients", name.to_uppercase()
        );
    }
    for (name, addr) in &ready_info.legacy {
        log::info!(protocol = name.as_str(), addr:% = addr; "listening for legacy {name} clients");
    }

    let has_proxy = config.web.base_url.is_some() || !config.proxy_protocol.is_empty();
    let is_exposed = !addr.ip().is_loopback() || (has_proxy && !config.insecure);
    if is_exposed && !has_accounts {
        if config.insecure {
            log::warn!(
                addr:% = addr;
                "no accounts exist: anyone who can reach this address has full access"
            );
        } else {
            log::warn!("no accounts exist yet; add an admin with: hubbub account add NAME --admin");
        }
    }
    Ok(())
}

async fn wait_for_drain_request(server: &Server) -> Duration {
    loop {
        let requested = server.drain_requested.listen();
        if let Some(timeout) = server.drain_timeout() {
            return timeout;
        }
        requested.await;
    }
}

/// Disconnects all clients and waits until their sockets are flushed and closed, or until
/// `deadline`. Clients with requests in flight are disconnected last.
async fn drain(server: &Server, writer: &Writer, deadline: Instant) {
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

/// Removes a file when dropped.
struct RemoveOnDrop(Option<PathBuf>);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}
