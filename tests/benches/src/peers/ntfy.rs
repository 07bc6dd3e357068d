//! How the benchmark starts ntfy. It receives the same requests as the hub.

use super::http::{NTFY_SSE, NTFY_WEBSOCKET};
use super::{Feature, Launch, Peer, Role};
use std::io;
use std::process::Command;

/// ntfy with its default message cache, which is in memory.
pub(super) const PEER: Peer = Peer {
    key: "ntfy",
    title: "ntfy, in memory",
    role: Role::Competitor,
    program: "ntfy",
    install: "see https://docs.ntfy.sh/install/",
    version: &["--version"],
    configure: |command, launch| configure(command, launch, ""),
    features: &[Feature::Http],
    min_version: [2, 0],
    protocol: &NTFY_SSE,
};

/// ntfy with its message cache on disk. Like the hub, it commits and flushes before it replies.
pub(super) const SQLITE_PEER: Peer = Peer {
    key: "ntfy-sqlite",
    title: "ntfy, SQLite cache",
    configure: |command, launch| configure_file(command, launch, ""),
    ..PEER
};

/// ntfy with a write-ahead log. It commits before it replies, but does not flush.
pub(super) const WAL_PEER: Peer = Peer {
    key: "ntfy-wal",
    title: "ntfy, deferred sync",
    role: Role::WeakerDurability,
    configure: |command, launch| configure_file(command, launch, TUNING),
    ..PEER
};

/// ntfy with batches. It writes in the background, as the hub does with unacknowledged messages.
pub(super) const BATCHED_PEER: Peer = Peer {
    key: "ntfy-batched",
    title: "ntfy, batches, deferred sync",
    configure: |command, launch| configure_file(command, launch, &format!("{BATCHING}{TUNING}")),
    ..WAL_PEER
};

pub(super) const WEBSOCKET_PEER: Peer = Peer {
    key: "ntfy-ws",
    title: "ntfy, WebSocket",
    protocol: &NTFY_WEBSOCKET,
    ..SQLITE_PEER
};

/// The settings that <https://docs.ntfy.sh/config/#tuning-for-scale> recommends for the cache.
const BATCHING: &str = "cache-batch-size: 25\ncache-batch-timeout: 1s\n";
/// The pragmas that it recommends with them.
const TUNING: &str = "\
cache-startup-queries: |
  pragma journal_mode = WAL;
  pragma synchronous = normal;
  pragma temp_store = memory;
  pragma busy_timeout = 15000;
";

/// Lifts the limits per visitor, because all clients are on one machine.
const LIMITS: &str = "\
visitor-request-limit-exempt-hosts: 127.0.0.0/8
visitor-subscription-limit: 1000000
";

fn configure_file(command: &mut Command, launch: &Launch<'_>, tuning: &str) -> io::Result<()> {
    let file = launch.dir.join("cache.db");
    configure(command, launch, &format!("cache-file: {file:?}\n{tuning}"))
}

fn configure(command: &mut Command, launch: &Launch<'_>, cache: &str) -> io::Result<()> {
    let config = launch.dir.join("server.yml");
    let port = launch.port;
    std::fs::write(
        &config,
        format!("listen-http: 127.0.0.1:{port}\nlog-level: warn\n{LIMITS}{cache}"),
    )?;
    command.args(["serve", "--config"]).arg(config);
    Ok(())
}
