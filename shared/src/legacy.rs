//! The older systems whose clients have a listener of their own: their names and default ports. The server listens
//! there, and `hubbub legacy` connects there. `docs/reference/legacy-protocols.md` describes the protocols.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// An older system with a port of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LegacyProtocol {
    /// Its name.
    pub name: &'static str,
    /// Its default port. Protocol: old clients have it built in.
    pub port: u16,
}

/// Answers one JSON request per connection.
pub const BLOB: LegacyProtocol = LegacyProtocol { name: "blob", port: 9500 };
/// Test clients that write files and report on themselves.
pub const FLEET: LegacyProtocol = LegacyProtocol { name: "fleet", port: 1234 };
/// Sends two random points.
pub const POINTS: LegacyProtocol = LegacyProtocol { name: "points", port: 5000 };

/// All of them.
pub static LEGACY_PROTOCOLS: [LegacyProtocol; 3] = [BLOB, FLEET, POINTS];

impl LegacyProtocol {
    /// The default address of its listener.
    pub const fn addr(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_ports_match_legacy_clients() {
        let addrs = LEGACY_PROTOCOLS.map(|protocol| format!("{}={}", protocol.name, protocol.addr()));
        assert_eq!(addrs, ["blob=127.0.0.1:9500", "fleet=127.0.0.1:1234", "points=127.0.0.1:5000"]);
    }
}
