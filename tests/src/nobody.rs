//! An address on which nobody listens. The port stays reserved: a free one could be used by another test at any
//! time.

use rustix::net::{bind, getsockname, ipproto, socket, AddressFamily, SocketType};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

/// Holds a port without listening, so that connections to it are refused.
pub struct ClosedPort {
    _socket: OwnedFd,
    addr: SocketAddr,
}

impl ClosedPort {
    /// Reserves a free port.
    pub fn reserve() -> ClosedPort {
        let fd = socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::TCP)).expect("a socket");
        bind(&fd, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a free port");
        let addr = getsockname(&fd).ok().and_then(|addr| SocketAddr::try_from(addr).ok());
        ClosedPort { _socket: fd, addr: addr.expect("a bound socket has an address") }
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}
