//! The blocking phase of startup: chooses the server's name, data directory and ports, opens the
//! database and binds the listeners.
//!
//! Configured values are used as given. Defaults are adjusted to avoid other running servers, so
//! that several servers can share a machine without configuration.

mod database;
mod locate;

pub(crate) use database::{load_retention, with_recovery_hint};

use super::Resources;
use crate::config::{Config, MaybeDefault, TlsConfig};
use crate::control::{PidFile, ReadyInfo, describe_port_owner};
use anyhow::{Context, bail};
use hubbub_auth::operator::OperatorToken;
use hubbub_auth::{AccessControl, AnonymousPolicy};
use hubbub_cluster::discovery::runtime_dir::{RunFileLock, RuntimeDir};
use hubbub_cluster::membership::member::origin;
use hubbub_cluster::peer_port::{PeerPort, ROUTE_PROBE_ADDR, bind_with_fallback, routable_addr};
use hubbub_http::WebConfig;
use hubbub_net::files::check_writable;
use hubbub_net::files::data_dir::Marker;
use hubbub_net::listener::Listener;
use hubbub_net::proxy_protocol::ProxyProtocol;
use hubbub_net::tls::TlsAcceptor;
use hubbub_net::tls::certificates::{self, TlsFiles};
use hubbub_shared::RunId;
use hubbub_shared::legacy::LegacyProtocol;
use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
use hubbub_shared::run_file::{PID_FILE, RunFile, SERVER_FILE};
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A server whose listeners are bound but not yet accepting connections.
pub(crate) struct BoundServer {
    /// The main client listener.
    pub listener: Listener,
    /// The listeners on protocol-specific ports, including legacy ones, each with its protocol
    /// name.
    pub extra_listeners: Vec<(&'static str, Listener)>,
    pub peer_port: PeerPort,
    pub runtime_dir: RuntimeDir,
    pub data_dir: PathBuf,
    /// The directory of the database's marker file, which error messages refer to.
    pub database_dir: PathBuf,
    pub ready_info: ReadyInfo,
    pub guards: Guards,
}

/// Locks and files held for the lifetime of the server.
///
/// Field order is drop order: the server is unregistered first, so that it can no longer be
/// discovered, and its pid file is removed last.
pub(crate) struct Guards {
    /// The entry in the runtime directory, unless it could not be written.
    _registration: Option<RunFileLock>,
    /// The lock on the data directory.
    _data_dir: std::fs::File,
    pub pid_file: PidFile,
}

/// Acquires the server's name, directories, database and listeners. `sockets` are those passed by
/// systemd.
pub(crate) fn start(
    config: &Config,
    sockets: Vec<TcpListener>,
) -> anyhow::Result<(Resources, BoundServer)> {
    let context = || {
        format!(
            "cannot use the runtime directory {}",
            config.cluster.run_dir.display()
        )
    };
    let database_dir = config.database_dir.as_ref();
    hubbub_store::make_room(database_dir.unwrap_or(&config.data_dir.value));
    check_writable(&config.cluster.run_dir)?;
    let runtime_dir = RuntimeDir::open(&config.cluster.run_dir).with_context(context)?;
    // Serializes concurrent startups until this server has registered its name and ports.
    let startup_lock = runtime_dir.lock().with_context(context)?;
    runtime_dir
        .remove_stale(&startup_lock)
        .with_context(context)?;
    let running = runtime_dir.running().with_context(context)?;

    let name = choose_name(&config.name, &config.cluster.name, &running)?;
    let data_dir = choose_data_dir(config, &name, &running)?;
    check_writable(&data_dir)?;
    let pid_path = config
        .pid_file
        .clone()
        .unwrap_or_else(|| data_dir.join(PID_FILE));
    let pid_file = PidFile::acquire(&pid_path)?;
    hubbub_net::files::create_private_dir(&data_dir)
        .with_context(|| format!("cannot create the data directory {}", data_dir.display()))?;
    let data_dir_lock = hubbub_net::files::data_dir::lock(&data_dir)?;
    hubbub_net::files::data_dir::restrict_permissions(&data_dir)
        .with_context(|| format!("cannot read {}", data_dir.display()))?;
    let database = database::open(config, &data_dir, &name, &running)?;

    let inherited = RefCell::new(sockets);
    let proxy_protocol = Arc::new(ProxyProtocol::new(config.proxy_protocol.clone()));
    let listen = |addr| -> io::Result<Listener> {
        let mut listener = match take_inherited(&mut inherited.borrow_mut(), addr) {
            Some(socket) => Listener::from_std(socket)?,
            None => bind(addr)?,
        };
        listener.proxy_protocol = proxy_protocol.clone();
        Ok(listener)
    };
    let (mut listener, busy_ports) =
        bind_with_fallback(config.listen.value, config.listen.is_default, listen)
            .with_context(|| format!("cannot listen on {}", config.listen.value))?;
    let client_addr = local_addr(&listener)?;
    log_fallback_port("clients", client_addr, &busy_ports, &running);
    let enable = |tls| enable_tls(tls, &mut listener, &name, &config.web, &data_dir);
    let certificate = config.tls.as_ref().map(enable).transpose()?;

    let mut extra_listeners = Vec::new();
    let mut ports = BTreeMap::new();
    for &(protocol, addr) in &config.ports {
        let mut extra = listen(addr)
            .with_context(|| format!("cannot listen for {} on {addr}", protocol.to_uppercase()))?;
        if !(protocol == "http" && config.web.redirects_http) {
            extra.tls.clone_from(&listener.tls);
        }
        ports
            .entry(protocol.to_owned())
            .or_insert(local_addr(&extra)?);
        extra_listeners.push((protocol, extra));
    }

    let (peer_port, busy_ports) = bind_with_fallback(
        config.peer_listen.value,
        config.peer_listen.is_default,
        PeerPort::bind,
    )
    .with_context(|| {
        format!(
            "cannot listen for other servers on {}",
            config.peer_listen.value
        )
    })?;
    log_fallback_port("other servers", peer_port.addr, &busy_ports, &running);

    let mut legacy_addrs = BTreeMap::new();
    for (protocol, addr) in &config.legacy {
        let listener =
            listen(*addr).map_err(|error| legacy_bind_error(protocol, *addr, error, &running))?;
        legacy_addrs.insert(protocol.name.to_owned(), local_addr(&listener)?);
        extra_listeners.push((protocol.name, listener));
    }

    if let Some(socket) = inherited.into_inner().first() {
        let addr = socket
            .local_addr()
            .context("cannot get the address of a socket passed by systemd")?;
        bail!(
            "systemd passed a socket for {addr}, but no option uses that address; add one, such \
             as --listen {addr}"
        );
    }

    // Create the operator token last. Otherwise a failed startup could overwrite the token of a
    // running server that uses the same directory.
    let token = OperatorToken::create(&data_dir)
        .with_context(|| format!("cannot write the operator token in {}", data_dir.display()))?;

    let anonymous = if !config.is_exposed() || config.insecure {
        AnonymousPolicy::Open
    } else {
        AnonymousPolicy::Closed
    };
    let resources = Resources {
        name: name.clone(),
        id: RunId::generate(),
        access: AccessControl::new(token, anonymous),
        database: database.database,
        marker: database.marker_dir.as_deref().map(Marker::new),
        client_addr,
        nats_addr: ports.get("nats").copied(),
        tls: listener.tls.clone(),
        http_override: None,
    };

    let ready_info = ReadyInfo {
        pid: std::process::id(),
        origin: origin(&name, resources.id),
        name,
        client_addr,
        peer_addr: Some(peer_port.addr),
        legacy: legacy_addrs,
        ports,
        tls: certificate,
        database: database.description,
    };
    // Unlike an atomic write, this reuses the space of the previous file on a full disk.
    if let Err(error) = std::fs::write(data_dir.join(SERVER_FILE), ready_info.to_json()) {
        log::warn!("cannot write {SERVER_FILE}: {error}; --data-dir may not work for commands");
    }

    let run_file = RunFile {
        id: resources.id.to_string(),
        cluster: config.cluster.name.clone(),
        ready: ready_info.clone(),
        data_dir: absolute_utf8(&data_dir)?,
        pid_file: absolute_utf8(&pid_path)?,
    };

    // The runtime directory may be on a full disk.
    let registration = runtime_dir
        .register(&run_file, &startup_lock)
        .inspect_err(|error| log::warn!("{}: {error}; commands may need --data-dir", context()));
    let guards = Guards {
        _registration: registration.ok(),
        _data_dir: data_dir_lock,
        pid_file,
    };
    drop(startup_lock);
    #[cfg(target_os = "linux")]
    if let Err(error) = drop_bind_capability() {
        log::warn!("cannot drop the capability to bind ports: {error}");
    }
    let bound = BoundServer {
        listener,
        extra_listeners,
        peer_port,
        runtime_dir,
        database_dir: database.marker_dir.unwrap_or_else(|| data_dir.clone()),
        data_dir,
        ready_info,
        guards,
    };
    Ok((resources, bound))
}

fn local_addr(listener: &Listener) -> anyhow::Result<SocketAddr> {
    listener
        .local_addr()
        .context("cannot get the listener's address")
}

/// Binds a client listener. If that needs a privilege, or the port is in use, the error says what
/// to do.
fn bind(addr: SocketAddr) -> io::Result<Listener> {
    let error = match Listener::bind(addr) {
        Ok(listener) => return Ok(listener),
        Err(error) => error,
    };

    let lacks_ipv6 = Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT);
    if lacks_ipv6 && addr.ip() == Ipv6Addr::UNSPECIFIED {
        return bind((Ipv4Addr::UNSPECIFIED, addr.port()).into());
    }
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "ports below 1024 need a capability: run `sudo setcap cap_net_bind_service=+ep {}`, or \
             start the container with `--sysctl net.ipv4.ip_unprivileged_port_start=0`",
            std::env::current_exe()?.display()
        ),
        io::ErrorKind::AddrInUse if [80, 443].contains(&addr.port()) => format!(
            "stop {}, or make it a reverse proxy for the hub and use --base-url instead of --domain",
            describe_port_owner(addr).unwrap_or_else(|| "the other web server".to_owned())
        ),
        _ => return Err(error),
    };
    Err(io::Error::new(error.kind(), format!("{error}; {advice}")))
}

/// Drops the main thread's `CAP_NET_BIND_SERVICE` if it has no other capability. Until then, the
/// user's `hubbub` cannot read `/proc/PID/fd`, which it does before it sends the operator token.
#[cfg(target_os = "linux")]
fn drop_bind_capability() -> io::Result<()> {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    let mut sets = capabilities(None)?;
    if sets.permitted == CapabilitySet::NET_BIND_SERVICE {
        sets.permitted = CapabilitySet::empty();
        sets.effective = CapabilitySet::empty();
        set_capabilities(None, sets)?;
        set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    }
    Ok(())
}

/// Enables TLS on `listener` and returns the path of the certificate file.
fn enable_tls(
    tls: &TlsConfig,
    listener: &mut Listener,
    name: &str,
    web: &WebConfig,
    data_dir: &Path,
) -> anyhow::Result<PathBuf> {
    let files = match (&tls.files, &tls.acme) {
        (Some(files), _) => files.clone(),
        (None, Some(acme)) => {
            let file = acme.ensure_file(data_dir)?;
            TlsFiles {
                certificate: file.clone(),
                key: file,
                client_ca: tls.client_ca.clone(),
            }
        }
        (None, None) => {
            let addr = local_addr(listener)?;
            let host = rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned();
            let addrs = [
                routable_addr(addr, Some(ROUTE_PROBE_ADDR)).ip(),
                Ipv4Addr::LOCALHOST.into(),
                Ipv6Addr::LOCALHOST.into(),
            ];
            let names = ["localhost".to_owned(), host]
                .into_iter()
                .chain(addrs.map(|ip| ip.to_string()));
            let generated =
                certificates::self_signed(data_dir, name, names.collect(), web.host().as_deref())
                    .context("cannot generate a TLS certificate")?;
            TlsFiles {
                client_ca: tls.client_ca.clone(),
                ..generated
            }
        }
    };
    let certificate = absolute_utf8(&files.certificate)?;
    let mut acceptor = TlsAcceptor::open(files, tls.is_required, tls.is_nats_first)
        .context("cannot enable TLS")?;
    acceptor.trusted_proxies.clone_from(&web.trusted_proxies);
    listener.tls = Some(Arc::new(acceptor));
    Ok(certificate)
}

/// Chooses the server's name. A configured name must be unique within the cluster. The default name
/// gets a numeric suffix if any server on this machine uses it, because the data directory is
/// derived from the name.
fn choose_name(
    preferred: &MaybeDefault<String>,
    cluster: &str,
    running: &[RunFile],
) -> anyhow::Result<String> {
    let mut conflicts = servers_named(&preferred.value, running);
    if !preferred.is_default {
        if let Some(other) = conflicts.find(|server| server.cluster.eq_ignore_ascii_case(cluster)) {
            bail!(
                "the name {} is already in use in cluster {} by pid {} at {}; choose a different \
                 --name, or stop that server with `hubbubd shutdown --name {}`",
                preferred.value,
                other.cluster,
                other.ready.pid,
                other.ready.client_addr,
                other.ready.name
            );
        }
        return Ok(preferred.value.clone());
    }
    let Some(other) = conflicts.next() else {
        return Ok(preferred.value.clone());
    };
    let name = (2_usize..)
        .map(|number| with_number(&preferred.value, number))
        .find(|name| servers_named(name, running).next().is_none())
        .expect("the range is unbounded");
    log::info!(
        name = name.as_str(), preferred = preferred.value.as_str(), used_by_pid = other.ready.pid;
        "default name is in use by another server; appended a number"
    );
    Ok(name)
}

fn servers_named<'a>(name: &str, running: &'a [RunFile]) -> impl Iterator<Item = &'a RunFile> {
    let servers = running.iter();
    servers.filter(move |server| server.ready.name.eq_ignore_ascii_case(name))
}

/// Appends `-{number}` to `name`, truncating `name` if the result would be too long.
fn with_number(name: &str, number: usize) -> String {
    let suffix = format!("-{number}");
    // Names are ASCII, so every byte is a character boundary.
    let max_len = MAX_NAME_BYTES - suffix.len();
    format!("{}{suffix}", &name[..name.len().min(max_len)])
}

/// Chooses the data directory. If `--data-dir` or `--name` is set, the configuration already has
/// the final path. Otherwise the first server on this machine uses the default directory, and each
/// later server uses a subdirectory named after itself.
fn choose_data_dir(config: &Config, name: &str, running: &[RunFile]) -> anyhow::Result<PathBuf> {
    let base = &config.data_dir.value;
    if !config.data_dir.is_default || !config.name.is_default {
        return Ok(base.clone());
    }
    let absolute = absolute_utf8(base)?;
    let is_first =
        config.name.value == name && !running.iter().any(|server| server.data_dir == absolute);
    Ok(if is_first {
        base.clone()
    } else {
        base.join(name)
    })
}

/// Logs that the server listens on `addr` because its default port was in use.
fn log_fallback_port(purpose: &str, addr: SocketAddr, busy_ports: &[u16], running: &[RunFile]) {
    let Some(&default_port) = busy_ports.first() else {
        return;
    };
    let uses_port = |server: &&RunFile| {
        let peer_port = server.ready.peer_addr.map(|addr| addr.port());
        server.ready.client_addr.port() == default_port || peer_port == Some(default_port)
    };
    match running.iter().find(uses_port) {
        Some(server) => log::info!(
            addr:% = addr,
            default_port,
            used_by = server.ready.name.as_str(),
            pid = server.ready.pid;
            "default port for {purpose} is in use by another server; using port {}", addr.port()
        ),
        None => log::info!(
            addr:% = addr, default_port;
            "default port for {purpose} is in use by another program; using port {}", addr.port()
        ),
    }
}

/// Builds the error for a legacy listener that failed to bind, naming the process that holds the
/// port. There is no fallback port, because legacy clients expect a fixed one.
fn legacy_bind_error(
    protocol: &LegacyProtocol,
    addr: SocketAddr,
    error: io::Error,
    running: &[RunFile],
) -> anyhow::Error {
    let name = protocol.name;
    let context = format!("cannot listen for legacy {name} clients on {addr}");
    if error.kind() != io::ErrorKind::AddrInUse {
        return anyhow::Error::new(error).context(context);
    }
    let uses_port = |server: &&RunFile| {
        server
            .ready
            .legacy
            .values()
            .any(|bound| bound.port() == addr.port())
    };
    let port_owner = match running.iter().find(uses_port) {
        Some(server) => format!(
            "the server {} (pid {})",
            server.ready.name, server.ready.pid
        ),
        None => describe_port_owner(addr).unwrap_or_else(|| "another program".to_owned()),
    };
    anyhow::anyhow!(
        "{context}: the port is in use by {port_owner}; stop it, or choose another port with \
         --legacy {name}=127.0.0.1:PORT"
    )
}

/// Removes and returns the socket for `addr` from those passed by systemd.
fn take_inherited(sockets: &mut Vec<TcpListener>, addr: SocketAddr) -> Option<TcpListener> {
    let index = sockets
        .iter()
        .position(|socket| socket.local_addr().is_ok_and(|bound| bound == addr))?;
    Some(sockets.swap_remove(index))
}

/// Returns `path` as an absolute path that can be written to JSON. Invalid UTF-8 is replaced, in
/// which case the result no longer refers to the original file.
fn absolute_utf8(path: &Path) -> anyhow::Result<PathBuf> {
    let absolute =
        std::path::absolute(path).with_context(|| format!("cannot resolve {}", path.display()))?;
    Ok(absolute.to_string_lossy().into_owned().into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns a run file for each pair of server name and cluster name.
    fn running(names: &[(&str, &str)]) -> Vec<RunFile> {
        let run_file = |(name, cluster): &(&str, &str)| RunFile {
            id: hubbub_shared::RunId::generate().to_string(),
            cluster: (*cluster).into(),
            ready: ReadyInfo {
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
        names.iter().map(run_file).collect()
    }

    fn choose(
        name: &str,
        is_default: bool,
        running_names: &[(&str, &str)],
    ) -> Result<String, String> {
        let preferred = MaybeDefault {
            value: name.to_owned(),
            is_default,
        };
        choose_name(&preferred, "hubbub", &running(running_names))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn default_name_gets_first_free_number() {
        assert_eq!(choose("box", true, &[]), Ok("box".into()));
        assert_eq!(
            choose("box", true, &[("alpha", "hubbub")]),
            Ok("box".into())
        );
        assert_eq!(
            choose("box", true, &[("Box", "hubbub")]),
            Ok("box-2".into())
        );
        let existing = [("box", "hubbub"), ("box-2", "hubbub"), ("box-4", "hubbub")];
        assert_eq!(choose("box", true, &existing), Ok("box-3".into()));
        assert_eq!(
            choose("box", true, &[("box", "blue")]),
            Ok("box-2".into()),
            "default names are unique across clusters"
        );
        let long = "n".repeat(32);
        assert_eq!(
            choose(&long, true, &[(&long, "hubbub")]),
            Ok(format!("{}-2", "n".repeat(30)))
        );
    }

    #[test]
    fn configured_name_in_use_is_rejected() {
        assert_eq!(
            choose("alpha", false, &[("beta", "hubbub")]),
            Ok("alpha".into())
        );
        assert_eq!(
            choose("alpha", false, &[("alpha", "blue")]),
            Ok("alpha".into())
        );
        let error = choose("alpha", false, &[("Alpha", "Hubbub")]).unwrap_err();
        assert!(
            error.contains("pid 4711 at 127.0.0.1:7411") && error.contains("--name"),
            "{error}"
        );
    }
}
