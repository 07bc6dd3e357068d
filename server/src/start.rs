//! The start of a server, until it listens: chooses its name, folders and ports, so that several servers on
//! one machine need no configuration. Configured values are binding; defaults change if other servers already
//! use them. Called once by [`crate::app`], before any task runs.

mod database;
mod locate;

pub use database::{load_retention, with_recovery, Opened};

use crate::access::operator::Token;
use crate::access::{Access, AnonymousPolicy};
use crate::certificates::{self, Files};
use crate::cluster::discovery::{Registered, RunDir};
use crate::cluster::peer_port::{advertised, bind_choice, PeerPort, ANYWHERE};
use crate::cluster::ServerManager;
use crate::config::{Choice, Config, Tls, PID_FILE};
use crate::control::{port_holder, PidFile, Serving};
use crate::net;
use crate::net::listener::Listener;
use crate::services::Services;
use anyhow::{bail, Context};
use hubbub_hub::Now;
use hubbub_shared::legacy::System;
use hubbub_shared::limits::MAX_NAME_BYTES;
use hubbub_shared::run::RunFile;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use uuid::Uuid;

/// A server that listens but does not serve yet.
pub struct Started {
    /// The cluster as this server sees it.
    pub cluster: Arc<ServerManager>,
    /// The services that it offers.
    pub services: Arc<Services>,
    /// Where clients connect.
    pub listener: Listener,
    /// Listeners for one protocol or one older system, with its name.
    pub others: Vec<(&'static str, Listener)>,
    /// Where other servers connect.
    pub peer_port: PeerPort,
    /// The run folder, where servers on this machine find each other.
    pub run_dir: RunDir,
    /// The data folder.
    pub data_dir: PathBuf,
    /// The database.
    pub database: Opened,
    /// What it publishes about itself.
    pub serving: Serving,
    /// What it holds until it ends.
    pub held: Held,
}

/// Dropped at the end, in this order: first the run file, so that nobody finds the server any more, and last
/// the pid file.
pub struct Held {
    /// The file in the run folder.
    _registered: Registered,
    /// The lock on the data directory.
    _data_dir: std::fs::File,
    /// The pid file.
    pub pid_file: PidFile,
}

/// Chooses and takes everything that the server needs, and starts to listen.
pub fn start(config: &Config, sockets: Vec<TcpListener>, now: Now) -> anyhow::Result<Started> {
    let run_dir = RunDir::open(&config.cluster.run_dir)
        .with_context(|| format!("cannot use the run folder {}", config.cluster.run_dir.display()))?;
    let context = || format!("cannot use the run folder {}", config.cluster.run_dir.display());
    // Held until this server has its name and ports, so that servers starting at the same time wait.
    let guard = run_dir.lock().with_context(context)?;
    run_dir.sweep(&guard).with_context(context)?;
    let running = run_dir.running().with_context(context)?;

    let name = choose_name(&config.name, &config.cluster.name, &running)?;
    let data_dir = choose_data_dir(config, &name, &running)?;
    let pid_path = config.pid_file.clone().unwrap_or_else(|| data_dir.join(PID_FILE));
    let pid_file = PidFile::acquire(&pid_path)?;
    crate::files::create_private_dir(&data_dir)
        .with_context(|| format!("cannot create the data directory {}", data_dir.display()))?;
    let data_dir_lock = crate::data_dir::lock(&data_dir)?;
    crate::data_dir::restrict_permissions(&data_dir)
        .with_context(|| format!("cannot read {}", data_dir.display()))?;
    let database = database::open(config, &data_dir, &name, &running)?;

    let held = RefCell::new(sockets);
    let listen = |addr| match take(&mut held.borrow_mut(), addr) {
        Some(socket) => Listener::of(socket),
        None => Listener::bind(addr),
    };
    let (mut listener, taken) = bind_choice(&config.listen, listen)
        .with_context(|| format!("cannot listen on {}", config.listen.value))?;
    let client_addr = listener.addr().context("the listening socket has no address")?;
    tell_other_port("clients", client_addr, &taken, &running);
    let certificate = match &config.tls {
        None => None,
        Some(tls) => Some(serve_tls(tls, &mut listener, &name, config.web.host(), &data_dir)?),
    };
    let (mut others, mut ports) = (Vec::new(), BTreeMap::new());
    for &(protocol, addr) in &config.ports {
        let mut other = listen(addr)
            .with_context(|| format!("cannot listen for {} on {addr}", protocol.to_uppercase()))?;
        other.tls.clone_from(&listener.tls);
        ports
            .entry(protocol.to_owned())
            .or_insert(other.addr().context("a listening socket has no address")?);
        others.push((protocol, other));
    }
    let (peer_port, taken) = bind_choice(&config.peer_listen, PeerPort::bind)
        .with_context(|| format!("cannot listen for other servers on {}", config.peer_listen.value))?;
    tell_other_port("other servers", peer_port.addr, &taken, &running);
    let mut legacy_addrs = BTreeMap::new();
    for (system, addr) in &config.legacy {
        let listener = listen(*addr).map_err(|error| cannot_listen(system, *addr, error, &running))?;
        let addr = listener.addr().context("a listening socket has no address")?;
        legacy_addrs.insert(system.name.to_owned(), addr);
        others.push((system.name, listener));
    }

    if let Some(socket) = held.into_inner().first() {
        let addr = socket.local_addr().context("a socket of systemd has no address")?;
        bail!("systemd listens on {addr} for this server, but no option has that address, such as --listen {addr}");
    }

    // Only now: a start that fails above must not replace the token of a server that uses this directory.
    let token = Token::create(&data_dir)
        .with_context(|| format!("cannot write the operator token in {}", data_dir.display()))?;

    let services = Arc::<Services>::default();
    let is_local = |addr: &SocketAddr| addr.ip().is_loopback();
    // Behind a proxy, remote clients connect from loopback too.
    let is_private = legacy_addrs.values().chain([&client_addr]).all(is_local)
        && config.ports.iter().all(|(_, addr)| is_local(addr))
        && !config.web.is_public();
    let anonymous =
        if is_private || config.insecure { AnonymousPolicy::Open } else { AnonymousPolicy::Closed };
    let mut access = Access::new(token, anonymous);
    access.allow_shutdown = config.allow_shutdown;
    access.allowance = config.allowance;
    let mut cluster = ServerManager::new(&name, Uuid::now_v7(), now, services.clone(), access.into());
    cluster.peer_timeout = config.peer_timeout;
    let cluster = Arc::new(cluster);
    cluster.serves_at(client_addr, Some(peer_port.addr));
    let serving = Serving {
        pid: std::process::id(),
        name,
        origin: cluster.origin.clone(),
        client_addr,
        peer_addr: Some(peer_port.addr),
        legacy: legacy_addrs,
        ports,
        tls: certificate,
        database: database.description.clone(),
    };
    let run = RunFile {
        id: cluster.id.to_string(),
        cluster: config.cluster.name.clone(),
        serving: serving.clone(),
        data_dir: from_root(&data_dir)?,
        pid_file: from_root(&pid_path)?,
    };
    let registered = run_dir.register(&run, &guard).with_context(context)?;
    let held = Held { _registered: registered, _data_dir: data_dir_lock, pid_file };
    drop(guard);
    Ok(Started { cluster, services, listener, others, peer_port, run_dir, data_dir, database, serving, held })
}

/// Has a listener speak TLS too. Returns the file with the certificate.
fn serve_tls(
    tls: &Tls,
    listener: &mut Listener,
    name: &str,
    public_host: Option<&str>,
    data_dir: &Path,
) -> anyhow::Result<PathBuf> {
    let files = match &tls.files {
        Some(files) => files.clone(),
        None => {
            let addr = listener.addr().context("the listening socket has no address")?;
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            let addrs = [
                advertised(addr, Some(ANYWHERE)).ip(),
                Ipv4Addr::LOCALHOST.into(),
                Ipv6Addr::LOCALHOST.into(),
            ];
            let names = ["localhost".to_owned(), host].into_iter().chain(addrs.map(|ip| ip.to_string()));
            let own = certificates::self_signed(data_dir, name, names.collect(), public_host)
                .context("cannot make a TLS certificate")?;
            Files { client_ca: tls.client_ca.clone(), ..own }
        }
    };
    let certificate = from_root(&files.certificate)?;
    listener.tls = Some(Arc::new(
        net::tls::Tls::open(files, tls.is_required, tls.is_nats_first).context("cannot serve TLS")?,
    ));
    Ok(certificate)
}

/// The server's name: the configured one, if it is free in the cluster; else the host's, with the first free
/// number if it is taken. The name is unique among all clusters on this machine, and so is the data folder.
fn choose_name(wanted: &Choice<String>, cluster: &str, running: &[RunFile]) -> anyhow::Result<String> {
    let of = |name: &str| running.iter().filter(|run| run.serving.name.eq_ignore_ascii_case(name)).collect();
    let same: Vec<&RunFile> = of(&wanted.value);
    if !wanted.is_default {
        if let Some(other) = same.iter().find(|run| run.cluster.eq_ignore_ascii_case(cluster)) {
            bail!(
                "the name {} is taken in the cluster {}: by pid {} at {}; give this server another --name, or \
                 stop the other one with `hubbubd shutdown --name {}`",
                wanted.value,
                other.cluster,
                other.serving.pid,
                other.serving.client_addr,
                other.serving.name
            );
        }
        return Ok(wanted.value.clone());
    }
    let Some(other) = same.first() else { return Ok(wanted.value.clone()) };
    let name = (2_usize..)
        .map(|number| numbered(&wanted.value, number))
        .find(|name| Vec::is_empty(&of(name)))
        .expect("numbers never run out");
    log::info!(
        name = name.as_str(), taken = wanted.value.as_str(), by = other.serving.pid;
        "the host's name is taken by another server: added a number"
    );
    Ok(name)
}

/// Appends a number to the name, and shortens the name if the result is too long.
fn numbered(name: &str, number: usize) -> String {
    let end = format!("-{number}");
    // Names are ASCII, so every byte is a character boundary.
    let room = MAX_NAME_BYTES - end.len();
    format!("{}{end}", &name[..name.len().min(room)])
}

/// The server's data folder: the configured one; the one for its configured name, which the configuration
/// already contains; else the default one for the first server, and a subfolder for any other.
fn choose_data_dir(config: &Config, name: &str, running: &[RunFile]) -> anyhow::Result<PathBuf> {
    let Choice { value: base, is_default } = &config.data_dir;
    if !is_default || !config.name.is_default {
        return Ok(base.clone());
    }
    let whole = from_root(base)?;
    let is_first = config.name.value == name && !running.iter().any(|run| run.data_dir == whole);
    Ok(if is_first { base.clone() } else { base.join(name) })
}

fn tell_other_port(whose: &str, addr: SocketAddr, taken: &[u16], running: &[RunFile]) {
    let Some(usual) = taken.first() else { return };
    let has_it = |run: &&RunFile| {
        let peer_port = run.serving.peer_addr.map(|addr| addr.port());
        run.serving.client_addr.port() == *usual || peer_port == Some(*usual)
    };
    match running.iter().find(has_it) {
        Some(run) => log::info!(
            addr:% = addr, usual, by = run.serving.name.as_str(), pid = run.serving.pid;
            "the usual port for {whose} is taken by another server: this one uses port {}", addr.port()
        ),
        None => log::info!(
            addr:% = addr, usual;
            "the usual port for {whose} is taken by another program: this server uses port {}", addr.port()
        ),
    }
}

/// Clients of an older system expect its port, so there is no alternative. The error names the program that
/// occupies it.
fn cannot_listen(system: &System, addr: SocketAddr, error: io::Error, running: &[RunFile]) -> anyhow::Error {
    let name = system.name;
    let what = format!("cannot listen for clients of the {name} system at {addr}");
    if error.kind() != io::ErrorKind::AddrInUse {
        return anyhow::Error::new(error).context(what);
    }
    let has_it = |run: &&RunFile| run.serving.legacy.values().any(|taken| taken.port() == addr.port());
    let by = match running.iter().find(has_it) {
        Some(run) => format!("the server {} (pid {})", run.serving.name, run.serving.pid),
        None => port_holder(addr).unwrap_or_else(|| "another program".to_owned()),
    };
    anyhow::anyhow!(
        "{what}: {by} uses that port; stop it, or choose another port with --legacy {name}=127.0.0.1:PORT"
    )
}

/// Takes the socket that systemd holds for an address.
fn take(sockets: &mut Vec<TcpListener>, addr: SocketAddr) -> Option<TcpListener> {
    let at = sockets.iter().position(|socket| socket.local_addr().is_ok_and(|held| held == addr))?;
    Some(sockets.swap_remove(at))
}

/// An absolute path for other processes. It is published as JSON, so they cannot find one that is not UTF-8.
fn from_root(path: &Path) -> anyhow::Result<PathBuf> {
    let whole = std::path::absolute(path).with_context(|| format!("cannot find {}", path.display()))?;
    Ok(whole.to_string_lossy().into_owned().into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn running(names: &[(&str, &str)]) -> Vec<RunFile> {
        let of = |(name, cluster): &(&str, &str)| RunFile {
            id: uuid::Uuid::now_v7().to_string(),
            cluster: (*cluster).into(),
            serving: Serving {
                pid: 4711,
                name: (*name).into(),
                origin: format!("{name}-3f2a9c"),
                client_addr: "127.0.0.1:7411".parse().unwrap(),
                peer_addr: None,
                legacy: BTreeMap::new(),
                ports: Default::default(),
                tls: None,
                database: None,
            },
            data_dir: Path::new("/data").join(name),
            pid_file: "/data/hubbubd.pid".into(),
        };
        names.iter().map(of).collect()
    }

    fn chosen(name: &str, is_default: bool, others: &[(&str, &str)]) -> Result<String, String> {
        let wanted = Choice { value: name.to_owned(), is_default };
        choose_name(&wanted, "hubbub", &running(others)).map_err(|error| error.to_string())
    }

    #[test]
    fn the_hosts_name_gets_the_first_free_number() {
        assert_eq!(chosen("box", true, &[]), Ok("box".into()));
        assert_eq!(chosen("box", true, &[("alpha", "hubbub")]), Ok("box".into()));
        assert_eq!(chosen("box", true, &[("Box", "hubbub")]), Ok("box-2".into()));
        let some = [("box", "hubbub"), ("box-2", "hubbub"), ("box-4", "hubbub")];
        assert_eq!(chosen("box", true, &some), Ok("box-3".into()));
        assert_eq!(chosen("box", true, &[("box", "blue")]), Ok("box-2".into()), "one of another cluster");
        let long = "n".repeat(32);
        assert_eq!(chosen(&long, true, &[(&long, "hubbub")]), Ok(format!("{}-2", "n".repeat(30))));
    }

    #[test]
    fn a_given_name_that_is_taken_is_refused() {
        assert_eq!(chosen("alpha", false, &[("beta", "hubbub")]), Ok("alpha".into()));
        assert_eq!(chosen("alpha", false, &[("alpha", "blue")]), Ok("alpha".into()));
        let told = chosen("alpha", false, &[("Alpha", "Hubbub")]).unwrap_err();
        assert!(told.contains("pid 4711 at 127.0.0.1:7411") && told.contains("--name"), "{told}");
    }
}
