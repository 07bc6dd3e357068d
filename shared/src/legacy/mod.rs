//! Legacy protocols, and the default ports of their dedicated listeners.
//!
//! See `docs/reference/legacy-protocols.md` for the wire formats.

pub mod fleet;
pub mod persistent;
pub mod points;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A legacy protocol with a dedicated listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LegacyProtocol {
    /// The name used in configuration and on the command line.
    pub name: &'static str,
    /// The default port, which is hard-coded in legacy clients.
    pub port: u16,
}

/// The blob protocol: one JSON request and response per connection.
pub const BLOB: LegacyProtocol = LegacyProtocol {
    name: "blob",
    port: 9500,
};
/// The fleet protocol: coordinates test clients that write files and report statistics.
pub const FLEET: LegacyProtocol = LegacyProtocol {
    name: "fleet",
    port: 1234,
};
/// The points protocol: returns two random points.
pub const POINTS: LegacyProtocol = LegacyProtocol {
    name: "points",
    port: 5000,
};

/// All legacy protocols with a dedicated listener.
pub static LEGACY_PROTOCOLS: [LegacyProtocol; 3] = [BLOB, FLEET, POINTS];

impl LegacyProtocol {
    /// Returns the default listen address.
    pub const fn addr(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_ports_match_legacy_clients() {
        let addrs =
            LEGACY_PROTOCOLS.map(|protocol| format!("{}={}", protocol.name, protocol.addr()));
        assert_eq!(
            addrs,
            [
                "blob=127.0.0.1:9500",
                "fleet=127.0.0.1:1234",
                "points=127.0.0.1:5000"
            ]
        );
    }
}
