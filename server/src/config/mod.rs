//! Server configuration.
//!
//! Loading has two stages: [`sources`] collects raw strings from flags, environment variables and
//! the configuration file, and [`Resolver`] parses and validates them, collecting all errors. Facts
//! about the machine are passed in as [`HostInfo`].

mod cluster;
mod domain;
mod legacy;
mod oidc;
mod options;
mod paths;
mod ports;
mod sources;
mod store;
mod tls;
mod values;
mod web;

pub use cluster::{DEFAULT_CLUSTER, DEFAULT_PEER_PORT};
pub use options::{OPTIONS, command, example};
pub use paths::{PID_FILE, ServerSelector, load_selector};
pub use sources::OptionSource;
pub use store::StoreConfig;
pub use tls::TlsConfig;

use hubbub_acme::AcmeConfig;
use hubbub_cluster::config::{ClusterConfig, DEFAULT_PEER_TIMEOUT};
use hubbub_http::WebConfig;
use hubbub_runtime::logging::LogFormat;

use clap::ArgMatches;
use hubbub_hub::quota::TenantLimits;
use hubbub_hub::{Retention, retention};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::{Limits, MAX_DURATION};
use log::LevelFilter;
use sources::RawConfig;
use std::ffi::OsString;
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use values::{ParseResult, format_bytes, format_duration};

/// File descriptors reserved for listeners, the log, files and the runtime.
pub const RESERVED_FDS: u64 = 64;
/// The upper bound of `--max-clients`, and its default if file descriptors are unlimited.
const MAX_CLIENTS: usize = 1 << 20;

/// The upper bound of `--max-fibonacci`, which limits the legacy `fibonacci` service. The Fibonacci
/// number at this index has two million digits, takes several seconds to compute, and fills a
/// quarter of a client's outbox.
const MAX_FIBONACCI: u64 = 10_000_000;

const LOG_LEVELS: &[(&str, LevelFilter)] = &[
    ("off", LevelFilter::Off),
    ("error", LevelFilter::Error),
    ("warn", LevelFilter::Warn),
    ("info", LevelFilter::Info),
    ("debug", LevelFilter::Debug),
    ("trace", LevelFilter::Trace),
];
const LOG_FORMATS: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];

/// An option value that records whether it is the default. At startup, the server may adjust a
/// default to avoid conflicts with other servers, but it never changes a configured value.
#[derive(Debug, Clone, PartialEq)]
pub struct MaybeDefault<T> {
    pub value: T,
    pub is_default: bool,
}

/// The validated configuration. See [`OPTIONS`] for a description of each option.
#[derive(Debug, Clone)]
pub struct Config {
    /// The client listen address.
    pub listen: MaybeDefault<SocketAddr>,
    /// The peer listen address, for both TCP and UDP.
    pub peer_listen: MaybeDefault<SocketAddr>,
    /// Listeners for legacy protocols.
    pub legacy: legacy::Listeners,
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
    /// The pid file, if configured. Defaults to [`PID_FILE`] in the data directory.
    pub pid_file: Option<PathBuf>,
    pub ready_file: Option<PathBuf>,
    /// Whether to accept connections from other machines without authentication.
    pub insecure: bool,
    /// `None` if TLS is disabled.
    pub tls: Option<TlsConfig>,
    pub web: WebConfig,
    /// `None` if single sign-on is disabled.
    pub oidc: Option<hubbub_core::OidcConfig>,
    /// The networks whose connections must start with a PROXY protocol header.
    pub proxy_protocol: Vec<ipnet::IpNet>,
    /// The outside monitor to ping while the hub can page.
    pub watchdog: Option<hubbub_core::WatchdogUrl>,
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
    pub memory: usize,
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
    let raw = sources::collect(matches, &host.environment).map_err(ConfigErrors)?;
    let mut resolver = Resolver::new(raw);
    let mut config = resolver.resolve_all(host);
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
        let warning = "this is a drill: the hub sends nothing and pages nobody";
        resolver.raw.warnings.push(warning.to_owned());
    }
    if !resolver.errors.is_empty() {
        return Err(ConfigErrors(resolver.errors));
    }
    let mut settings = resolver.settings;
    settings.sort_by_key(|setting| {
        OPTIONS
            .iter()
            .position(|option| option.name == setting.name)
    });
    Ok(LoadedConfig {
        config,
        settings,
        warnings: resolver.raw.warnings,
        temporary_dir: resolver.temporary_dir,
    })
}

/// Parses raw option values, accumulating the effective settings and any errors.
struct Resolver {
    raw: RawConfig,
    settings: Vec<Setting>,
    errors: Vec<String>,
    temporary_dir: Option<PathBuf>,
}

impl Resolver {
    fn new(raw: RawConfig) -> Resolver {
        Resolver {
            raw,
            settings: Vec::new(),
            errors: Vec::new(),
            temporary_dir: None,
        }
    }

    /// Returns the parsed value of an option, or `default` if it is unset. If the value is invalid,
    /// records the error and returns `default`, so that the remaining options are still validated.
    fn resolve<T>(
        &mut self,
        name: &'static str,
        default: T,
        parse: impl Fn(&str) -> ParseResult<T>,
        display: impl Fn(&T) -> String,
    ) -> T {
        let (value, source) = match self.raw.values.get(name) {
            None => (default, OptionSource::Default),
            Some(raw) => match parse(&raw.text) {
                Ok(value) => (value, raw.source.clone()),
                Err(message) => {
                    self.errors
                        .push(format!("{}: {message}", raw.location(name)));
                    (default, OptionSource::Default)
                }
            },
        };
        self.settings.push(Setting {
            name,
            value: display(&value),
            source,
        });
        value
    }

    /// Like [`Resolver::resolve`], but also records whether the default was used.
    fn resolve_maybe_default<T>(
        &mut self,
        name: &'static str,
        default: T,
        parse: impl Fn(&str) -> ParseResult<T>,
        display: impl Fn(&T) -> String,
    ) -> MaybeDefault<T> {
        let value = self.resolve(name, default, parse, display);
        MaybeDefault {
            value,
            is_default: !self.is_set(name),
        }
    }

    fn is_set(&self, name: &str) -> bool {
        self.raw.values.contains_key(name)
    }

    /// Resolves a switch, which is off by default.
    fn flag(&mut self, name: &'static str) -> bool {
        self.resolve(name, false, values::boolean, bool::to_string)
    }

    fn count<T>(&mut self, name: &'static str, default: T, bounds: RangeInclusive<T>) -> T
    where
        T: FromStr + PartialOrd + Display,
    {
        self.resolve(name, default, values::count(bounds), T::to_string)
    }

    /// Resolves a size in bytes.
    fn size(&mut self, name: &'static str, default: usize, bounds: RangeInclusive<usize>) -> usize {
        self.resolve(name, default, values::bytes(bounds), format_bytes)
    }

    /// Resolves a duration of whole seconds.
    fn seconds(&mut self, name: &'static str, default: u64, bounds: RangeInclusive<u64>) -> u64 {
        let display = |seconds: &u64| format_duration(&Duration::from_secs(*seconds));
        self.resolve(name, default, values::seconds(bounds), display)
    }

    /// Resolves a comma-separated list, whose items `parse` accepts.
    fn list<T: ToString>(
        &mut self,
        name: &'static str,
        default: Vec<T>,
        parse: fn(&str) -> ParseResult<T>,
    ) -> Vec<T> {
        let parse = |text: &str| values::split_list(text).map(parse).collect();
        self.resolve(name, default, parse, |items| values::format_list(items))
    }

    /// Resolves one of a fixed set of keywords.
    fn keyword<T: Copy + PartialEq>(
        &mut self,
        name: &'static str,
        default: T,
        words: &'static [(&'static str, T)],
    ) -> T {
        self.resolve(name, default, values::one_of(words), |value| {
            let entry = words.iter().find(|(_, candidate)| candidate == value);
            entry.map_or("", |(word, _)| word).to_owned()
        })
    }

    /// Resolves an address to listen on.
    fn address(&mut self, name: &'static str, default: SocketAddr) -> MaybeDefault<SocketAddr> {
        let parse = values::listen(default.port());
        self.resolve_maybe_default(name, default, parse, SocketAddr::to_string)
    }

    /// Resolves an optional path.
    fn resolve_path(&mut self, name: &'static str) -> Option<PathBuf> {
        let display =
            |path: &Option<PathBuf>| path.as_deref().map_or_else(|| "none".into(), format_path);
        self.resolve(name, None, |text| values::path(text).map(Some), display)
    }

    /// Records a validation error for an option, prefixed with where the option was set.
    fn reject(&mut self, name: &'static str, message: String) {
        let location = match self.raw.values.get(name) {
            Some(raw) => raw.location(name),
            None => format!("--{name}"),
        };
        self.errors.push(format!("{location}: {message}"));
    }

    fn resolve_all(&mut self, host: &HostInfo) -> Config {
        let listen = self.address("listen", SocketAddr::from(([127, 0, 0, 1], 7411)));
        let insecure = self.flag("insecure");
        let acme = self.acme();
        let tls = self.tls(acme.clone());
        let default_http = acme
            .is_some()
            .then(|| domain::public_addr(listen.value, 80));
        let mut ports = self.ports(insecure || tls.is_some(), default_http);
        if acme.is_some() {
            ports.extend(domain::https_listener(listen.value).map(|addr| ("https", addr)));
        }
        let domains = acme.map(|acme| acme.domains).unwrap_or_default();
        let web = self.web(&domains, listen.value);
        let proxy_protocol = self.list("proxy-protocol", Vec::new(), web::parse_network);
        let watchdog = self.watchdog();
        let legacy = self.legacy(insecure);
        let oidc = self.oidc();
        let allow_shutdown = self.flag("allow-shutdown");
        let until_stdin_ends = self.flag("until-stdin-ends");

        let threads = self.count("threads", 1, 1..=256);
        // Leave one core for the executor.
        let spare_cores = host.cores.saturating_sub(1).clamp(1, 256);
        let workers = self.count("workers", spare_cores, 1..=256);

        let paths = self.paths(host);
        let run_dir = self.run_dir(host);
        let (cluster, peer_listen) = self.cluster(run_dir);
        let ready_file = self.resolve_path("ready-file");

        let log_level = self.keyword("log-level", LevelFilter::Info, LOG_LEVELS);
        let default_format = if host.prefers_text_logs {
            LogFormat::Text
        } else {
            LogFormat::Json
        };
        let log_format = self.keyword("log-format", default_format, LOG_FORMATS);

        let store = self.store(&cluster, &peer_listen, &host.environment);
        let database_dir = paths::database_dir(&paths.data_dir, &cluster.name, host);
        // `--keep` sets the retention of durable channels.
        let retention_rules = self.resolve("keep", Vec::new(), retention::parse_rules, |rules| {
            retention::format_rules(rules)
        });
        let limits = self.limits(host);
        let tenant_limits = TenantLimits {
            connections: self.count("user-connections", 0, 0..=1_000_000_000),
            messages: self.count("user-messages", 0, 0..=1_000_000_000),
            bytes: self.size("user-bytes", 0, 0..=1 << 40) as u64,
        };

        let parse = values::duration(Duration::ZERO..=Duration::from_secs(3600));
        let default = Duration::from_secs(5);
        let drain_deadline = self.resolve("drain-deadline", default, parse, format_duration);
        let parse = values::duration(Duration::from_millis(100)..=Duration::from_secs(20));
        let peer_timeout =
            self.resolve("peer-timeout", DEFAULT_PEER_TIMEOUT, parse, format_duration);

        if is_external(listen.value) && !insecure && tls.is_none() {
            self.reject(
                "listen",
                format!(
                    "{} is reachable from other machines, which requires TLS and authentication. \
                     Add --domain NAME for a public certificate, --tls self-signed,required for a \
                     private one, or --insecure if the whole network is trusted",
                    listen.value
                ),
            );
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
            watchdog,
            is_drill: self.flag("drill"),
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
            explicit: self.raw.values.keys().copied().collect(),
        }
    }

    /// Resolves the limits. The bounds are wide, and only meant to catch mistakes such as a missing
    /// unit or an extra digit.
    fn limits(&mut self, host: &HostInfo) -> Limits {
        const KIB: usize = 1 << 10;
        const MIB: usize = 1 << 20;
        const GIB: usize = 1 << 30;
        const TIB: usize = 1 << 40;
        let defaults = Limits::default();
        let fd_capacity = max_clients_for_fd_limit(host.fd_limit);

        let max_memory = self.size("max-memory", host.memory / 4, 32 * MIB..=TIB);
        let max_clients = self.count("max-clients", fd_capacity, 1..=MAX_CLIENTS);
        // The minimum of 128 bytes is enough for an `operator` command and its token. Frames must
        // stay below 144 MiB, because protocol detection requires the first byte of a frame's
        // length prefix to be at most 8.
        let max_line = self.size("max-line", defaults.max_line, 128..=64 * MIB);
        let max_frame = self.size("max-frame", defaults.max_frame, 128..=128 * MIB);
        // A custom `max-frame` also applies to MQTT.
        let max_packet = if max_frame == defaults.max_frame {
            defaults.max_packet
        } else {
            max_frame
        };
        let max_queue = self.size("max-queue", defaults.max_queue, KIB..=4 * GIB);

        if max_clients > fd_capacity {
            self.raw.warnings.push(format!(
                "max-clients is {max_clients}, but the open file limit allows only \
                     {fd_capacity}; raise it with `ulimit -Hn` or LimitNOFILE= in systemd"
            ));
        }
        if max_queue < max_frame.max(max_line) {
            self.raw.warnings.push(format!(
                "max-queue ({}) is smaller than the largest message allowed by max-frame ({}) and \
                 max-line ({}); messages larger than half of max-queue are rejected",
                format_bytes(&max_queue),
                format_bytes(&max_frame),
                format_bytes(&max_line)
            ));
        }

        // Cap the history cache so that a small machine still has memory for large messages.
        let default_total = defaults.history_total_bytes.min(max_memory / 8);
        let default_age_s = defaults.history_age_s as u64;
        Limits {
            max_memory,
            max_clients,
            max_line,
            max_frame,
            max_packet,
            max_queue,
            stall_timeout_s: self.seconds("stall-timeout", defaults.stall_timeout_s, 1..=3600),
            idle_timeout_s: self.seconds("idle-timeout", defaults.idle_timeout_s, 1..=86_400),
            persistent_timeout_s: self.seconds(
                "persistent-timeout",
                defaults.persistent_timeout_s,
                1..=86_400,
            ),
            max_subscriptions: self.count(
                "max-subscriptions",
                defaults.max_subscriptions,
                1..=10_000_000,
            ),
            max_channels: self.count("max-channels", defaults.max_channels, 1..=100_000_000),
            max_job_bytes: self.size("max-job-bytes", defaults.max_job_bytes, 1..=64 * TIB),
            history_messages: self.count(
                "history-messages",
                defaults.history_messages,
                0..=10_000_000,
            ),
            history_bytes: self.size("history-bytes", defaults.history_bytes, 0..=64 * GIB),
            history_age_s: self.seconds("history-age", default_age_s, 1..=MAX_DURATION.as_secs())
                as usize,
            history_disk_bytes: self.size(
                "history-disk-bytes",
                defaults.history_disk_bytes,
                0..=64 * TIB,
            ),
            history_total_bytes: self.size("history-total-bytes", default_total, 0..=TIB),
            max_factor_bits: self.count("max-factor-bits", defaults.max_factor_bits, 1..=64),
            max_fibonacci: self.count("max-fibonacci", defaults.max_fibonacci, 0..=MAX_FIBONACCI),
        }
    }
}

/// Returns the number of clients that a file descriptor limit allows.
fn max_clients_for_fd_limit(fd_limit: Option<u64>) -> usize {
    let capacity = fd_limit.map_or(MAX_CLIENTS as u64, |limit| {
        limit.saturating_sub(RESERVED_FDS)
    });
    usize::try_from(capacity)
        .unwrap_or(MAX_CLIENTS)
        .clamp(1, MAX_CLIENTS)
}

/// Returns `true` if `addr` is not a loopback address.
fn is_external(addr: SocketAddr) -> bool {
    !addr.ip().to_canonical().is_loopback()
}

fn format_path(path: &Path) -> String {
    path.display().to_string()
}

#[cfg(test)]
mod tests;
