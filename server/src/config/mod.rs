//! Server configuration.
//!
//! Loading has two stages: [`sources`] collects raw strings from flags, environment variables and
//! the configuration file, and [`Resolver`] parses them as [`options`] declares, collecting all
//! errors. The other modules check how related options combine. Facts about the machine are passed
//! in as [`HostInfo`].

mod cluster;
mod domain;
mod legacy;
mod oidc;
mod options;
mod outbound_proxy;
mod parsers;
mod paths;
mod ports;
mod resolver;
mod sources;
mod store;
mod tls;
mod values;
mod web;

pub use options::DEFAULT_CLUSTER;
pub use options::{OPTIONS, command, example};
pub use parsers::DEFAULT_PEER_PORT;
pub use paths::{ServerSelector, load_selector};
pub use sources::OptionSource;
pub use store::StoreConfig;
pub use tls::TlsConfig;

use hubbub_acme::AcmeConfig;
use hubbub_cluster::config::ClusterConfig;
use hubbub_http::WebConfig;
use hubbub_net::logging::LogFormat;

use clap::ArgMatches;
use hubbub_broker::quota::TenantLimits;
use hubbub_shared::Retention;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::Limits;
use log::LevelFilter;
use resolver::Resolver;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use values::{MAX_MEMORY_BYTES, format_bytes};

/// File descriptors reserved for listeners, the log, files and the runtime.
pub const RESERVED_FDS: u64 = 64;
/// The upper bound of `--max-clients`, and its default if file descriptors are unlimited.
const MAX_CLIENTS: usize = 1 << 20;

/// An option value that records whether it is the default. At startup, the server may adjust a
/// default to avoid conflicts with other servers, but it never changes a configured value.
#[derive(Debug, Clone, PartialEq)]
pub struct MaybeDefault<T> {
    pub value: T,
    pub is_default: bool,
}

impl<T> MaybeDefault<T> {
    /// Returns the value, unless it is the default.
    fn configured(self) -> Option<T> {
        (!self.is_default).then_some(self.value)
    }
}

/// The validated configuration. See [`OPTIONS`] for a description of each option.
#[derive(Debug, Clone)]
pub struct Config {
    /// The client listen address.
    pub listen: MaybeDefault<SocketAddr>,
    /// The peer listen address, for both TCP and UDP.
    pub peer_listen: MaybeDefault<SocketAddr>,
    /// Listeners for legacy protocols.
    pub legacy: parsers::Listeners,
    /// Whether any local client may shut the server down through the legacy protocol named
    /// "persistent".
    pub allow_shutdown: bool,
    /// Whether the server stops when standard input is closed.
    pub until_stdin_ends: bool,
    /// The server's name, which follows the rules for client names.
    pub name: MaybeDefault<String>,
    pub cluster: ClusterConfig,
    /// The number of executor threads.
    pub threads: usize,
    /// The maximum number of threads for CPU-intensive requests.
    pub workers: usize,
    pub data_dir: MaybeDefault<PathBuf>,
    /// The pid file, if configured. Defaults to `hubbubd.pid` in the data directory.
    pub pid_file: Option<PathBuf>,
    pub ready_file: Option<PathBuf>,
    /// Whether to accept connections from other machines without authentication.
    pub insecure: bool,
    /// `None` if TLS is disabled.
    pub tls: Option<TlsConfig>,
    pub web: WebConfig,
    /// `None` if single sign-on is disabled.
    pub oidc: Option<hubbub_app::OidcConfig>,
    /// The networks whose connections must start with a PROXY protocol header.
    pub proxy_protocol: Vec<ipnet::IpNet>,
    /// The proxy for outgoing HTTP requests.
    pub outbound_proxy: Option<hubbub_notify::OutboundProxy>,
    /// The outside monitor to ping while the hub can page.
    pub watchdog: Option<hubbub_app::WatchdogUrl>,
    /// Whether the server runs a restore drill, in which it is alone and sends nothing.
    pub is_drill: bool,
    /// Additional listeners that each serve one protocol, as pairs of protocol name and address.
    pub ports: Vec<(&'static str, SocketAddr)>,
    /// Where durable state is stored.
    pub store: StoreConfig,
    /// The default directory of the cluster's SQLite file. `None` if `--data-dir` is set.
    pub database_dir: Option<PathBuf>,
    /// The `--keep` rules, which make channels durable. The first matching rule applies.
    pub retention_rules: Vec<(Pattern, Retention)>,
    pub limits: Limits,
    /// Per-tenant quotas.
    pub tenant_limits: TenantLimits,
    pub log_level: LevelFilter,
    pub log_format: LogFormat,
    /// How long a stopping server waits for clients to receive their queued output.
    pub drain_deadline: Duration,
    /// How long a command waits for responses from peers.
    pub peer_timeout: Duration,
    /// The names of the options that were set by a flag, an environment variable or the
    /// configuration file.
    pub explicit: Vec<&'static str>,
}

impl Config {
    /// Returns the settings of the automatic certificate, if `--domain` is set.
    pub fn acme(&self) -> Option<&AcmeConfig> {
        self.tls.as_ref()?.acme.as_ref()
    }

    /// Returns `true` if clients on other machines can reach the server: at one of its listeners,
    /// or through a proxy, which may connect from loopback.
    pub fn is_exposed(&self) -> bool {
        is_external(self.listen.value)
            || self.ports.iter().any(|(_, addr)| is_external(*addr))
            || self.legacy.iter().any(|(_, addr)| is_external(*addr))
            || self.web.is_public()
            || !self.proxy_protocol.is_empty()
    }
}

/// Properties of the machine and the process, from which defaults are derived.
#[derive(Debug, Clone)]
pub struct HostInfo {
    /// All environment variables.
    pub environment: Vec<(OsString, OsString)>,
    pub host_name: String,
    /// The system's directory for temporary files.
    pub temp_dir: PathBuf,
    /// `$XDG_DATA_HOME`, or else `$HOME/.local/share`. `None` if neither is an absolute path.
    pub data_home: Option<PathBuf>,
    /// `$XDG_RUNTIME_DIR`, if usable. The system deletes it when the user's session ends.
    pub runtime_dir: Option<PathBuf>,
    pub uid: u32,
    /// Whether standard output is a terminal or the systemd journal.
    pub prefers_text_logs: bool,
    /// The limit on open files, or `None` if unlimited.
    pub fd_limit: Option<u64>,
    /// The available parallelism.
    pub cores: usize,
    /// The memory of the machine or of the container, in bytes.
    pub memory: u64,
}

/// The effective value of one option, for display.
#[derive(Debug, Clone)]
pub struct Setting {
    pub name: &'static str,
    /// The value, in the syntax that the option accepts.
    pub value: String,
    pub source: OptionSource,
}

/// A configuration together with the sources of its values and any warnings.
#[derive(Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// The effective value and source of every option.
    pub settings: Vec<Setting>,
    /// Non-fatal problems.
    pub warnings: Vec<String>,
    /// The default data directory, if it is inside the system's temporary directory. Startup must
    /// check that it is private, because another user may have created it first.
    pub temporary_dir: Option<PathBuf>,
}

/// All errors found in a configuration, each prefixed with its source.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigErrors(pub Vec<String>);

/// Loads and validates the configuration.
pub fn load(matches: &ArgMatches, host: &HostInfo) -> Result<LoadedConfig, ConfigErrors> {
    let mut resolver = Resolver::new(matches, host)?;
    let mut config = resolver.config(host);
    resolver.check_domain(&config);
    if config.is_drill {
        // Even with the real hub's configuration, a drill finds no other server and is found by none.
        config.cluster.join.clear();
        config.cluster.lan = false;
        config.cluster.run_dir = config.data_dir.value.join("drill.run");
        config.peer_listen.value = SocketAddr::from(([127, 0, 0, 1], 0));
        if let Some(tls) = &mut config.tls {
            tls.acme = None;
        }
        resolver.warn("this is a drill: the hub sends nothing and pages nobody");
    }
    Ok(LoadedConfig {
        temporary_dir: paths::temporary_dir(&config.data_dir, host),
        config,
        settings: resolver.settings(),
        warnings: resolver.finish()?,
    })
}

impl Resolver {
    /// Reads all options. Errors are reported in the order of reading.
    fn config(&mut self, host: &HostInfo) -> Config {
        let listen = MaybeDefault {
            value: self.get(options::LISTEN),
            is_default: !self.is_set(options::LISTEN),
        };
        let insecure = self.get(options::INSECURE);
        let outbound_proxy = self.outbound_proxy(host);
        let acme = self.acme(outbound_proxy.clone());
        let allow_plaintext = self.get(options::ALLOW_PLAINTEXT);
        let tls = self.tls(acme.clone(), allow_plaintext);
        let allow_external = tls.is_some() || allow_plaintext || insecure;
        let default_http = acme
            .is_some()
            .then(|| domain::public_addr(listen.value, 80));
        let mut ports = self.ports(allow_external, default_http);
        if acme.is_some() {
            ports.extend(domain::https_listener(listen.value).map(|addr| ("https", addr)));
        }
        let domains = acme.map(|acme| acme.domains).unwrap_or_default();
        let web = self.web(&domains, listen.value, insecure);
        let proxy_protocol = self.get(options::PROXY_PROTOCOL);
        let watchdog = self.get(options::WATCHDOG);
        let legacy = self.legacy(insecure);
        let oidc = self.oidc();
        let allow_shutdown = self.get(options::ALLOW_SHUTDOWN);
        let until_stdin_ends = self.get(options::UNTIL_STDIN_ENDS);

        let threads = self.get(options::THREADS);
        // Leave one core for the executor.
        let spare_cores = host.cores.saturating_sub(1).clamp(1, 256);
        let workers = self.get_or(options::WORKERS, spare_cores);

        let paths = self.paths(host);
        let (cluster, peer_listen) = self.cluster(paths.run_dir.value);
        let ready_file = self.get_optional(options::READY_FILE);

        let log_level = self.get(options::LOG_LEVEL);
        let default_format = if host.prefers_text_logs {
            LogFormat::Text
        } else {
            LogFormat::Json
        };
        let log_format = self.get_or(options::LOG_FORMAT, default_format);

        let store = self.store(&cluster, &peer_listen, &host.environment);
        let database_dir = paths::database_dir(&paths.data_dir, &cluster.name, host);
        let retention_rules = self.get(options::KEEP);
        let limits = self.limits(host);
        let tenant_limits = TenantLimits {
            connections: self.get(options::USER_CONNECTIONS),
            messages: self.get(options::USER_MESSAGES),
            bytes: self.get(options::USER_BYTES),
        };
        let drain_deadline = self.get(options::DRAIN_DEADLINE);
        let peer_timeout = self.get(options::PEER_TIMEOUT);

        if is_external(listen.value) && !allow_external {
            self.reject(options::LISTEN, &needs_tls_error(listen.value));
        }

        Config {
            listen,
            peer_listen,
            legacy,
            allow_shutdown,
            until_stdin_ends,
            name: paths.name,
            cluster,
            threads,
            workers,
            data_dir: paths.data_dir,
            pid_file: paths.pid_file,
            ready_file,
            insecure,
            tls,
            web,
            oidc,
            proxy_protocol,
            outbound_proxy,
            watchdog,
            is_drill: self.get(options::DRILL),
            ports,
            store,
            database_dir,
            retention_rules,
            limits,
            tenant_limits,
            log_level,
            log_format,
            drain_deadline,
            peer_timeout,
            explicit: self.explicit(),
        }
    }

    fn limits(&mut self, host: &HostInfo) -> Limits {
        let defaults = Limits::default();
        let fd_capacity = max_clients_for_fd_limit(host.fd_limit);

        let default_memory = MAX_MEMORY_BYTES.min(host.memory / 4) as usize;
        let max_memory = self.get_or(options::MAX_MEMORY, default_memory);
        let max_clients = self.get_or(options::MAX_CLIENTS, fd_capacity);
        let max_line = self.get(options::MAX_LINE);
        let max_frame = self.get(options::MAX_FRAME);
        // A custom `max-frame` also applies to MQTT.
        let max_packet = if max_frame == defaults.max_frame {
            defaults.max_packet
        } else {
            max_frame
        };
        let max_queue = self.get(options::MAX_QUEUE);

        if max_clients > fd_capacity {
            self.warn(format!(
                "max-clients is {max_clients}, but the open file limit allows only \
                     {fd_capacity}; raise it with `ulimit -Hn` or LimitNOFILE= in systemd"
            ));
        }
        if max_queue < max_frame.max(max_line) {
            self.warn(format!(
                "max-queue ({}) is smaller than the largest message allowed by max-frame ({}) and \
                 max-line ({}); messages larger than half of max-queue are rejected",
                format_bytes(max_queue as u64),
                format_bytes(max_frame as u64),
                format_bytes(max_line as u64)
            ));
        }

        // Cap the history cache so that a small machine still has memory for large messages.
        let default_total = defaults.history_total_bytes.min(max_memory / 8);
        Limits {
            max_memory,
            max_clients,
            max_line,
            max_frame,
            max_packet,
            max_queue,
            stall_timeout_s: self.get(options::STALL_TIMEOUT),
            idle_timeout_s: self.get(options::IDLE_TIMEOUT),
            persistent_timeout_s: self.get(options::PERSISTENT_TIMEOUT),
            max_subscriptions: self.get(options::MAX_SUBSCRIPTIONS),
            max_channels: self.get(options::MAX_CHANNELS),
            max_job_bytes: self.get(options::MAX_JOB_BYTES),
            history_messages: self.get(options::HISTORY_MESSAGES),
            history_bytes: self.get(options::HISTORY_BYTES),
            history_age_s: self.get(options::HISTORY_AGE),
            history_disk_bytes: self.get(options::HISTORY_DISK_BYTES),
            history_total_bytes: self.get_or(options::HISTORY_TOTAL_BYTES, default_total),
            max_factor_bits: self.get(options::MAX_FACTOR_BITS),
            max_fibonacci: self.get(options::MAX_FIBONACCI),
        }
    }
}

/// Returns the number of clients that a file descriptor limit allows.
fn max_clients_for_fd_limit(fd_limit: Option<u64>) -> usize {
    let capacity = fd_limit.unwrap_or(u64::MAX).saturating_sub(RESERVED_FDS);
    capacity.clamp(1, MAX_CLIENTS as u64) as usize
}

/// Returns `true` if `addr` is not a loopback address.
fn is_external(addr: SocketAddr) -> bool {
    !addr.ip().to_canonical().is_loopback()
}

/// Returns the error for an external listener of a server that has no certificate.
fn needs_tls_error(addr: SocketAddr) -> String {
    format!(
        "{addr} is reachable from other machines, which requires TLS. Add --domain NAME for a \
         public certificate, --tls self-signed,required for a private one, or --allow-plaintext \
         on a private network or behind a proxy"
    )
}

#[cfg(test)]
mod tests;
