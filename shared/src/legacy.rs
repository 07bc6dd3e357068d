//! The older systems whose clients have a listener of their own: their names and default ports. The server listens
//! there, and `hubbub legacy` connects there. `docs/reference/legacy-protocols.md` describes the protocols.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// An older system with a port of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct System {
    /// Its name.
    pub name: &'static str,
    /// Its default port. Protocol: old clients have it built in.
    pub port: u16,
}

/// Answers one JSON request per connection.
pub const BLOB: System = System { name: "blob", port: 9500 };
/// Test clients that write files and report on themselves.
pub const FLEET: System = System { name: "fleet", port: 1234 };
/// Sends two random points.
pub const POINTS: System = System { name: "points", port: 5000 };

/// All of them.
pub static SYSTEMS: [System; 3] = [BLOB, FLEET, POINTS];

impl System {
    /// The default address of its listener.
    pub const fn addr(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_are_those_built_into_old_clients() {
        let known = SYSTEMS.map(|system| format!("{}={}", system.name, system.addr()));
        assert_eq!(known, ["blob=127.0.0.1:9500", "fleet=127.0.0.1:1234", "points=127.0.0.1:5000"]);
    }
}
