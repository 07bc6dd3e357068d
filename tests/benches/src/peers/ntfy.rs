//! How the benchmark starts ntfy. It receives the same requests as the hub.

use super::http::{NTFY_SSE, NTFY_WEBSOCKET};
use super::{Feature, Launch, Peer, Role};
use std::io;
use std::process::Command;

/// ntfy with its default message cache, which is in memory.
pub(super) const PEER: Peer = Peer {
    key: "ntfy",
    title: "ntfy",
    role: Role::Competitor,
    program: "ntfy",
    install: "see https://docs.ntfy.sh/install/",
    version: &["--version"],
    configure: |command, launch| configure(command, launch, ""),
    features: &[Feature::Http],
    min_version: [2, 0],
    protocol: &NTFY_SSE,
};

/// ntfy with its message cache on disk. Like the hub, it writes in the background.
pub(super) const SQLITE_PEER: Peer = Peer {
    key: "ntfy-sqlite",
    title: "ntfy, SQLite cache",
    configure: |command, launch| {
        let file = launch.dir.join("cache.db");
        configure(command, launch, &format!("cache-file: {file:?}\n{TUNING}"))
    },
    ..PEER
};

pub(super) const WEBSOCKET_PEER: Peer = Peer {
    key: "ntfy-ws",
    title: "ntfy, WebSocket",
    protocol: &NTFY_WEBSOCKET,
    ..PEER
};

/// The settings that <https://docs.ntfy.sh/config/#tuning-for-scale> recommends for the cache.
const TUNING: &str = "\
cache-batch-size: 25
cache-batch-timeout: 1s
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
