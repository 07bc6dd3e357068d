//! Reserves loopback ports for the lifetime of the test process.
//!
//! Binding port 0 is safe only while the socket stays open. Afterwards the kernel may assign the
//! port to another test, so a restart fails or a reconnecting client reaches the wrong server.
//! Reserved ports lie below the ephemeral range and are handed out once.

use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Ports below Linux's default `ip_local_port_range`.
///
/// All have five digits, which the terminal snapshot tests rely on. The low 14 bits are unique, so
/// partition tests can derive subnet addresses from them.
const PORTS: Range<u16> = 16_384..32_768;
/// The number of ports that a process claims at a time. Each block costs one file descriptor.
const BLOCK_SIZE: u16 = 64;

/// Returns an unbound address, valid for TCP and UDP, that is exclusive to the caller until this
/// process exits.
///
/// # Panics
///
/// Panics if all ports are reserved.
pub fn reserve() -> SocketAddr {
    static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());
    ALLOCATOR
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .reserve()
}

struct Allocator {
    /// One listener per claimed block. Binding a block's first port keeps other processes from
    /// claiming the block.
    locks: Vec<TcpListener>,
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Allocator {
            locks: Vec::new(),
            unused: 0..0,
        }
    }

    fn reserve(&mut self) -> SocketAddr {
        loop {
            match self.unused.find(|port| is_free(*port)) {
                Some(port) => return loopback(port),
                None => self.claim_block(),
            }
        }
    }

    fn claim_block(&mut self) {
        let blocks = PORTS.step_by(BLOCK_SIZE.into());
        let count = blocks.len();
        // Start at a block that depends on the process ID. Processes left over from an aborted test
        // run may still connect to that run's ports.
        let mut blocks = blocks
            .cycle()
            .skip(std::process::id() as usize % count)
            .take(count);
        let (first, lock) = blocks
            .find_map(|first| Some((first, TcpListener::bind(loopback(first)).ok()?)))
            .expect("all test ports are reserved");

        self.locks.push(lock);
        self.unused = first + 1..first + BLOCK_SIZE;
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns `true` if `port` is unused for both TCP and UDP.
///
/// If another thread forks during the check, the child keeps the probe socket open until it calls
/// `exec`. The caller may bind the port in the meantime. To avoid a conflict, the probe does not
/// listen, and UDP ports are looked up in `/proc` instead of being bound.
fn is_free(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("failed to open a socket");
    probe
        .set_reuse_address(true)
        .expect("failed to set SO_REUSEADDR");

    let lists_port = |table| {
        std::fs::read_to_string(table).is_ok_and(|text| text.contains(&format!(":{port:04X} ")))
    };
    probe.bind(&loopback(port).into()).is_ok()
        && !lists_port("/proc/net/udp")
        && !lists_port("/proc/net/udp6")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::net::UdpSocket;

    #[test]
    fn independent_allocators_never_share_ports() {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let ports: HashSet<_> = (0..300).map(|n| allocators[n % 2].reserve()).collect();
        assert_eq!(ports.len(), 300);
    }

    #[test]
    fn bound_ports_are_not_free() {
        let tcp = reserve();
        let udp = reserve();
        let _sockets = (
            TcpListener::bind(tcp).expect("reserved port is in use"),
            UdpSocket::bind(udp).expect("reserved port is in use"),
        );
        assert!(!is_free(tcp.port()) && !is_free(udp.port()));
    }
}
