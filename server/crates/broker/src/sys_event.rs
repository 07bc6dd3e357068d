//! System events, which the hub publishes on the `$sys.*` channels.

use serde::Serialize;
use std::net::IpAddr;
use uuid::Uuid;

/// A system event. Its fields form the JSON payload and are documented in
/// `docs/reference/protocol.md`.
///
/// In server events, `origin` is a unique ID that the server generates each time it starts.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum SysEvent<'a> {
    ClientOpened {
        client_id: Uuid,
        name: &'a str,
        ip: IpAddr,
        port: u16,
        server: &'a str,
    },
    /// A client changed its name.
    ClientNamed {
        client_id: Uuid,
        old: &'a str,
        name: &'a str,
    },
    ClientClosed {
        client_id: Uuid,
        name: &'a str,
        ip: IpAddr,
        port: u16,
        server: &'a str,
        duration_s: f64,
        reason: &'a str,
        messages_in: Option<u64>,
        messages_out: Option<u64>,
    },
    ServerJoined {
        name: &'a str,
        origin: &'a str,
    },
    /// A server left the cluster deliberately.
    ServerLeft {
        name: &'a str,
        origin: &'a str,
    },
    /// Another server became unreachable.
    ServerDown {
        name: &'a str,
        origin: &'a str,
    },
    /// A server's database failed or, if `problem` is `None`, recovered.
    ServerDisk {
        name: &'a str,
        origin: &'a str,
        problem: Option<&'a str>,
    },
}

impl SysEvent<'_> {
    /// Returns the channel that the event is published on.
    pub fn channel(&self) -> &'static str {
        match self {
            SysEvent::ClientOpened { .. } => "$sys.client.opened",
            SysEvent::ClientNamed { .. } => "$sys.client.named",
            SysEvent::ClientClosed { .. } => "$sys.client.closed",
            SysEvent::ServerJoined { .. } => "$sys.server.joined",
            SysEvent::ServerLeft { .. } => "$sys.server.left",
            SysEvent::ServerDown { .. } => "$sys.server.down",
            SysEvent::ServerDisk { .. } => "$sys.server.disk",
        }
    }
}
