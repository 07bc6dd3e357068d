//! The option table and the command line generated from it.
//!
//! Each row declares an option: its flag, environment variable, configuration file key, default,
//! type, valid values and help text. [`Resolver`](super::Resolver) returns its value.

use super::parsers::*;
use super::values::*;
use clap::{Arg, ArgAction, Command};
use hubbub_acme::DEFAULT_DIRECTORY;
use hubbub_app::WatchdogUrl;
use hubbub_cluster::config::{JoinAddr, Secret};
use hubbub_net::logging::LogFormat;
use hubbub_notify::OutboundProxy;
use hubbub_shared::encoding::text::wrap_words;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::MAX_DURATION;
use hubbub_shared::{DEFAULT_CLIENT_ADDR, Retention};
use ipnet::IpNet;
use log::LevelFilter;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The default cluster name.
pub const DEFAULT_CLUSTER: &str = "hubbub";

/// The definition of one option.
pub struct OptionSpec {
    /// The flag without its leading dashes, and the key in the configuration file.
    pub name: &'static str,
    /// The placeholder for the value in `--help`.
    pub placeholder: &'static str,
    /// The help text, without a final period.
    pub about: &'static str,
    /// The default, as shown in `--help`.
    pub default: &'static str,
    /// Whether the option selects which server to act on. Such options also apply to `status`,
    /// `shutdown` and `backup`.
    pub is_selector: bool,
    /// Whether the flag may be repeated, and the configuration file may give an array. The values
    /// are joined with commas, as in the environment variable.
    pub is_repeatable: bool,
    /// The heading under which the option is listed. The options of a heading are consecutive.
    pub heading: &'static str,
}

impl OptionSpec {
    /// Returns the name of the option's environment variable.
    pub fn env_var(&self) -> String {
        env_var(self.name)
    }
}

/// The key with which the [`Resolver`](super::Resolver) looks up an option's value of type `T`.
pub(super) struct Key<T> {
    pub name: &'static str,
    /// The default as in `--help`: a value, `none`, or a description of how it is computed.
    pub default: &'static str,
    pub syntax: fn() -> Syntax<T>,
}

// Not derived, because that would require `T: Copy`.
impl<T> Copy for Key<T> {}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}

/// Returns the name of the environment variable for the option `name`.
pub(super) fn env_var(name: &str) -> String {
    format!("HUBBUB_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// The option that names the configuration file. It cannot be set in the file itself.
pub(super) const CONFIG: &str = "config";

/// The heading of the only options that `-h` shows.
const COMMON: &str = "Common options";
/// The heading of the options that tests and other programs need. Only the reference lists them.
const INTERNAL: &str = "Internal options";

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

const LOG_LEVELS: &[(&str, LevelFilter)] = &[
    ("off", LevelFilter::Off),
    ("error", LevelFilter::Error),
    ("warn", LevelFilter::Warn),
    ("info", LevelFilter::Info),
    ("debug", LevelFilter::Debug),
    ("trace", LevelFilter::Trace),
];
const LOG_FORMATS: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];

/// Defines [`OPTIONS`], and a [`Key`] for each option, from lines of the form `# heading;`, each
/// followed by rows of the form `name placeholder [default] (tags) KEY: Type = syntax, help;`. The
/// tags are `selector` and `many` (repeatable).
///
/// The compiler reports the key of an option that nothing reads as unused.
macro_rules! options {
    (@has $tag:ident) => { false };
    (@has selector selector $($rest:ident)*) => { true };
    (@has many many $($rest:ident)*) => { true };
    (@has $tag:ident $other:ident $($rest:ident)*) => { options!(@has $tag $($rest)*) };
    ($(
        # $heading:expr;
        $(
            $name:literal $value:literal [$default:expr] $(($($tag:ident)+))?
            $key:ident: $type:ty = $syntax:expr, $about:literal;
        )*
    )*) => {
        $($(pub(super) const $key: Key<$type> = Key {
            name: $name,
            default: $default,
            syntax: || $syntax,
        };)*)*

        /// All options, in the order of `--help`.
        pub const OPTIONS: &[OptionSpec] = &[$($(OptionSpec {
            name: $name,
            placeholder: $value,
            about: $about,
            default: $default,
            is_selector: options!(@has selector $($($tag)+)?),
            is_repeatable: options!(@has many $($($tag)+)?),
            heading: $heading,
        },)*)*];
    };
}

// The bounds are wide, and only meant to catch mistakes such as a missing unit or an extra digit.
options! {
    # COMMON;
    "domain" "NAME" ["none"] (many) DOMAIN: Vec<String> = list(parse_domain),
        "Serve HTTPS at this public DNS name, with a certificate from Let's Encrypt. The server \
         listens on ports 443 and 80, requires TLS from other machines, and sets --base-url. This \
         accepts the terms of the certificate authority. Further names, such as a former one, keep \
         working";
    "listen" "ADDR" [DEFAULT_CLIENT_ADDR] LISTEN: SocketAddr = scalar(listen(7411)),
        "IP address and port to listen on for clients; port 0 picks a free port. If the default \
         port is in use, the server tries 7413, 7415 and so on. With --domain, any port but 7411 \
         replaces port 443";
    "base-url" "URL" ["none"] BASE_URL: String = scalar(parse_origin),
        "Public URL behind a reverse proxy, such as https://hub.example.org";
    "data-dir" "PATH" ["$XDG_DATA_HOME/hubbub, or ~/.local/share/hubbub"] (selector)
        DATA_DIR: PathBuf = path(),
        "Directory for this server's data, such as the operator token. Each server needs its own \
         directory. If --name is set or another server is running, the default is a subdirectory \
         named after the server";
    "store" "URL" ["hubbub.db"] STORE: String = text(),
        "Database: hubbub.db (SQLite), a postgres:// URL, or memory. The servers on one machine \
         share hubbub.db, several machines need PostgreSQL, and memory is lost on restart. The URL \
         has the form postgres://hubbub@db.example.org/hubbub. Flags are visible to all \
         local users, so put a URL with a password in the configuration file or the environment";
    "log-level" "LEVEL" ["info"] LOG_LEVEL: LevelFilter = one_of(LOG_LEVELS),
        "Log level: off, error, warn, info, debug or trace";

    # "Access";
    "allow-plaintext" "BOOL" ["false"] ALLOW_PLAINTEXT: bool = scalar(boolean),
        "Let clients on other machines connect without TLS, even with --domain or --tls required. \
         They must still log in. For networks on which nobody eavesdrops";
    "insecure" "BOOL" ["false"] INSECURE: bool = scalar(boolean),
        "Let clients on other machines read and publish everything without a login, until an \
         account exists. For trusted networks only";
    "default-channels" "CHANNEL" ["general"] (many)
        DEFAULT_CHANNELS: Vec<String> = whole_list(hubbub_app::parse_channels),
        "Channels that an invited person starts with, unless the invitation names others";
    "allow-origin" "URL" ["none"] (many)
        ALLOW_ORIGIN: Vec<String> = list(parse_allowed_origin),
        "Origins whose web pages may use the hub without logging in, such as \
         https://status.example.org; * allows all";
    "trusted-proxy" "NETWORK" ["127.0.0.1/32,::1/128"] (many)
        TRUSTED_PROXY: Vec<IpNet> = list(parse_network),
        "Reverse proxies whose X-Forwarded-For header is trusted, and which need no TLS: an IP \
         address, a network such as 10.0.0.0/24, or none";
    "proxy-protocol" "NETWORK" ["none"] (many)
        PROXY_PROTOCOL: Vec<IpNet> = list(parse_network),
        "TCP proxies that start each connection with a PROXY protocol header, version 1 or 2: an \
         IP address, or a network such as 10.0.0.0/24. Their connections are rejected without it";

    # "Single sign-on";
    "oidc-issuer" "URL" ["none"] OIDC_ISSUER: String = scalar(parse_issuer),
        "OpenID Connect provider for single sign-on, such as https://login.example.org. Register \
         BASE_URL/v1/sso/callback there as the redirect URI";
    "oidc-client-id" "TEXT" ["none"] OIDC_CLIENT_ID: String = scalar(non_empty),
        "The hub's client ID at the provider";
    "oidc-client-secret" "TEXT" ["none"] OIDC_CLIENT_SECRET: String = secret(non_empty),
        "The hub's client secret. Set it in the configuration file, because flags are visible to \
         all local users";
    "oidc-admin-group" "GROUP" ["none"] OIDC_ADMIN_GROUP: String = scalar(non_empty),
        "Group at the provider whose people are admins";
    "oidc-member-group" "GROUP" ["none"] OIDC_MEMBER_GROUP: String = scalar(non_empty),
        "Group that others need in order to log in, or * for everybody. Without it, only admins can";
    "oidc-groups-claim" "CLAIM" ["groups"] OIDC_GROUPS_CLAIM: String = scalar(non_empty),
        "Claim that lists a person's groups, or a path such as realm_access.roles";
    "oidc-scopes" "SCOPES" ["none"] (many) OIDC_SCOPES: String = scalar(non_empty),
        "Scopes to ask for besides openid. Without it, those of profile, email and groups that the \
         provider lists";

    # "TLS";
    "tls" "SETTINGS" ["none"] (many) TLS: Vec<&str> = list(parse_tls_keyword),
        "Comma-separated TLS settings: 'self-signed' generates a certificate in the data \
         directory; 'required' rejects unencrypted clients from other machines; 'nats-first' \
         expects NATS clients to begin with the TLS handshake";
    "tls-cert" "FILE" ["none"] TLS_CERT: PathBuf = path(),
        "TLS certificate chain in PEM format. Reloaded when the file changes";
    "tls-key" "FILE" ["none"] TLS_KEY: PathBuf = path(),
        "TLS private key in PEM format, if it is not in the certificate file";
    "tls-client-ca" "FILE" ["none"] TLS_CLIENT_CA: PathBuf = path(),
        "CA certificates for authenticating clients by certificate, in PEM format";
    "acme-directory" "URL" [DEFAULT_DIRECTORY]
        ACME_DIRECTORY: String = scalar(parse_directory),
        "ACME directory of the certificate authority for --domain";

    # "More listeners";
    "http" "ADDR" ["none"] (many) HTTP: Vec<SocketAddr> = list(listen(80)),
        "Additional HTTP listener, such as 0.0.0.0:80. The client port also accepts HTTP. With \
         --domain, it replaces port 80, and only redirects and answers ACME challenges";
    "mqtt" "ADDR" ["none"] (many) MQTT: Vec<SocketAddr> = list(listen(1883)),
        "Additional MQTT listener, such as 127.0.0.1:1883. The client port also accepts MQTT";
    "nats" "ADDR" ["none"] (many) NATS: Vec<SocketAddr> = list(listen(4222)),
        "NATS listener, such as 127.0.0.1:4222";
    "smtp" "ADDR" ["none"] (many) SMTP: Vec<SocketAddr> = whole_list(parse_smtp),
        "Listener for inbound mail, such as 127.0.0.1:2525. It offers STARTTLS if TLS is enabled";

    # "Retention";
    "keep" "CHANNEL=TIME" ["none"] (many) KEEP: Vec<(Pattern, Retention)> = retention_rules(),
        "Durable channels and their retention, such as alerts.>=30d or audit=forever/1GiB";
    "history-age" "TIME" ["30days"] HISTORY_AGE: u64 = seconds(1..=MAX_DURATION.as_secs()),
        "Maximum age of messages in the history of non-durable channels";
    "history-messages" "N" ["10000"] HISTORY_MESSAGES: usize = count(0..=10_000_000),
        "Maximum number of messages in the history of each non-durable channel; 0 disables history";
    "history-bytes" "BYTES" ["4MiB"] HISTORY_BYTES: u64 = bytes(0..=64 * GIB),
        "Maximum size of the history of each non-durable channel; 0 disables history";
    "history-disk-bytes" "BYTES" ["1GiB"] HISTORY_DISK_BYTES: u64 = bytes(0..=64 * TIB),
        "Total disk space for channels, except those that an admin or --keep has made durable. \
         Above the limit, the oldest messages of the largest channels are deleted";
    "files" "BYTES" ["1GiB"] FILES: u64 = bytes(0..=1024 * TIB),
        "Total size of attachments in the database. The oldest are evicted, those of \
         machines first; 0 disables attachments";
    "max-job-bytes" "BYTES" ["1GiB"] MAX_JOB_BYTES: u64 = bytes(1..=64 * TIB),
        "Maximum size of an account's queued jobs, divided equally among its consumer groups. \
         Above the limit, the oldest jobs become dead letters. Admins are exempt";

    # "Running as a service";
    "watchdog" "URL" ["none"] WATCHDOG: Option<WatchdogUrl> = optional(parse_watchdog),
        "Ping URL of an outside monitor, such as Healthchecks or another hub. It gets a request \
         every minute while this hub can page. Set it in the configuration file, because flags \
         are visible to all local users";
    "outbound-proxy" "URL" ["$HTTPS_PROXY, or none"]
        OUTBOUND_PROXY: Option<OutboundProxy> = optional(parse_proxy),
        "HTTP proxy for notifications, certificates and single sign-on, such as \
         http://proxy.example.org:3128, or none. Mail relays, private addresses and the hosts in \
         $NO_PROXY are reached directly";
    "drill" "BOOL" ["false"] DRILL: bool = scalar(boolean),
        "Try out a copy of a backup: send nothing, order no certificate and join no other server. \
         Pages wait for a start without this option";
    "log-format" "FORMAT" ["text for a terminal or the systemd journal, otherwise json"]
        LOG_FORMAT: LogFormat = one_of(LOG_FORMATS),
        "Format of the log on standard output: text or json";
    "pid-file" "PATH" ["hubbubd.pid in the data directory"] (selector) PID_FILE: PathBuf = path(),
        "File to write the process ID to. It is locked while the server runs";
    "ready-file" "PATH" ["none"] READY_FILE: PathBuf = path(),
        "File to create when the server is ready. It contains the server's addresses as JSON";
    "run-dir" "PATH"
        ["$XDG_RUNTIME_DIR/hubbub, or hubbub-run-UID in the temporary directory"] (selector)
        RUN_DIR: PathBuf = path(),
        "Runtime directory through which a user's servers on this machine discover each other";

    # "Cluster";
    "name" "NAME" ["the host name"] (selector) NAME: String = scalar(name),
        "Server name: 1 to 32 characters from A-Z a-z 0-9 _ - . [ ] { } ^ |. If the default name \
         is in use, a number is appended";
    "cluster" "NAME" [DEFAULT_CLUSTER] (selector) CLUSTER: String = scalar(name),
        "Name of the cluster to join. Servers of other clusters are ignored";
    "peer-listen" "ADDR" ["127.0.0.1:7412"]
        PEER_LISTEN: SocketAddr = scalar(listen(DEFAULT_PEER_PORT)),
        "Address to listen on for other servers, over TCP and UDP. If the default port is in use, \
         the server tries 7414, 7416 and so on. With --lan or a remote --join, the default is to \
         listen on all interfaces";
    // The default is about a hundred times a typical round trip between machines.
    "peer-timeout" "DURATION" ["1s"]
        PEER_TIMEOUT: Duration = duration(Duration::from_millis(100)..=Duration::from_secs(20)),
        "How long a command waits for responses from other servers; a new subscription waits a \
         quarter of this time. Increase it if a round trip between servers can exceed 250 ms";
    "join" "ADDR" ["none"] (many) JOIN: Vec<JoinAddr> = whole_list(parse_join_addrs),
        "Address of a cluster member on another machine, as HOST or HOST:PORT. Repeat the option \
         or separate addresses with commas. Only needed with --store memory";
    "lan" "BOOL" ["false"] LAN: bool = scalar(boolean),
        "Discover cluster members on the local network by multicast";
    "cluster-secret-file" "PATH" ["none"] CLUSTER_SECRET_FILE: PathBuf = path(),
        "File of cluster secrets for --store memory, one per line and readable only by its owner. \
         The first secret encrypts traffic between servers; all are accepted for decryption";

    # "Limits";
    "max-memory" "BYTES" ["a quarter of the system's memory"]
        MAX_MEMORY: usize = memory_bytes(32 * MIB..=TIB),
        "Memory limit. Near the limit, the server evicts unused channels and cached history, and \
         denies more memory to the clients that use the most";
    "max-clients" "N" ["the open file limit minus 64"]
        MAX_CLIENTS: usize = count(1..=super::MAX_CLIENTS),
        "Maximum number of connected clients. Further clients receive an error and are \
         disconnected";
    // Frames must stay below 144 MiB, because protocol detection requires the first byte of a
    // frame's length prefix to be at most 8.
    "max-frame" "BYTES" ["1MiB"] MAX_FRAME: usize = memory_bytes(128..=128 * MIB),
        "Maximum size of a JSON line or frame. Clients that exceed it are disconnected. Any value \
         but the default also replaces the limit of 4 MiB for MQTT packets";
    "max-queue" "BYTES" ["8MiB"] MAX_QUEUE: usize = memory_bytes(KIB..=4 * GIB),
        "Maximum output queued for one client before it is disconnected as a slow consumer. The \
         limit shrinks when memory is low";
    "user-connections" "N" ["0"] USER_CONNECTIONS: u32 = count(0..=1_000_000_000),
        "Maximum number of connections per user (an account or an anonymous IP address); 0 means a \
         fair share of --max-clients";
    "user-messages" "N" ["0"] USER_MESSAGES: u64 = count(0..=1_000_000_000),
        "Maximum messages per second per user, with bursts of five seconds' worth; 0 means \
         unlimited";
    "user-bytes" "BYTES" ["0"] USER_BYTES: u64 = bytes(0..=TIB),
        "Maximum bytes per second per user, including headers and attachments, with bursts of five \
         seconds' worth; 0 means unlimited";
    "threads" "N" ["1"] THREADS: usize = count(1..=256),
        "Number of threads that serve clients. One is fastest for most workloads; more only help \
         if cores are idle";
    "workers" "N" ["the number of cores minus one, at least 1"] WORKERS: usize = count(1..=256),
        "Number of additional low-priority threads for CPU-intensive requests. Using more threads \
         than cores has no benefit";

    # "Legacy protocols";
    "legacy" "NAME[=ADDR]" ["none"] (many)
        LEGACY: Listeners = Syntax::new(parse_listeners, format_listeners),
        "Listen for a legacy protocol (blob, fleet, points or all), at its default address or at \
         ADDR. Repeat the option or separate protocols with commas";
    "allow-shutdown" "BOOL" ["false"] ALLOW_SHUTDOWN: bool = scalar(boolean),
        "Allow any local client to shut down the server through the persistent protocol";
    "persistent-timeout" "DURATION" ["60s"] PERSISTENT_TIMEOUT: u64 = seconds(1..=86_400),
        "Idle timeout for clients of the persistent protocol. Must be longer than their ping \
         interval";
    "max-factor-bits" "N" ["64"] MAX_FACTOR_BITS: u32 = count(1..=64),
        "Maximum size, in bits, of a number that the factor service accepts";
    // At the upper bound, the result has two million digits, and fills a quarter of an outbox.
    "max-fibonacci" "N" ["1000000"] MAX_FIBONACCI: u64 = count(0..=10_000_000),
        "Maximum index that the fibonacci service accepts. Large indexes produce long replies, and \
         ten million occupies a worker for several seconds";

    # INTERNAL;
    "cluster-secret" "TEXT" ["none"] CLUSTER_SECRET: Secret = secret(Secret::parse),
        "Cluster secret. Prefer --cluster-secret-file, because flags are visible to all local \
         users";
    "until-stdin-ends" "BOOL" ["false"] UNTIL_STDIN_ENDS: bool = scalar(boolean),
        "Stop when standard input is closed, so that a server started by another program does not \
         outlive it";
    // The minimum is enough for an `operator` command and its token.
    "max-line" "BYTES" ["64KiB"] MAX_LINE: usize = memory_bytes(128..=64 * MIB),
        "Maximum length of a text line. Clients that exceed it are disconnected. A higher limit \
         lets each client use more memory";
    "max-subscriptions" "N" ["10000"] MAX_SUBSCRIPTIONS: usize = count(1..=10_000_000),
        "Maximum number of subscriptions per client";
    "max-channels" "N" ["1048576"] MAX_CHANNELS: usize = count(1..=100_000_000),
        "Maximum number of channels. At the limit, unused channels are evicted, longest idle first";
    "history-total-bytes" "BYTES" ["256MiB, at most an eighth of --max-memory"]
        HISTORY_TOTAL_BYTES: usize = memory_bytes(0..=TIB),
        "Total memory for the history cache. Above the limit, busy channels lose \
         unacknowledged messages that have not been saved yet";
    "stall-timeout" "DURATION" ["10s"] STALL_TIMEOUT: u64 = seconds(1..=3600),
        "How long a client may leave queued output unread before it is disconnected as a slow \
         consumer";
    "idle-timeout" "DURATION" ["60s"] IDLE_TIMEOUT: u64 = seconds(1..=86_400),
        "How long the server waits before it disconnects a client that has sent no command or has \
         no permissions";
    "drain-deadline" "DURATION" ["5s"]
        DRAIN_DEADLINE: Duration = duration(Duration::ZERO..=Duration::from_secs(3600)),
        "How long a stopping server waits for clients to receive their queued output";
}

const ABOUT: &str = "The Hubbub publish/subscribe server. Without a command, runs the server until \
    it is stopped";

const AFTER_LONG_HELP: &str = "\
Every option can be set in three ways, in order of precedence:
  a flag                    --max-queue 16MiB
  an environment variable   HUBBUB_MAX_QUEUE=16MiB (ignored if empty)
  a key in a TOML file      max-queue = \"16MiB\" (select the file with --config or HUBBUB_CONFIG)
Examples of BYTES: 65536, 64KiB (65,536), 64kB (64,000). Examples of DURATION: 10s, 500ms, 1h 30m.

Examples:
  hubbubd                                        listen on 127.0.0.1:7411
  hubbubd --domain hub.example.org               serve the public, with an automatic certificate
  hubbubd --listen 127.0.0.1:0 --ready-file up   pick a free port and write it to the file `up`
  hubbubd --name beta                            start another server on this machine
  hubbubd --config /etc/hubbub.toml check        print every setting and its source
  hubbubd status --json                          print the status of the running server
  hubbubd backup copy.db                         back up the database while the server runs
  hubbubd shutdown                               stop the server and wait for it to exit

Exit codes: 0 stopped on request, 1 failed, 2 invalid usage or configuration.";

/// Builds the clap definition of the `hubbubd` command line.
pub fn command() -> Command {
    Command::new("hubbubd")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_long_help(AFTER_LONG_HELP)
        .after_help(
            "See `hubbubd --help` for all options, environment variables, the configuration file \
             and examples.",
        )
        .args(option_args(|_| true))
        .subcommand(
            Command::new("check")
                .about("Validate the configuration and print every setting and its source")
                .after_help(
                    "Exit codes: 0 valid, 2 invalid. With --database: 0 intact, 1 corrupt, 2 \
                     unreadable.",
                )
                .arg(flag("json", "Print JSON"))
                .arg(flag(
                    "database",
                    "Check the database instead; works while the server runs",
                ))
                .args(option_args(|_| true)),
        )
        .subcommand(
            Command::new("backup")
                .about("Back up the database to a new file; works while the server runs")
                .after_help(
                    "To restore a backup, run `hubbubd shutdown --all`, copy the backup to \
                     hubbub.db in the data directory, and delete hubbub.db-wal and \
                     hubbub.db-shm.\n\nExample: hubbubd backup /backup/hubbub-$(date \
                     +%F).db\n\nExit codes: 0 success, 2 failure.",
                )
                .arg(
                    Arg::new("file")
                        .value_name("FILE")
                        .required(true)
                        .value_parser(clap::value_parser!(PathBuf))
                        .help("Destination file, which must not exist, or - for standard output"),
                )
                .args(option_args(|option| option.is_selector)),
        )
        .subcommand(
            Command::new("migrate")
                .about("Copy the data of stopped servers to or from PostgreSQL")
                .after_help(
                    "Stop all servers first with `hubbubd shutdown --all`. Select the hub with \
                     --config, --cluster or --data-dir. The PostgreSQL password can be set in \
                     PGPASSWORD. Source databases are preserved, and an interrupted migration can \
                     be run again.\n\nExample: hubbubd migrate --to \
                     postgres://hubbub@db.example.org/hubbub\n\nExit codes: 0 success, 2 failure.",
                )
                .arg(
                    Arg::new("directory")
                        .value_name("DIRECTORY")
                        .num_args(0..)
                        .conflicts_with("to")
                        .value_parser(clap::value_parser!(PathBuf))
                        .help(
                            "With --from, the data directories of the other servers [default: this \
                             user's default directories]",
                        ),
                )
                .arg(
                    Arg::new("to")
                        .long("to")
                        .value_name("URL")
                        .required_unless_present("from")
                        .help("Copy hubbub.db to this empty PostgreSQL database"),
                )
                .arg(
                    Arg::new("from")
                        .long("from")
                        .value_name("URL")
                        .conflicts_with("to")
                        .help("Create a new hubbub.db from this PostgreSQL database"),
                )
                .args(option_args(|option| {
                    ["name", "cluster", "data-dir"].contains(&option.name)
                })),
        )
        .subcommand(
            Command::new("rotate-secret")
                .about("Replace the cluster secret in the database; works while the servers run")
                .args(option_args(|option| {
                    ["cluster", "data-dir", "run-dir", "store"].contains(&option.name)
                })),
        )
        .subcommand(
            Command::new("status")
                .about("Show the status of the running servers")
                .after_help(
                    "Exit codes: 0 running, 1 not running, 2 invalid usage, 3 running but not \
                     responding.",
                )
                .arg(flag("json", "Print JSON"))
                .args(option_args(|option| option.is_selector)),
        )
        .subcommand(
            Command::new("shutdown")
                .about("Stop a running server and wait for it to exit")
                .after_help(
                    "By default, stops the server in the default data directory, or else the only \
                     running server. Select another with --name.\n\nExit codes: 0 stopped, 1 not \
                     running, 2 invalid usage, 4 still running.",
                )
                .arg(flag(
                    "all",
                    "Stop all of the cluster's servers on this machine",
                ))
                .arg(
                    Arg::new("timeout")
                        .long("timeout")
                        .value_name("DURATION")
                        .value_parser(unbounded_duration)
                        .default_value("15s")
                        .help("How long to wait for each server to exit"),
                )
                .args(option_args(|option| option.is_selector)),
        )
        .subcommand(
            Command::new("config")
                .about("Print an example configuration file with all options commented out")
                .after_help(
                    "Example: hubbubd config > hubbubd.toml; hubbubd --config hubbubd.toml",
                ),
        )
        .subcommand(
            Command::new("man")
                .about("Print the man page of hubbubd or of a command")
                .after_help("Example: hubbubd man | man -l -")
                .arg(
                    Arg::new("command")
                        .value_name("COMMAND")
                        .help("Command whose man page to print"),
                ),
        )
        .subcommand(
            Command::new("completions")
                .about("Print a shell completion script")
                .after_help(
                    "Example: hubbubd completions fish > ~/.config/fish/completions/hubbubd.fish",
                )
                .arg(
                    Arg::new("shell")
                        .value_name("SHELL")
                        .required(true)
                        .value_parser(clap::value_parser!(clap_complete::Shell))
                        .help("Shell to generate the script for"),
                ),
        )
}

/// Returns the clap arguments for `--config` and for each option for which `include` returns
/// `true`.
fn option_args(include: impl Fn(&OptionSpec) -> bool) -> Vec<Arg> {
    let file = Arg::new(CONFIG)
        .long(CONFIG)
        .value_name("PATH")
        .help("TOML configuration file")
        .help_heading(COMMON)
        .long_help(format!(
            "TOML configuration file, which can set any of these options\n[env: {}]",
            env_var(CONFIG)
        ));
    let takes_all = OPTIONS.iter().all(&include);
    let options = OPTIONS
        .iter()
        .filter(|option| include(option))
        .map(|option| {
            let first_sentence = option.about.split(". ").next().unwrap_or_default();
            let arg = Arg::new(option.name)
                .long(option.name)
                .value_name(option.placeholder)
                .help_heading(option.heading)
                .hide(option.heading == INTERNAL)
                .hide_short_help(takes_all && option.heading != COMMON)
                .help(format!("{first_sentence} [default: {}]", option.default))
                .long_help(format!(
                    "{}\n[default: {}] [env: {}]",
                    option.about,
                    option.default,
                    option.env_var()
                ));

            if option.placeholder == "BOOL" {
                arg.num_args(0..=1)
                    .require_equals(true)
                    .default_missing_value("true")
            } else if option.is_repeatable {
                arg.allow_hyphen_values(true).action(ArgAction::Append)
            } else {
                // Accept values such as `-1`, so that they are reported as invalid values rather
                // than unknown flags.
                arg.allow_hyphen_values(true)
            }
        });
    std::iter::once(file).chain(options).collect()
}

/// Returns a configuration file that lists the options with their defaults, commented out.
pub fn example() -> String {
    let mut file = String::from("# hubbubd configuration. Uncomment an option to set it.\n");
    let mut heading = "";
    for option in OPTIONS.iter().filter(|option| option.heading != INTERNAL) {
        if heading != option.heading {
            heading = option.heading;
            file += &format!("\n# --- {heading} ---\n");
        }

        let about = wrap_words(option.about, 98).join("\n# ");
        // Show the placeholder instead of a value if there is no default, or if the default is
        // described in words.
        let is_literal = option.default != "none" && !option.default.contains(' ');
        let value = if is_literal {
            option.default
        } else {
            option.placeholder
        };
        let is_unquoted = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
        let value = if is_unquoted {
            value.to_owned()
        } else {
            format!("{value:?}")
        };
        file += &format!("\n# {about}.\n#{} = {value}\n", option.name);
    }
    file
}

fn flag(name: &'static str, about: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .action(ArgAction::SetTrue)
        .help(about)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_options() -> impl Iterator<Item = &'static OptionSpec> {
        OPTIONS.iter().filter(|option| option.heading != INTERNAL)
    }

    #[test]
    fn command_line_is_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn example_lists_every_option_as_valid_toml() {
        let file = example();
        for option in listed_options() {
            let prefix = format!("\n#{} = ", option.name);
            let start = file.find(&prefix).expect(option.name) + prefix.len();
            let line = file[start..].lines().next().unwrap_or_default();
            assert!(
                format!("x = {line}").parse::<toml::Table>().is_ok(),
                "{line}"
            );
        }
        assert!(
            file.parse::<toml::Table>()
                .is_ok_and(|table| table.is_empty())
        );
    }

    #[test]
    fn help_lists_every_flag_variable_and_default() {
        let help = command().render_long_help().to_string();
        for option in listed_options() {
            for part in [
                format!("--{}", option.name),
                option.env_var(),
                option.default.to_owned(),
            ] {
                assert!(help.contains(&part), "{part} is missing in:\n{help}");
            }
        }
    }

    #[test]
    fn short_help_has_the_common_options_and_no_help_has_the_internal_ones() {
        let short = command().render_help().to_string();
        let long = command().render_long_help().to_string();
        for option in OPTIONS {
            let flag = format!("  --{} <", option.name);
            let variable = format!("{}]", option.env_var());
            assert_eq!(short.contains(&flag), option.heading == COMMON, "{flag}");
            assert_eq!(
                long.contains(&variable),
                option.heading != INTERNAL,
                "{flag}"
            );
        }
    }
}
