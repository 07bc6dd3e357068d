//! An address that refuses connections.

use rustix::net::{AddressFamily, SocketType, bind, getsockname, ipproto, socket};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

/// A port that is bound but not listening. Connections are refused, and no other test can bind it.
pub struct ClosedPort {
    _socket: OwnedFd,
    addr: SocketAddr,
}

impl ClosedPort {
    /// Reserves a free port.
    pub fn reserve() -> ClosedPort {
        let fd = socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::TCP))
            .expect("failed to open a socket");
        bind(&fd, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("failed to bind a port");
        let addr = getsockname(&fd)
            .ok()
            .and_then(|addr| SocketAddr::try_from(addr).ok());
        ClosedPort {
            _socket: fd,
            addr: addr.expect("failed to get the local address"),
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}
