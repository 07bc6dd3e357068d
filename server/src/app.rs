//! The assembly: builds the parts of one server, starts them, and stops them in the right order. Only this file
//! knows them all.

use crate::cluster::discovery::RunDir;
use crate::cluster::peer_port::{advertised, on_loopback, PeerPort, ANYWHERE};
use crate::cluster::sealed::KeyRing;
use crate::cluster::shell::{Setup, Shell};
use crate::cluster::{joining, Member};
use crate::config::{Config, JoinAddr, StoreConfig};
use crate::control::{self, Serving};
use crate::data_dir::Marker;
use crate::engine;
use crate::engine::registry::{self, Registry};
use crate::groups::GroupTasks;
use crate::net::listener::{Listener, Port};
use crate::net::writer::Writer;
use crate::operations::Server;
use crate::protocols::Protocols;
use crate::reload::Reload;
use crate::rt;
use crate::scheduler;
use crate::start::{self, Opened, Started};
use crate::store::{self, OnDisk, Store};
use crate::supervisor;
use crate::systemd;
use crate::watch;
use anyhow::Context;
use async_signal::{Signal, Signals};
use futures::future::{join_all, select, Either};
use futures::StreamExt;
use hubbub_hub::{memory, Batch, Hub, Now, SysEvent};
use hubbub_shared::fingerprint::Fingerprint;
use sd_notify::NotifyState;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// What is left of a drain's time when clients that still wait for replies are told that none will come. A
/// guess: some round trips, and a busy machine.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// How long the links have at least to send what waits on them. A guess: some round trips.
const LEAVING: Duration = Duration::from_secs(1);
/// The longest wait for a time of the wall clock. A guess: somebody may set the clock, or the machine may sleep.
const LOOK_AT_CLOCK: Duration = Duration::from_secs(60);

/// Serves until it is told to stop, and has stopped.
///
/// systemd may have opened sockets already, where clients connect.
pub fn run(config: Config, sockets: Vec<TcpListener>, reload: Reload) -> anyhow::Result<()> {
    let now = Now::read();
    supervisor::install();
    memory::set_limit(config.limits.max_memory);
    let started = start::start(&config, sockets, now)?;
    rt::run(serve(config, started, reload, now))
}

async fn serve(mut config: Config, started: Started, reload: Reload, now: Now) -> anyhow::Result<()> {
    let Started { services, cluster, listener, others, peer_port, run_dir, .. } = started;
    let Started { data_dir, database: Opened { mut database, home, .. }, serving, held, .. } = started;
    let is_shared = !matches!(config.store, StoreConfig::MemoryCluster);
    let policy = start::load_retention(&mut *database, &mut config);
    let explain =
        |error| start::with_recovery(error, home.as_ref().unwrap_or(&data_dir), config.store.postgres());
    let policy = policy.map_err(explain)?;
    let hub = Hub::new(
        &cluster.name,
        &cluster.origin,
        config.limits.clone(),
        vec![services.clone(), cluster.clone()],
    );
    let writer = Writer::start(Arc::new(hub));
    let hub = &writer.hub;
    hub.channels.history.set_rules(config.keep.clone());
    let watch = is_shared.then(|| database.watch()).transpose().context("cannot watch the database")?;
    if is_shared {
        store::restore(&mut *database, &policy, hub).map_err(explain)?;
        store::acl::restore(&mut *database.reader()?, &cluster.access).map_err(explain)?;
    }
    let store = Arc::new(Store::start(database, home.as_deref().map(Marker::new), hub).map_err(explain)?);
    let server = Server::new(hub.clone(), services, cluster, Some(store.clone()));
    let server = Arc::new(if is_shared { server } else { server.without_shared_state() });
    if let Ok(engine) = server.engine() {
        server.channel_sync.refresh(engine).await.context("cannot load the channels")?;
    }
    let signals = Signals::new(signals()).context("cannot wait for signals")?;
    held.pid_file.write(&serving).context("cannot write beside the pid file")?;
    let ready_file = RemovedAtEnd(config.ready_file.clone());

    // This opens the descriptors that it needs. Later there may be none left.
    rt::yield_now().await;
    let mut batch = Batch::new(now);
    hub.announce(&SysEvent::ServerJoined { name: &hub.name, origin: &hub.origin }, &mut batch);
    writer.finish(batch).await;
    server.services.pool.set_max_threads(config.workers);
    server.passwords.set_max_threads(config.workers);
    rt::spawn(expire_provisional(server.clone(), writer.clone()));
    rt::spawn(expire_replies(server.clone(), writer.clone()));
    rt::spawn(forward_hints(server.clone(), writer.clone()));
    rt::spawn(deliver_results(server.clone(), writer.clone()));
    rt::spawn(engine::run_completions(store.clone(), writer.clone()));
    if is_shared {
        let (on_disk, services) = (store.clone(), server.services.clone());
        let on_disk = OnDisk {
            store: on_disk,
            services,
            server: hub.channels.history.id(0).server,
            is_failing: Arc::default(),
        };
        let _ = server.services.archive.set(Arc::new(on_disk));
        rt::spawn(engine::follow_commits(store.clone(), writer.clone()));
    }
    rt::spawn(enforce(server.clone(), writer.clone()));
    if let Ok(engine) = server.engine() {
        server.acl.start(engine, &writer);
        server.channel_sync.start(engine, &writer);
        rt::spawn(server.inboxes.clone().run(engine.clone(), writer.clone()));
    }
    let groups = GroupTasks::start(&server, &writer).await.context("cannot load the consumer groups")?;
    if let Some(tls) = &listener.tls {
        rt::spawn(tls.clone().keep_current());
        let _ = server.cluster.tls.set(tls.clone());
    }
    let protocols = Protocols::new(&server, &config.web, &data_dir);
    rt::spawn(watch_signals(
        signals,
        server.clone(),
        config.drain_deadline,
        reload,
        protocols.lame_duck(&writer),
    ));
    if config.until_stdin_ends {
        watch_stdin(server.clone(), config.drain_deadline)
            .context("cannot wait for the end of standard input")?;
    }
    protocols
        .start(&writer, |name| serving.ports.get(name).map(|bound| reached(&config, *bound)))
        .await
        .context("cannot load the MQTT state")?;
    let (shell, expected) = join_cluster(&server, &writer, &config, peer_port, &run_dir, now).await?;

    let mut failure = None;
    let within = {
        let others =
            others.into_iter().filter_map(|(name, listener)| Some((listener, protocols.port(name)?)));
        let ports = std::iter::once((listener, protocols.client_port())).chain(others);
        let accept = |(listener, port): (Listener, Port)| listener.run(Arc::new(port), writer.clone());
        let accepting = pin!(async {
            joining::linked(&shell, &expected, &config.cluster).await;
            if let Ok(engine) = server.engine() {
                // Changes did not wait for this server until now. After an error, the next poll repeats this.
                let _ = server.channel_sync.refresh(engine).await;
            }
            protocols.on_linked().await;
            if let Some(groups) = &groups {
                groups.on_linked().await;
            }
            if let Some(watch) = watch {
                // Not before the links: queue groups on other servers are to get what applications publish.
                let (store, hub) = (store.clone(), hub.clone());
                rt::unblock(move || watch::start(watch, &store, &hub))
                    .await
                    .context("cannot start a thread")?;
            }
            tell_ready(
                &config,
                &serving,
                server.cluster.fingerprint(),
                server.access.has_accounts(),
                &data_dir,
            )?;
            systemd::tell(&[NotifyState::Ready]);
            rt::spawn(systemd::keep_told(writer.hub.clone()));
            let draining = server.clone();
            let stop = async move { drain_wanted(&draining).await };
            rt::spawn(scheduler::publish_due(server.clone(), writer.clone(), stop));
            join_all(ports.map(accept)).await;
            Ok(())
        });
        let (drain_wanted, conflicted) = (pin!(drain_wanted(&server)), pin!(shell.conflict()));
        match select(accepting, select(drain_wanted, conflicted)).await {
            Either::Left((ended, _)) => {
                failure = ended.err();
                config.drain_deadline
            }
            Either::Right((Either::Left((within, _)), _)) => within,
            Either::Right((Either::Right((message, _)), _)) => {
                failure = Some(anyhow::Error::msg(message));
                config.drain_deadline
            }
        }
        // The listening sockets close here: new clients are refused by the kernel at once.
    };
    systemd::tell(&[NotifyState::Stopping]);
    let deadline = Instant::now() + within;
    shell.drain();
    protocols.drain(&writer).await;
    drain(&server, &writer, deadline).await;
    if let Some(groups) = groups {
        rt::before(deadline.max(Instant::now() + LEAVING), groups.stop()).await;
    }
    rt::before(deadline.max(Instant::now() + LEAVING), protocols.flush()).await;
    // Other servers must not lose anything because of a client that does not read.
    shell.leave(deadline.max(Instant::now() + LEAVING)).await;
    if let Ok(engine) = server.engine() {
        server.acl.save_uses(engine);
    }
    // Nothing changes any more.
    rt::before(Instant::now() + LEAVING, protocols.flush()).await;
    registry::unregister(&store, server.cluster.id);
    let saved = rt::unblock(move || store.close()).await.context("not everything could be saved");
    drop((ready_file, held));
    if let Some(failure) = failure {
        if let Err(error) = saved {
            log::error!("{error:#}");
        }
        return Err(failure);
    }
    saved?;
    log::info!(
        seconds = server.cluster.uptime_s(Now::read()), clients_total = hub.counters.clients_total.get(),
        messages_in = hub.counters.messages_in.get(), messages_out = hub.counters.messages_out.get();
        "hubbubd stopped"
    );
    Ok(())
}

/// Says that clients are served from now on, in the ready file and in the log.
fn tell_ready(
    config: &Config,
    serving: &Serving,
    tls: Option<Fingerprint>,
    has_accounts: bool,
    data_dir: &Path,
) -> anyhow::Result<()> {
    if let Some(path) = &config.ready_file {
        control::write_ready_file(path, serving)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let (addr, peer_addr) = (serving.client_addr, serving.peer_addr.map(|addr| addr.to_string()));
    let scheme = if tls.is_some() { "https" } else { "http" };
    log::info!(
        name = serving.name.as_str(), addr:% = addr, pid = serving.pid, version = env!("CARGO_PKG_VERSION"),
        peer_addr = peer_addr.as_deref(), cluster = config.cluster.name.as_str(), threads = config.threads,
        max_clients = config.limits.max_clients, data_dir:% = data_dir.display(),
        database = serving.database.as_deref();
        "ready; open {scheme}://{} in a browser", on_loopback(addr)
    );
    if let Some(fingerprint) = tls {
        log::info!(
            fingerprint:% = fingerprint;
            "TLS on the same port; connect with: hubbub --server tls://{}", on_loopback(addr)
        );
    }
    for (name, addr) in &serving.ports {
        log::info!(protocol = name.as_str(), addr:% = addr; "listening for {} clients", name.to_uppercase());
    }
    for (name, addr) in &serving.legacy {
        log::info!(protocol = name.as_str(), addr:% = addr; "listening for clients of the {name} system");
    }
    if (!addr.ip().is_loopback() || config.web.base_url.is_some() && !config.insecure) && !has_accounts {
        match config.insecure {
            true => {
                log::warn!(addr:% = addr; "anyone who reaches this address may use the hub: there is no account")
            }
            false => log::warn!("nobody can log in yet; add an admin with: hubbub account add NAME --admin"),
        }
    }
    Ok(())
}

/// Starts gossip and discovery. Also returns the run ids of the servers that are known to be running.
async fn join_cluster(
    server: &Server,
    writer: &Arc<Writer>,
    config: &Config,
    peer_port: PeerPort,
    run_dir: &RunDir,
    now: Now,
) -> anyhow::Result<(Arc<Shell>, Vec<String>)> {
    let cluster = &server.cluster;
    let reached = |bound| reached(config, bound);
    let client_addr = cluster.client_addr().map_or(peer_port.addr, reached);
    let peer_addr = reached(peer_port.addr);
    cluster.serves_at(client_addr, Some(peer_addr));
    let me = Member {
        id: cluster.id,
        generation: 0,
        name: cluster.name.clone(),
        pid: std::process::id(),
        client_addr,
        peer_addr,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let name = &config.cluster.name;
    let registry = match server.engine() {
        Ok(engine) => Some(Registry::join(engine.store.clone(), name, &me).await?),
        Err(_) => None,
    };
    let secrets: Vec<_> = config.cluster.secrets.iter().map(|secret| secret.expose().to_owned()).collect();
    let keys = registry.as_ref().map_or_else(|| KeyRing::new(name, &secrets), Registry::keys);

    let setup = Setup { me, cluster: name.clone(), keys, tcp: peer_port.tcp, udp: peer_port.udp };
    let shell = Shell::start(writer, cluster, setup, now)
        .with_context(|| format!("cannot serve other servers on {}", peer_port.addr))?;
    joining::start(&shell, registry.is_none().then_some(run_dir), &config.cluster)
        .context("cannot look for servers by multicast")?;
    let expected = match registry {
        Some(registry) => {
            let others = registry.others();
            rt::spawn(registry.run(shell.clone()));
            others
        }
        None => joining::others(&shell, run_dir).await.into_iter().map(|run| run.id).collect(),
    };
    Ok((shell, expected))
}

/// The address at which others reach a socket.
fn reached(config: &Config, bound: SocketAddr) -> SocketAddr {
    advertised(bound, Some(config.cluster.join.iter().find_map(JoinAddr::ip).unwrap_or(ANYWHERE)))
}

async fn drain_wanted(server: &Server) -> Duration {
    loop {
        let wanted = server.drain_wanted.listen();
        if let Some(within) = server.drain_asked() {
            return within;
        }
        wanted.await;
    }
}

/// Sends everyone away, clients that wait for a reply or owe one last, and waits until all that was queued is
/// sent and all sockets are closed.
async fn drain(server: &Server, writer: &Writer, deadline: Instant) {
    let within = deadline.saturating_duration_since(Instant::now());
    let (clients, sockets) = (&server.hub.clients, &writer.sockets);
    log::info!(clients = clients.count(), within_ms = within.as_millis() as u64; "draining");
    let give_up = deadline.checked_sub(LAST_WORDS.min(within / 2)).unwrap_or(deadline);
    loop {
        let change = select(server.services.settled.listen(), sockets.closed.listen());
        let mut batch = Batch::new(Now::read());
        server.send_away(true, &mut batch);
        writer.finish(batch).await;
        if clients.count() == 0 {
            break;
        }
        if rt::before(give_up, change).await.is_none() {
            let mut batch = Batch::new(Now::read());
            server.send_away(false, &mut batch);
            writer.finish(batch).await;
            break;
        }
    }
    loop {
        let closed = sockets.closed.listen();
        if sockets.open() == 0 {
            return;
        }
        if rt::before(deadline, closed).await.is_none() {
            log::warn!(left = sockets.open(); "the deadline is over before all clients were gone");
            return;
        }
    }
}

/// The signals to wait for. After `nohup`, SIGHUP stays without effect.
fn signals() -> Vec<Signal> {
    let ignores_hangup = || -> Option<bool> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
        Some(u64::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
    };
    let mut signals = vec![Signal::Term, Signal::Int, Signal::Usr1, Signal::Usr2];
    if !ignores_hangup().unwrap_or(true) {
        signals.push(Signal::Hup);
    }
    signals
}

/// SIGHUP reads the configuration again, unless it comes because the terminal was closed. Of SIGTERM, SIGINT and that, the
/// first asks for a drain, and the second ends the process. SIGUSR2 awaits `lame_duck`, and then asks for a drain.
async fn watch_signals(
    mut signals: Signals,
    server: Arc<Server>,
    within: Duration,
    reload: Reload,
    lame_duck: impl Future<Output = ()> + Send + 'static,
) {
    let mut lame_duck = Some(lame_duck);
    let has_terminal = || std::fs::File::open("/dev/tty").is_ok();
    let (mut is_told, mut had_terminal) = (false, has_terminal());
    loop {
        let signal = match rt::before(Instant::now() + LOOK_AT_CLOCK, signals.next()).await {
            Some(Some(Ok(signal))) => signal,
            Some(_) => return,
            // It may have been closed without a signal.
            None => {
                had_terminal = has_terminal();
                continue;
            }
        };
        if signal == Signal::Hup && has_terminal() == had_terminal {
            reload.run().await;
            continue;
        }
        // The scripts of mosquitto and nats-server send these to save, to rotate the log, and for lame duck mode.
        if signal == Signal::Usr1 {
            log::info!(
                "ignored SIGUSR1: the state is saved continuously, and there is no log file to reopen"
            );
            continue;
        }
        if signal == Signal::Usr2 {
            if let Some(lame_duck) = lame_duck.take() {
                log::info!("entering lame duck mode");
                let server = server.clone();
                rt::spawn(async move {
                    lame_duck.await;
                    server.ask_drain(within);
                });
            }
            continue;
        }
        if std::mem::replace(&mut is_told, true) {
            log::warn!(signal:? = signal; "told twice to stop: ending at once");
            crate::logging::finish();
            std::process::exit(1);
        }
        log::info!(signal:? = signal; "told to stop");
        server.ask_drain(within);
    }
}

/// The end of standard input asks for a drain. Reading it blocks, so a thread of its own does.
fn watch_stdin(server: Arc<Server>, within: Duration) -> io::Result<()> {
    let watcher = thread::Builder::new().name("stdin".into());
    let watch = move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        log::info!("standard input has ended");
        server.ask_drain(within);
    };
    watcher.spawn(watch).map(drop)
}

/// Closes connections that do not log in within their time.
async fn expire_provisional(server: Arc<Server>, writer: Arc<Writer>) {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        let added = server.hub.provisional.added.listen();
        let clients = server.hub.provisional.all();
        if clients.is_empty() {
            added.await;
        }
        let mut batch = Batch::new(Now::read());
        for client in clients {
            server.expire_provisional(&client, &mut batch);
            writer.pace(&mut batch).await;
        }
        writer.finish(batch).await;
        rt::sleep(INTERVAL).await;
    }
}

/// Sends the pool's results to the clients.
async fn deliver_results(server: Arc<Server>, writer: Arc<Writer>) {
    while let Some(outcome) = server.services.pool.outcome().await {
        let mut batch = Batch::new(Now::read());
        server.services.worked(&outcome, &server.hub, &mut batch);
        writer.finish(batch).await;
    }
}

/// Forwards the hints announced on this server to the linked ones.
async fn forward_hints(server: Arc<Server>, writer: Arc<Writer>) {
    let peers = &server.cluster.peers;
    let outgoing = peers.hints.outgoing();
    loop {
        let hints = outgoing.next().await.into_iter().collect();
        let mut batch = Batch::new(Now::read());
        peers.send_hints(hints, &mut batch);
        writer.finish(batch).await;
    }
}

/// Re-authorizes connected clients after ACL changes and token expiry.
async fn enforce(server: Arc<Server>, writer: Arc<Writer>) {
    // The first round always enforces: a crash may have come between a revocation and its cleanup.
    let (mut stamp, mut next_end) = (None, None);
    loop {
        let changed = server.access.changed.listen();
        let mut batch = Batch::new(Now::read());
        let awaiting = Arc::new(server.acl.take_awaiting());
        let now_ms = batch.now.unix_ms;
        let has_ended = next_end.is_some_and(|at_ms| at_ms <= now_ms);
        next_end = server.access.records().next_expiry(now_ms);
        if has_ended || stamp != Some(server.access.stamp(None)) {
            stamp = Some(server.access.stamp(None));
            rt::spawn(scheduler::delete_revoked(server.clone(), awaiting.clone()));
            for client in server.hub.clients.all() {
                server.enforce(&client, &mut batch);
                writer.pace(&mut batch).await;
            }
        }
        drop(awaiting);
        writer.finish(batch).await;
        let left = next_end.map_or(LOOK_AT_CLOCK, |at_ms| {
            Duration::from_millis(u64::try_from(at_ms - Now::read().unix_ms).unwrap_or_default())
        });
        rt::before(Instant::now() + left.min(LOOK_AT_CLOCK), changed).await;
    }
}

/// Ends what is pending at its deadline. The alarm says that there may be an earlier one.
async fn expire_replies(server: Arc<Server>, writer: Arc<Writer>) {
    let services = &server.services;
    loop {
        let sooner = services.alarm.listen();
        match services.next_deadline() {
            None => sooner.await,
            Some(deadline) => {
                if rt::before(deadline, sooner).await.is_none() {
                    let mut batch = Batch::new(Now::read());
                    services.expire(&server.hub, &mut batch);
                    writer.finish(batch).await;
                    rt::turn_of_long_work().await;
                }
            }
        }
    }
}

/// The ready file goes when the server stops serving.
struct RemovedAtEnd(Option<PathBuf>);

impl Drop for RemovedAtEnd {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}
