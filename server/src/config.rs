//! The server's configuration, decided once before anything starts. [`sources`] collects the raw texts and
//! where they came from; this file turns them into checked values and reports all errors at once. `main`
//! calls it. Reads no clock, starts nothing and creates no folders; what it needs to know about the machine
//! comes in as [`Surroundings`].

mod cluster;
mod legacy;
mod options;
mod places;
mod ports;
mod sources;
mod store;
mod tls;
mod values;
mod web;

pub use cluster::{ClusterConfig, JoinAddr, Secret, DEFAULT_CLUSTER, DEFAULT_PEER_PORT};
pub use options::{command, example, CHECK_DATABASE, OPTIONS};
pub use places::{find, Finding, PID_FILE};
pub use sources::Source;
pub use store::StoreConfig;
pub use tls::Tls;
pub use web::Web;

use crate::logging::LogFormat;
use crate::retention;
use clap::ArgMatches;
use hubbub_hub::quota::Allowance;
use hubbub_hub::Retention;
use hubbub_shared::limits::{Limits, MAX_DURATION};
use hubbub_shared::names::Pattern;
use log::LevelFilter;
use places::Places;
use sources::{Raw, RawValue};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use values::{bytes, count, duration, one_of, seconds, show_bytes, show_duration, Parsed};

/// The default of `--peer-timeout`. A guess: a hundred round trips between machines, and still a wait that people accept.
pub const DEFAULT_PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// File descriptors reserved from clients: for listeners, the log, files and the runtime. Protocol.
pub const SPARE_DESCRIPTORS: u64 = 64;
/// The most clients ever expected. Stands in if the system has no limit. A guess.
const MOST_CLIENTS: usize = 1 << 20;

/// The highest allowed limit for Fibonacci indexes. A guess: the result has two million digits, which take a
/// worker several seconds and fill a quarter of a client's queue.
const MOST_FIBONACCI: u64 = 10_000_000;

const LEVELS: &[(&str, LevelFilter)] = &[
    ("off", LevelFilter::Off),
    ("error", LevelFilter::Error),
    ("warn", LevelFilter::Warn),
    ("info", LevelFilter::Info),
    ("debug", LevelFilter::Debug),
    ("trace", LevelFilter::Trace),
];
const FORMATS: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];

/// A value that remembers whether it was configured. A configured value is binding; a default may change if
/// other servers are already running.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice<T> {
    /// The value.
    pub value: T,
    /// Whether it is the default.
    pub is_default: bool,
}

/// The server's configuration. [`options`] describes each option.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where clients connect.
    pub listen: Choice<SocketAddr>,
    /// Where other servers connect, over TCP and UDP.
    pub peer_listen: Choice<SocketAddr>,
    /// Listeners for clients of older systems.
    pub legacy: legacy::Listeners,
    /// Whether any client on this machine may shut the server down over the persistent protocol.
    pub allow_shutdown: bool,
    /// Whether the server stops when standard input ends.
    pub until_stdin_ends: bool,
    /// The server's name, which follows the rules for client names.
    pub name: Choice<String>,
    /// The cluster, and how to find its servers.
    pub cluster: ClusterConfig,
    /// Executor threads.
    pub threads: usize,
    /// Threads for heavy requests.
    pub workers: usize,
    /// The folder for this server's data.
    pub data_dir: Choice<PathBuf>,
    /// The pid file, if it is not in the data folder.
    pub pid_file: Option<PathBuf>,
    /// The ready file, if there is to be one.
    pub ready_file: Option<PathBuf>,
    /// Whether to accept connections from other machines without authentication.
    pub insecure: bool,
    /// How clients may connect over TLS, if they may.
    pub tls: Option<Tls>,
    /// How HTTP clients reach the hub.
    pub web: Web,
    /// Ports that speak one protocol alone, with its name.
    pub ports: Vec<(&'static str, SocketAddr)>,
    /// Where durable state is stored.
    pub store: StoreConfig,
    /// The directory of the cluster's SQLite file. `None` with `--data-dir`, which then decides.
    pub database_dir: Option<PathBuf>,
    /// How long the messages of some channels are kept on disk. Of the rules that cover a channel, the first one counts.
    pub keep: Vec<(Pattern, Retention)>,
    /// The limits.
    pub limits: Limits,
    /// What each user may do.
    pub allowance: Allowance,
    /// The log level.
    pub log_level: LevelFilter,
    /// The log format.
    pub log_format: LogFormat,
    /// The longest time that a drain may take.
    pub drain_deadline: Duration,
    /// How long a command waits for the answers of other servers.
    pub peer_timeout: Duration,
    /// The options that were set by a flag, the environment or the file.
    pub explicit: Vec<&'static str>,
}

/// The environment that the configuration depends on.
#[derive(Debug, Clone)]
pub struct Surroundings {
    /// All environment variables.
    pub environment: Vec<(OsString, OsString)>,
    /// The machine's host name.
    pub host_name: String,
    /// The system's directory for temporary files.
    pub temp_dir: PathBuf,
    /// The user's runtime directory, if there is one. The system deletes it at the end of the session.
    pub runtime_dir: Option<PathBuf>,
    /// The user id.
    pub user: u32,
    /// Whether people read standard output: on a terminal or in the journal of systemd.
    pub for_people: bool,
    /// The limit on open files; `None` if there is none.
    pub descriptors: Option<u64>,
    /// How many threads can run in parallel.
    pub cores: usize,
    /// The memory of the machine or of the container, in bytes.
    pub memory: usize,
}

/// The value of one option.
#[derive(Debug, Clone)]
pub struct Setting {
    /// The option.
    pub name: &'static str,
    /// The value, in a form that the option accepts.
    pub value: String,
    /// Where it came from.
    pub source: Source,
}

/// A configuration and how it came about.
#[derive(Debug)]
pub struct Loaded {
    /// What is in force.
    pub config: Config,
    /// The same values, one row per option.
    pub settings: Vec<Setting>,
    /// Problems that do not prevent a start.
    pub warnings: Vec<String>,
    /// The default data folder, if it is in the temporary directory, where another user may have created it
    /// first.
    pub temporary_dir: Option<PathBuf>,
}

/// All errors in a configuration, one per line, each with its source.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Wrong(pub Vec<String>);

/// Reads and checks the configuration.
pub fn load(matches: &ArgMatches, around: &Surroundings) -> Result<Loaded, Wrong> {
    let raw = sources::gather(matches, &around.environment).map_err(Wrong)?;
    let mut stage = Stage::new(raw);
    let config = stage.check(around);
    if !stage.errors.is_empty() {
        return Err(Wrong(stage.errors));
    }
    let Stage { raw, mut settings, temporary_dir, .. } = stage;
    settings.sort_by_key(|setting| OPTIONS.iter().position(|option| option.name == setting.name));
    Ok(Loaded { config, settings, warnings: raw.warnings, temporary_dir })
}

/// The state of the second stage while it goes through the options.
struct Stage {
    raw: Raw,
    settings: Vec<Setting>,
    errors: Vec<String>,
    temporary_dir: Option<PathBuf>,
}

impl Stage {
    fn new(raw: Raw) -> Stage {
        Stage { raw, settings: Vec::new(), errors: Vec::new(), temporary_dir: None }
    }

    /// Checks one option and returns its value or default. Notes an error and continues with the default, so
    /// that the other options are checked too.
    fn take<T>(
        &mut self,
        name: &'static str,
        default: T,
        parse: impl Fn(&str) -> Parsed<T>,
        show: impl Fn(&T) -> String,
    ) -> T {
        let (value, source) = match self.raw.values.get(name) {
            None => (default, Source::Default),
            Some(raw) => match parse(&raw.text) {
                Ok(value) => (value, raw.source.clone()),
                Err(why) => {
                    self.errors.push(format!("{}: {why}", raw.place(name)));
                    (default, Source::Default)
                }
            },
        };
        self.settings.push(Setting { name, value: show(&value), source });
        value
    }

    /// Like [`Stage::take`], but remembers whether the value was configured.
    fn choose<T>(
        &mut self,
        name: &'static str,
        default: T,
        parse: impl Fn(&str) -> Parsed<T>,
        show: impl Fn(&T) -> String,
    ) -> Choice<T> {
        let value = self.take(name, default, parse, show);
        Choice { value, is_default: !self.is_given(name) }
    }

    fn is_given(&self, name: &str) -> bool {
        self.raw.values.contains_key(name)
    }

    /// An option that is an optional path.
    fn take_path(&mut self, name: &'static str) -> Option<PathBuf> {
        let show = |path: &Option<PathBuf>| path.as_deref().map_or_else(|| "none".into(), show_path);
        self.take(name, None, |text| values::path(text).map(Some), show)
    }

    fn refuse(&mut self, name: &'static str, why: String) {
        let place = self.raw.values.get(name).map(|raw: &RawValue| raw.place(name));
        self.errors.push(format!("{}: {why}", place.unwrap_or_else(|| format!("--{name}"))));
    }

    fn check(&mut self, around: &Surroundings) -> Config {
        let own = SocketAddr::from(([127, 0, 0, 1], 7411));
        let listen = self.choose("listen", own, values::listen(own.port()), SocketAddr::to_string);
        let insecure = self.take("insecure", false, values::yes_no, bool::to_string);
        let tls = self.tls();
        let ports = self.ports(insecure || tls.is_some());
        let web = self.web();
        let legacy = self.legacy(insecure);
        let allow_shutdown = self.take("allow-shutdown", false, values::yes_no, bool::to_string);
        let until_stdin_ends = self.take("until-stdin-ends", false, values::yes_no, bool::to_string);
        let threads = self.take("threads", 1, count(1..=256), usize::to_string);
        // Leaves one core to the sockets.
        let spare_cores = around.cores.saturating_sub(1).clamp(1, 256);
        let workers = self.take("workers", spare_cores, count(1..=256), usize::to_string);
        let Places { name, data_dir, pid_file } = self.places(around);
        let run_dir = self.run_dir(around);
        let (cluster, peer_listen) = self.cluster(run_dir);
        let ready_file = self.take_path("ready-file");
        let log_level =
            self.take("log-level", LevelFilter::Info, one_of(LEVELS), |level| word(LEVELS, level));
        let format = if around.for_people { LogFormat::Text } else { LogFormat::Json };
        let log_format = self.take("log-format", format, one_of(FORMATS), |format| word(FORMATS, format));
        let store = self.store(&cluster, &peer_listen);
        let database_dir = places::database_dir(&data_dir, &cluster.name, around);
        let keep = self.take("keep", Vec::new(), retention::rules, |rules| retention::show_rules(rules));
        let limits = self.limits(around);
        let any = |text: &str| count(0..=1_000_000_000)(text).map(|n| n as u64);
        let allowance = Allowance {
            connections: self.take("user-connections", 0, any, u64::to_string) as u32,
            messages: self.take("user-messages", 0, any, u64::to_string),
            bytes: self.take("user-bytes", 0, bytes(0..=1 << 40), show_bytes) as u64,
        };
        let drain = duration(Duration::ZERO..=Duration::from_secs(3600));
        let drain_deadline = self.take("drain-deadline", Duration::from_secs(5), drain, show_duration);
        let timeout = duration(Duration::from_millis(100)..=Duration::from_secs(20));
        let peer_timeout = self.take("peer-timeout", DEFAULT_PEER_TIMEOUT, timeout, show_duration);

        if beyond(listen.value) && !insecure && tls.is_none() {
            self.refuse(
                "listen",
                format!(
                    "{} can be reached from other machines, so clients must encrypt and log in. Start it with \
                     `hubbubd --listen {0} --tls self-signed,required`, and add yourself with `hubbub account add NAME \
                     --admin`. Or add --insecure if you trust the whole network",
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
            name,
            cluster,
            threads,
            workers,
            data_dir,
            pid_file,
            ready_file,
            insecure,
            tls,
            web,
            ports,
            store,
            database_dir,
            keep,
            limits,
            allowance,
            log_level,
            log_format,
            drain_deadline,
            peer_timeout,
            explicit: self.raw.values.keys().copied().collect(),
        }
    }

    /// The limits are wide: they catch mistakes (a missing unit, an extra digit), not preferences.
    fn limits(&mut self, around: &Surroundings) -> Limits {
        const KIB: usize = 1 << 10;
        const MIB: usize = 1 << 20;
        const GIB: usize = 1 << 30;
        let own = Limits::default();
        let room = clients_for(around.descriptors);
        let max_memory = self.take("max-memory", around.memory / 4, bytes(32 * MIB..=1024 * GIB), show_bytes);
        let max_clients = self.take("max-clients", room, count(1..=MOST_CLIENTS), usize::to_string);
        // 128, so that `operator` and its token still fit. A frame's first byte is at most 8, so its length
        // stays below 144 MiB.
        let max_line = self.take("max-line", own.max_line, bytes(128..=64 * MIB), show_bytes);
        let max_frame = self.take("max-frame", own.max_frame, bytes(128..=128 * MIB), show_bytes);
        // An operator who has changed the limit of the other protocols expects it of MQTT too.
        let default_packet = if max_frame == own.max_frame { own.max_packet } else { max_frame };
        let max_packet = self.take("max-packet", default_packet, bytes(128..=128 * MIB), show_bytes);
        let max_queue = self.take("max-queue", own.max_queue, bytes(KIB..=4 * GIB), show_bytes);
        let show_s = |s: &u64| show_duration(&Duration::from_secs(*s));
        let stall_timeout_s = self.take("stall-timeout", own.stall_timeout_s, seconds(1..=3600), show_s);
        let idle_timeout_s = self.take("idle-timeout", own.idle_timeout_s, seconds(1..=86_400), show_s);
        let persistent_timeout_s =
            self.take("persistent-timeout", own.persistent_timeout_s, seconds(1..=86_400), show_s);
        let max_subscriptions =
            self.take("max-subscriptions", own.max_subscriptions, count(1..=10_000_000), usize::to_string);
        let max_channels =
            self.take("max-channels", own.max_channels, count(1..=100_000_000), usize::to_string);
        let max_job_bytes =
            self.take("max-job-bytes", own.max_job_bytes, bytes(1..=65_536 * GIB), show_bytes);
        let history_messages =
            self.take("history-messages", own.history_messages, count(0..=10_000_000), usize::to_string);
        let history_bytes = self.take("history-bytes", own.history_bytes, bytes(0..=64 * GIB), show_bytes);
        let history_age_s =
            self.take("history-age", own.history_age_s as u64, seconds(1..=MAX_DURATION.as_secs()), show_s)
                as usize;
        let history_disk_bytes =
            self.take("history-disk-bytes", own.history_disk_bytes, bytes(0..=65_536 * GIB), show_bytes);
        // The history must leave room for large messages on a small machine.
        let default_total = own.history_total_bytes.min(max_memory / 8);
        let history_total_bytes =
            self.take("history-total-bytes", default_total, bytes(0..=1024 * GIB), show_bytes);
        let max_factor_bits =
            self.take("max-factor-bits", own.max_factor_bits as usize, count(1..=64), usize::to_string)
                as u32;
        let most = MOST_FIBONACCI as usize;
        let max_fibonacci =
            self.take("max-fibonacci", own.max_fibonacci as usize, count(0..=most), usize::to_string) as u64;

        if max_clients > room {
            self.raw.warnings.push(format!(
                "max-clients is {max_clients}, but the limit on open files leaves room for {room}: \
                 raise it (`ulimit -Hn`, or LimitNOFILE= in systemd)"
            ));
        }
        if max_queue < max_frame.max(max_line) {
            self.raw.warnings.push(format!(
                "max-queue ({}) is less than the longest message that max-frame ({}) and max-line ({}) \
                 allow: messages above half of max-queue are refused",
                show_bytes(&max_queue),
                show_bytes(&max_frame),
                show_bytes(&max_line)
            ));
        }
        Limits {
            max_line,
            max_frame,
            max_packet,
            max_queue,
            stall_timeout_s,
            max_subscriptions,
            max_memory,
            max_clients,
            max_channels,
            max_job_bytes,
            history_messages,
            history_bytes,
            history_age_s,
            history_total_bytes,
            history_disk_bytes,
            max_factor_bits,
            max_fibonacci,
            idle_timeout_s,
            persistent_timeout_s,
        }
    }
}

/// How many clients fit into a limit on file descriptors.
fn clients_for(descriptors: Option<u64>) -> usize {
    let room = descriptors.map_or(MOST_CLIENTS as u64, |all| all.saturating_sub(SPARE_DESCRIPTORS));
    usize::try_from(room).unwrap_or(MOST_CLIENTS).clamp(1, MOST_CLIENTS)
}

/// Whether other machines can reach the address.
fn beyond(addr: SocketAddr) -> bool {
    !addr.ip().to_canonical().is_loopback()
}

fn show_path(path: &Path) -> String {
    path.display().to_string()
}

fn word<T: PartialEq>(words: &[(&'static str, T)], value: &T) -> String {
    words.iter().find(|(_, known)| known == value).map(|(word, _)| (*word).to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
