//! Port binding and address selection.
//!
//! The peer port is the port for other servers. It uses the same number for UDP, which carries
//! gossip, and for TCP, which carries all other traffic. If a default port is in use, the next free
//! one is chosen.

use crate::config::{ClusterConfig, JoinAddr};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

/// The listen backlog, large enough for a whole cluster to reconnect simultaneously.
const BACKLOG: i32 = 128;
/// The number of ports to try, starting at the default.
const MAX_PORT_ATTEMPTS: u16 = 64;
/// The increment between attempts. Default client ports are odd and default peer ports are even.
const PORT_STEP: u16 = 2;
/// The number of ephemeral TCP ports to try in search of one that is also free for UDP.
const MAX_EPHEMERAL_ATTEMPTS: usize = 64;

/// The bound sockets of the peer port, both non-blocking.
#[derive(Debug)]
pub struct PeerPort {
    /// The listener for connections from other servers.
    pub tcp: TcpListener,
    /// The gossip socket.
    pub udp: UdpSocket,
    /// The local address of both sockets. The IP address may be unspecified; see [`routable_addr`].
    pub addr: SocketAddr,
}

impl PeerPort {
    /// Binds both sockets. Port 0 picks a number that is free for both.
    pub fn bind(addr: SocketAddr) -> io::Result<PeerPort> {
        let mut tries = if addr.port() == 0 {
            MAX_EPHEMERAL_ATTEMPTS
        } else {
            1
        };
        loop {
            let tcp = bind(addr, Type::STREAM, Protocol::TCP)?;
            tcp.listen(BACKLOG)?;
            let tcp = TcpListener::from(tcp);
            let bound = tcp.local_addr()?;
            tries -= 1;
            match bind(bound, Type::DGRAM, Protocol::UDP) {
                Ok(udp) => {
                    return Ok(PeerPort {
                        tcp,
                        udp: udp.into(),
                        addr: bound,
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries > 0 => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn bind(addr: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), kind, Some(protocol))?;
    // `SO_REUSEADDR` lets a restarted server bind without waiting for its old TCP connections to
    // time out. It is not set for UDP, where it would let two servers share a port.
    if protocol == Protocol::TCP {
        socket.set_reuse_address(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}

/// Binds the configured address. If its port is a default and is in use, falls back to the next
/// free port. Also returns the ports that were skipped.
pub fn bind_with_fallback<T>(
    mut addr: SocketAddr,
    is_default: bool,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<(T, Vec<u16>)> {
    let mut in_use = Vec::new();
    loop {
        match bind(addr) {
            Ok(bound) => return Ok((bound, in_use)),
            Err(error) if error.kind() != io::ErrorKind::AddrInUse || !is_default => {
                return Err(error);
            }
            Err(error) => {
                in_use.push(addr.port());
                match addr.port().checked_add(PORT_STEP) {
                    Some(next) if in_use.len() < MAX_PORT_ATTEMPTS.into() => addr.set_port(next),
                    _ => return Err(error),
                }
            }
        }
    }
}

/// A stand-in for an arbitrary remote host in route lookups. The address is reserved for
/// documentation (RFC 5737), and no packets are sent to it.
pub const ROUTE_PROBE_ADDR: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns the address that this cluster's servers and clients should use to reach a socket bound
/// to `bound`, preferring the interface that leads to a `--join` address.
pub fn advertised_addr(config: &ClusterConfig, bound: SocketAddr) -> SocketAddr {
    let destination = config.join.iter().find_map(JoinAddr::socket_addr);
    routable_addr(bound, Some(destination.unwrap_or(ROUTE_PROBE_ADDR)))
}

/// Returns the address that other hosts should use to reach a socket bound to `bound`.
///
/// An unspecified IP address is replaced by the source address of the route to `destination`, or by
/// loopback if there is no route.
pub fn routable_addr(bound: SocketAddr, destination: Option<SocketAddr>) -> SocketAddr {
    if !bound.ip().is_unspecified() {
        return bound;
    }
    let local = destination.and_then(|destination| source_ip_for(bound.ip(), destination).ok());
    match local.filter(|ip| !ip.is_unspecified()) {
        Some(ip) => SocketAddr::new(ip, bound.port()),
        None => on_loopback(bound),
    }
}

/// Replaces an unspecified IP address with loopback, for connecting from the same host.
pub fn on_loopback(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

/// Returns the local IP address that the OS would use to reach `destination`. Connecting a UDP
/// socket selects that address without sending a packet.
fn source_ip_for(unspecified: IpAddr, destination: SocketAddr) -> io::Result<IpAddr> {
    // A socket bound to `[::]` also accepts IPv4, so an IPv4 destination is always probed over
    // IPv4.
    let unspecified = match destination {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => unspecified,
    };
    let socket = UdpSocket::bind(SocketAddr::new(unspecified, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn tcp_and_udp_share_port_number() {
        let port = PeerPort::bind(addr("127.0.0.1:0")).unwrap();
        assert_ne!(port.addr.port(), 0);
        assert_eq!(port.tcp.local_addr().unwrap(), port.addr);
        assert_eq!(port.udp.local_addr().unwrap(), port.addr);
        // Both sockets are non-blocking.
        assert_eq!(
            port.tcp.accept().unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );
        assert_eq!(
            port.udp.recv(&mut [0]).unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );
    }

    #[test]
    fn bind_fails_if_either_protocol_is_in_use() {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let error = PeerPort::bind(udp.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let first = PeerPort::bind(addr("127.0.0.1:0")).unwrap();
        assert_eq!(
            PeerPort::bind(first.addr).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }

    #[test]
    fn only_default_port_falls_back() {
        let fake_bind = |in_use: &'static [u16]| {
            move |addr: SocketAddr| {
                if in_use.contains(&addr.port()) {
                    Err(io::ErrorKind::AddrInUse.into())
                } else {
                    Ok(addr.port())
                }
            }
        };
        assert_eq!(
            bind_with_fallback(addr("127.0.0.1:7411"), true, fake_bind(&[])).unwrap(),
            (7411, vec![])
        );
        assert_eq!(
            bind_with_fallback(addr("127.0.0.1:7411"), true, fake_bind(&[7411, 7413])).unwrap(),
            (7415, vec![7411, 7413])
        );
        let explicit =
            bind_with_fallback(addr("127.0.0.1:7411"), false, fake_bind(&[7411])).unwrap_err();
        assert_eq!(explicit.kind(), io::ErrorKind::AddrInUse);

        let tries = std::cell::Cell::new(0);
        let always_in_use = |_| -> io::Result<()> {
            tries.set(tries.get() + 1);
            Err(io::ErrorKind::AddrInUse.into())
        };
        assert!(bind_with_fallback(addr("127.0.0.1:7411"), true, always_in_use).is_err());
        assert_eq!(tries.get(), MAX_PORT_ATTEMPTS);
        let unavailable = |_| -> io::Result<()> { Err(io::ErrorKind::AddrNotAvailable.into()) };
        assert_eq!(
            bind_with_fallback(addr("127.0.0.1:7411"), true, unavailable)
                .unwrap_err()
                .kind(),
            io::ErrorKind::AddrNotAvailable,
            "only AddrInUse triggers a fallback"
        );
    }

    #[test]
    fn routable_addr_replaces_unspecified_address() {
        assert_eq!(
            routable_addr(addr("192.0.2.1:7"), Some(addr("127.0.0.1:1"))),
            addr("192.0.2.1:7")
        );
        assert_eq!(routable_addr(addr("0.0.0.0:7"), None), addr("127.0.0.1:7"));
        assert_eq!(routable_addr(addr("[::]:7"), None), addr("[::1]:7"));
        assert_eq!(
            routable_addr(addr("0.0.0.0:7"), Some(addr("127.0.0.9:1"))),
            addr("127.0.0.1:7")
        );
        assert_eq!(
            routable_addr(addr("[::]:7"), Some(addr("127.0.0.9:1"))),
            addr("127.0.0.1:7")
        );
    }

    #[test]
    fn on_loopback_replaces_only_unspecified_addresses() {
        let loopback = |text: &str| on_loopback(addr(text)).to_string();
        assert_eq!(loopback("0.0.0.0:7"), "127.0.0.1:7");
        assert_eq!(loopback("[::]:7"), "[::1]:7");
        assert_eq!(loopback("192.0.2.1:7"), "192.0.2.1:7");
    }
}
