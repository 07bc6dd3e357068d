//! The identity ([`Member`]) and load report ([`Load`]) that each server gossips.

use hubbub_shared::RunId;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The maximum length of a version string. Enough for `10.20.30-nightly.20260501+abcdef`.
pub(crate) const MAX_VERSION_BYTES: usize = 32;

/// The identity of a server process. A restarted server is a new member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The run ID, generated each time a server starts. It is a UUIDv7, so later processes have
    /// greater IDs.
    pub id: RunId,
    /// How many times this process has rejoined after being declared dead.
    pub generation: u16,
    /// The server name, unique within the cluster ignoring case.
    pub name: String,
    pub pid: u32,
    /// The address that clients connect to.
    pub client_addr: SocketAddr,
    /// The address for other servers: UDP for gossip, and TCP for all other traffic.
    pub peer_addr: SocketAddr,
    /// The software version, such as `0.1.0`.
    pub version: String,
}

impl Member {
    /// Returns this member's origin: the server name followed by the last six hex digits of the run
    /// ID. Each message carries the origin of the process that accepted it.
    ///
    /// The trailing digits are used because the leading digits of a UUIDv7 are a timestamp, which
    /// is the same for servers that start together.
    pub fn origin(&self) -> String {
        origin(&self.name, self.id)
    }
}

/// Formats an origin as described in [`Member::origin`].
pub fn origin(name: &str, id: RunId) -> String {
    format!("{name}-{:06x}", id.as_u128() & 0xff_ffff)
}

/// A server's load report, gossiped every few seconds.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Load {
    /// The sequence number of the report. A higher one supersedes a lower one.
    pub seq: u32,
    /// The number of connected clients.
    pub clients: u32,
    /// The server's connection limit.
    pub max_clients: u32,
    /// The number of channels.
    pub channels: u32,
    /// The bytes queued in client outboxes.
    pub queued: u64,
    /// Recent CPU usage of the process, in thousandths of one core.
    pub cpu: u16,
    pub uptime_s: u32,
    /// Whether the server is shutting down and accepts no new clients.
    pub draining: bool,
}
