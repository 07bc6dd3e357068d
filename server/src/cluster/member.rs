//! What servers know about each other: identity ([`Member`]), which never changes during a run, and load
//! ([`Load`]), which changes all the time. Plain data, used all over the cluster.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use uuid::Uuid;

/// One run of a server. A restart is a new run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The run id (uuid v7: later runs have greater ids).
    pub id: Uuid,
    /// How often this run rejoined after the others had declared it dead.
    pub generation: u16,
    /// The server's name, unique in its cluster. Case is ignored.
    pub name: String,
    /// Its process id.
    pub pid: u32,
    /// Where clients reach it.
    pub client_addr: SocketAddr,
    /// Where other servers reach it: gossip over UDP, links over TCP.
    pub peer_addr: SocketAddr,
    /// Its version, such as `0.1.0`.
    pub version: String,
}

impl Member {
    /// Identifies the run in messages: the name and the last six hex digits of the uuid. (The first digits of
    /// a v7 uuid are a timestamp, so servers that start together share them.)
    pub fn origin(&self) -> String {
        origin(&self.name, self.id)
    }
}

/// See [`Member::origin`].
pub fn origin(name: &str, id: Uuid) -> String {
    let digits = id.simple().to_string();
    format!("{name}-{}", &digits[digits.len() - 6..])
}

/// A server's load report. Gossiped every few seconds; the one with the highest `at` counts.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Load {
    /// The number of the report within the run.
    pub seq: u32,
    /// Connected clients.
    pub clients: u32,
    /// The most clients that it accepts.
    pub max_clients: u32,
    /// Existing channels.
    pub channels: u32,
    /// Bytes queued for its clients.
    pub queued: u64,
    /// Recent CPU use of the process, in per mille of one core.
    pub cpu: u16,
    /// Seconds since it started.
    pub uptime_s: u32,
    /// Whether it is about to stop and accepts no more clients.
    pub draining: bool,
}
