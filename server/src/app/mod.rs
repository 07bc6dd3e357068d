//! Server lifecycle: wires the components together, starts their tasks, and shuts them down in
//! order.

mod instance;
pub mod reload;
mod signals;
pub(crate) mod startup;
pub mod systemd;

pub use instance::{Instance, Resources};

use crate::app::reload::Reloader;
use crate::app::startup::BoundServer;
use crate::config::{Config, StoreConfig};
use crate::control::{self, ReadyInfo, skip_if_full};
use anyhow::Context;
use futures::channel::oneshot;
use futures::future::{Either, OptionFuture, join_all, select};
use hubbub_app::Server;
use hubbub_broker::Now;
use hubbub_cluster::membership::MemberState;
use hubbub_cluster::peer_port::on_loopback;
use hubbub_cluster::server_manager::{Discovery, ServerManager};
use hubbub_net::listener::Listener;
use hubbub_net::{logging, rt, supervisor};
use hubbub_shared::clock;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_store::Replication;
use sd_notify::NotifyState;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum time allowed for each flush during shutdown, even if the drain deadline has passed.
const MIN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the server, blocking until it has shut down.
///
/// `sockets` are the listeners passed by systemd socket activation, if any. With `shows_summary`,
/// the server prints a summary for a person when it is ready, and then applies the log level.
pub fn run(
    config: Config,
    sockets: Vec<TcpListener>,
    reloader: Reloader,
    shows_summary: bool,
) -> anyhow::Result<()> {
    supervisor::install();
    rt::start_reactor();
    let (resources, bound) = startup::start(&config, sockets)?;
    rt::init(config.threads);
    rt::run(serve(config, resources, bound, reloader, shows_summary))
}

/// Runs an [`Instance`] with its listeners, signal handlers and links to other servers.
async fn serve(
    mut config: Config,
    resources: Resources,
    bound: BoundServer,
    reloader: Reloader,
    shows_summary: bool,
) -> anyhow::Result<()> {
    // The first call to `yield_now` opens a socket pair. Make that call now, before clients can
    // exhaust the file descriptors.
    rt::yield_now().await;
    let has_shared_state = !matches!(config.store, StoreConfig::MemoryCluster);
    let server =
        Instance::restore(&mut config, resources).map_err(|error| match error.downcast() {
            Ok(error) => {
                startup::with_recovery_hint(error, &bound.database_dir, config.store.postgres())
            }
            Err(error) => error,
        })?;

    // Until here, a signal kills the process. From here on, deliveries may be in flight.
    let (lame_duck_sender, lame_duck) = oneshot::channel();
    rt::spawn(signals::watch(
        signals::register().context("cannot register signal handlers")?,
        server.clone(),
        config.drain_deadline,
        reloader,
        async {
            OptionFuture::from(lame_duck.await.ok()).await;
        },
    ));
    let starting = Instance::start(server.clone(), &config, &bound.data_dir);
    let mut instance = until_drain_deadline(starting, &server).await?;
    let _ = lame_duck_sender.send(instance.protocols.lame_duck());
    if config.until_stdin_ends {
        signals::watch_stdin(server.clone(), config.drain_deadline)
            .context("cannot watch standard input")?;
    }
    let pid_file = &bound.guards.pid_file;
    pid_file
        .write_ready_info(&bound.ready_info)
        .context("cannot write the pid file's metadata")?;
    let ready_file = RemoveOnDrop(config.ready_file.clone());

    let discovery = if has_shared_state {
        Discovery::Database(server.store.clone())
    } else {
        Discovery::RuntimeDir(bound.runtime_dir)
    };
    let joining = ServerManager::start(
        &server.cluster,
        &config.cluster,
        bound.peer_port,
        discovery,
        &server.writer,
    );
    let server_manager = until_drain_deadline(joining, &server).await?;

    let accepting = async {
        server_manager.wait_for_links().await;
        instance.on_peers_connected().await;
        if let Some(url) = config.store.postgres().cloned() {
            // Start the watcher only after connecting to the peers, so that messages published
            // through SQL also reach queue groups on those peers.
            let server = server.clone();
            rt::unblock(move || hubbub_app::watch_database(url, server))
                .await
                .context("cannot start the database watcher")?;
        } else if has_shared_state {
            server.store.set_replication(Replication::LocalFile);
        }
        let info = &bound.ready_info;
        if config.insecure && config.is_exposed() && !server.access.has_accounts() {
            log::warn!(
                "no accounts exist: with --insecure, anyone who can reach this hub has full \
                 access, also through a proxy; to require logins but no TLS, use \
                 --allow-plaintext instead"
            );
        }
        if shows_summary {
            print_summary(&config, info, &server, &bound.data_dir);
        }
        if let (Some(acme), Some(tls)) = (config.acme(), &server.cluster.tls) {
            let store = server.store.clone();
            // Before the first certificate, the link would lead to a browser's warning.
            let announcer = server.clone();
            let url = web_url(&config, info);
            let announce = move || announce_link(&announcer, &url, shows_summary);
            hubbub_acme::start(acme.clone(), store, tls.clone(), &bound.data_dir, announce).await;
        }
        if let Some(path) = &config.ready_file {
            skip_if_full(control::write_ready_file(path, info), path)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        if !shows_summary {
            log_ready(&config, info, server.cluster.fingerprint(), &bound.data_dir);
        }
        if config.acme().is_none() {
            announce_link(&server, &web_url(&config, info), shows_summary);
        }
        systemd::notify(&[NotifyState::Ready]);
        rt::spawn(systemd::report_status(server.broker.clone()));
        accept(&instance, bound.listener, bound.extra_listeners).await;
        Ok(())
    };
    let served = until_stopped(accepting, &server, &server_manager).await;

    // The listeners have been dropped, so the kernel refuses new connections from now on.
    systemd::notify(&[NotifyState::Stopping]);
    let deadline = clock::now() + server.drain_timeout().unwrap_or(config.drain_deadline);
    server_manager.drain();
    instance.drain(deadline).await;
    server_manager.leave(flush_deadline(deadline)).await;
    instance.flush().await;
    server_manager.unregister();
    let closed = instance.close().await;
    drop((ready_file, bound.guards));

    if let (Err(_), Err(error)) = (&served, &closed) {
        log::error!("{error:#}");
    }
    served.and(closed)?;
    log::info!(
        seconds = server.cluster.uptime_s(Now::read()),
        clients_total = server.broker.counters.clients_total.get(),
        messages_in = server.broker.counters.messages_in.get(),
        messages_out = server.broker.counters.messages_out.get();
        "hubbubd stopped"
    );
    Ok(())
}

/// Accepts clients on the main listener and on those of individual protocols.
async fn accept(instance: &Instance, main: Listener, extra: Vec<(&'static str, Listener)>) {
    if let Some(tls) = &main.tls {
        rt::spawn(tls.clone().reload_on_change());
    }
    let run =
        |listener: Listener, port| listener.run(Arc::new(port), instance.server.writer.clone());
    let mut listeners = vec![run(main, instance.protocols.client_port())];
    for (name, listener) in extra {
        if let Some(port) = instance.protocols.port(name) {
            listeners.push(run(listener, port));
        }
    }
    join_all(listeners).await;
}

/// Awaits a step of the startup. Fails if a drain is requested and its deadline passes first.
async fn until_drain_deadline<T>(
    step: impl Future<Output = anyhow::Result<T>>,
    server: &Server,
) -> anyhow::Result<T> {
    match select(pin!(step), pin!(server.drain_requested())).await {
        Either::Left((result, _)) => result,
        Either::Right((_, step)) => {
            let deadline = clock::now() + server.drain_timeout().unwrap_or_default();
            let result = rt::timeout_at(deadline, step).await;
            result.context("stopped while waiting for the database")?
        }
    }
}

/// Runs `work` until a drain is requested. Fails if another server turns out to have the same name.
async fn until_stopped(
    work: impl Future<Output = anyhow::Result<()>>,
    server: &Server,
    server_manager: &ServerManager,
) -> anyhow::Result<()> {
    let drain_requested = pin!(server.drain_requested());
    let name_conflict = pin!(server_manager.wait_for_conflict());
    match select(pin!(work), select(drain_requested, name_conflict)).await {
        Either::Left((result, _)) => result,
        Either::Right((Either::Left(_), _)) => Ok(()),
        Either::Right((Either::Right((message, _)), _)) => Err(anyhow::Error::msg(message)),
    }
}

/// Extends `deadline` to leave time for a flush, in case a slow client has used it up.
fn flush_deadline(deadline: Instant) -> Instant {
    deadline.max(clock::now() + MIN_FLUSH_TIMEOUT)
}

/// Returns the address of the web client.
fn web_url(config: &Config, info: &ReadyInfo) -> String {
    let scheme = if info.tls.is_some() { "https" } else { "http" };
    let local = format!("{scheme}://{}", on_loopback(info.client_addr));
    config.web.base_url.clone().unwrap_or(local)
}

/// Tells the person at the terminal what has started, and applies the configured log level.
fn print_summary(config: &Config, info: &ReadyInfo, server: &Server, data_dir: &Path) {
    let version = env!("CARGO_PKG_VERSION");
    let dir = data_dir.display();
    let mut text = format!("Hubbub {version} is running. Ctrl-C stops it.\nData: {dir}\n");
    if let (Some(fingerprint), None) = (server.cluster.fingerprint(), config.acme()) {
        text += &format!("Certificate: {fingerprint}\n");
    }
    if let Some(proxy) = &config.outbound_proxy {
        text += &format!("Outbound proxy: {proxy}\n");
    }
    for (name, addr) in info.ports.iter().chain(&info.legacy) {
        text += &format!("{}: {addr}\n", name.to_uppercase());
    }

    let servers = server.cluster.list(&server.broker, Now::read());
    let peers: Vec<&str> = servers
        .iter()
        .filter(|peer| !peer.is_self && peer.state == MemberState::Alive.as_str())
        .map(|peer| peer.name.as_str())
        .collect();
    if !peers.is_empty() {
        text += &format!("Cluster: {} has joined {}\n", info.name, peers.join(", "));
    }

    // A client cannot connect directly from the address of a proxy that sends the PROXY protocol.
    let addr = on_loopback(info.client_addr);
    let proxies = &config.proxy_protocol;
    if !proxies.iter().any(|network| network.contains(&addr.ip())) {
        text += &connect_commands(server, addr);
    }
    log::set_max_level(config.log_level);
    logging::print_plain(&text);
}

/// Returns a line with the commands that connect to `addr` from this machine.
fn connect_commands(server: &Server, addr: SocketAddr) -> String {
    let tls = server.cluster.tls.as_ref();
    if tls.is_some_and(|tls| tls.is_required_for(addr)) {
        return format!("Connect: hubbub --server tls://{addr}\n");
    }
    let (ip, port) = (addr.ip(), addr.port());
    format!("Connect: hubbub --server {addr}   or   nc {ip} {port}\n")
}

/// Logs that the server is accepting clients.
fn log_ready(config: &Config, ready_info: &ReadyInfo, tls: Option<Fingerprint>, data_dir: &Path) {
    let addr = ready_info.client_addr;
    let peer_addr = ready_info.peer_addr.map(|addr| addr.to_string());
    let url = web_url(config, ready_info);
    let state = match config.acme() {
        Some(_) => format!("ready to serve {url}"),
        None => format!("ready; open {url} in a browser"),
    };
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
        "{state}"
    );
    if let (Some(fingerprint), None) = (tls, config.acme()) {
        log::info!(
            fingerprint:% = fingerprint;
            "TLS on the same port; connect with: hubbub --server tls://{}", on_loopback(addr)
        );
    }
    if let Some(proxy) = &config.outbound_proxy {
        log::info!("using the outbound proxy {proxy}");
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
}

/// Logs the link that creates the first admin, if there is none. A person at the terminal is told
/// last which link to open: that one if the hub is of no use without it, and otherwise `url`.
fn announce_link(server: &Server, url: &str, shows_summary: bool) {
    let text = match (server.setup_url(), shows_summary) {
        (Some(link), false) => {
            return log::info!("no accounts yet; create the first admin at {link}");
        }
        (None, false) => return,
        (Some(link), true) if server.access.is_open() => {
            format!("\nTo require logins, create an admin at\n{link}\n\nOpen {url}")
        }
        (Some(link), true) => format!("\nTo create the first admin, open\n{link}"),
        (None, true) => format!("\nOpen {url}"),
    };
    logging::print_plain(&text);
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
