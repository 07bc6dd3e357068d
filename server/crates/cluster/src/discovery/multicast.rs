//! Multicast discovery on the local network: the beacon format, send schedule and socket.
//!
//! A beacon is a datagram that announces a server's address. Receiving one does not admit the
//! sender to the cluster; it only supplies an address to contact.

use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

/// The multicast group, in the IPv4 local scope (RFC 2365 §6.1).
pub(crate) const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 74, 11), 7410);
/// Keeps routers from forwarding beacons.
const TTL: u32 = 1;
/// The number of beacons sent at [`FAST_INTERVAL`] after startup, so that a lost one delays
/// discovery only briefly.
const FAST_BEACONS: u32 = 5;
const FAST_INTERVAL: Duration = Duration::from_secs(1);
/// The steady-state interval between beacons.
const SLOW_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the delay before the next beacon, given how many have been sent.
pub(crate) fn beacon_delay(sent: u32) -> Duration {
    match sent {
        0 => Duration::ZERO,
        1..FAST_BEACONS => FAST_INTERVAL,
        _ => SLOW_INTERVAL,
    }
}

/// Opens the non-blocking beacon socket on the interface with the address `interface`.
///
/// If that address is unspecified, the OS chooses the interface. Servers on one host share the
/// port, and each receives all beacons, including its own.
pub(crate) fn open(interface: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, GROUP.port()).into())?;
    socket.join_multicast_v4(GROUP.ip(), &interface)?;
    socket.set_multicast_if_v4(&interface)?;
    socket.set_multicast_ttl_v4(TTL)?;
    socket.set_multicast_loop_v4(true)?;
    Ok(socket.into())
}

/// Returns the address of the interface to multicast on. This is the IP address of `peer_addr` if
/// it is IPv4, and the unspecified address otherwise.
pub(crate) fn interface_of(peer_addr: SocketAddr) -> Ipv4Addr {
    match peer_addr {
        SocketAddr::V4(addr) => *addr.ip(),
        SocketAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }
}

/// The wire format of a beacon.
pub(crate) mod beacon {
    use hubbub_shared::RunId;
    use hubbub_shared::names::ClientName;
    use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
    use std::net::{IpAddr, SocketAddr};

    /// The prefix of every beacon. Its last byte is the format version.
    const MAGIC: &[u8; 7] = b"hubbub\x01";
    const V4: u8 = 4;
    const V6: u8 = 6;
    /// The maximum size of a beacon: magic, run ID, address family, address, port and cluster name.
    pub(crate) const MAX_BEACON: usize = MAGIC.len() + 16 + 1 + 16 + 2 + MAX_NAME_BYTES;

    /// A server's announcement of its peer address.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Beacon {
        /// The cluster name.
        pub cluster: String,
        /// The sender's run ID.
        pub id: RunId,
        /// The bound address of the sender's peer port. The IP address may be unspecified.
        pub peer_addr: SocketAddr,
    }

    impl Beacon {
        /// Returns the address to contact the sender at, substituting the datagram's `source` for
        /// an unspecified IP address.
        pub(crate) fn seed_addr(&self, source: IpAddr) -> SocketAddr {
            if self.peer_addr.ip().is_unspecified() {
                SocketAddr::new(source.to_canonical(), self.peer_addr.port())
            } else {
                self.peer_addr
            }
        }
    }

    /// Encodes the plaintext of a beacon. `cluster` must be a valid name.
    pub(crate) fn encode(cluster: &str, id: RunId, peer_addr: SocketAddr) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(MAX_BEACON);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(id.as_bytes());
        match peer_addr.ip() {
            IpAddr::V4(ip) => {
                bytes.push(V4);
                bytes.extend_from_slice(&ip.octets());
            }
            IpAddr::V6(ip) => {
                bytes.push(V6);
                bytes.extend_from_slice(&ip.octets());
            }
        }
        bytes.extend_from_slice(&peer_addr.port().to_be_bytes());
        bytes.extend_from_slice(cluster.as_bytes());
        bytes
    }

    /// Decodes the plaintext of a beacon. Returns `None` if it is malformed or has a different
    /// version.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Beacon> {
        let rest = bytes.strip_prefix(MAGIC)?;
        let (id, rest) = rest.split_first_chunk::<16>()?;
        let (family, rest) = rest.split_first()?;
        let (ip, rest): (IpAddr, &[u8]) = match *family {
            V4 => rest
                .split_first_chunk::<4>()
                .map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
            V6 => rest
                .split_first_chunk::<16>()
                .map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
            _ => return None,
        };
        let (port, rest) = rest.split_first_chunk::<2>()?;
        let cluster = ClientName::parse(std::str::from_utf8(rest).ok()?).ok()?;
        let port = u16::from_be_bytes(*port);
        (port != 0 && !ip.is_multicast()).then(|| Beacon {
            cluster: cluster.as_str().to_owned(),
            id: RunId::from_u128(u128::from_be_bytes(*id)),
            peer_addr: SocketAddr::new(ip, port),
        })
    }

    #[cfg(test)]
    mod tests {
        use super::*;
        use proptest::prelude::*;

        proptest! {
            #[test]
            fn beacons_round_trip(
                cluster in "[a-z0-9][a-z0-9._-]{0,31}",
                id: u128,
                ip: IpAddr,
                port in 1..=u16::MAX,
            ) {
                prop_assume!(!ip.is_multicast());
                let id = RunId::from_u128(id);
                let peer_addr = SocketAddr::new(ip, port);
                let bytes = encode(&cluster, id, peer_addr);
                prop_assert!(bytes.len() <= MAX_BEACON);
                prop_assert_eq!(parse(&bytes), Some(Beacon { cluster, id, peer_addr }));
            }

            #[test]
            fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>, suffix: Vec<u8>) {
                let _ = parse(&bytes);
                let _ = parse(&[MAGIC.as_slice(), &suffix].concat());
            }
        }

        #[test]
        fn invalid_beacons_are_rejected() {
            let valid = encode(
                "hubbub",
                RunId::from_u128(7),
                SocketAddr::from(([192, 0, 2, 7], 7412)),
            );
            assert!(parse(&valid).is_some());
            for length in 0..valid.len() - "hubbub".len() + 1 {
                assert_eq!(parse(&valid[..length]), None, "truncated to {length} bytes");
            }
            let parse_with_byte = |index: usize, byte: u8| {
                let mut corrupted = valid.clone();
                corrupted[index] = byte;
                parse(&corrupted)
            };
            assert_eq!(parse_with_byte(6, 2), None, "unknown version");
            assert_eq!(parse_with_byte(23, 5), None, "unknown address family");
            assert_eq!(parse_with_byte(24, 239), None, "multicast address");
            assert_eq!(parse_with_byte(30, b' '), None, "invalid cluster name");
            assert_eq!(
                parse(&[valid, vec![b'x'; MAX_NAME_BYTES]].concat()),
                None,
                "cluster name too long"
            );
            let no_port = encode("hubbub", RunId::NIL, SocketAddr::from(([192, 0, 2, 7], 0)));
            assert_eq!(parse(&no_port), None);
        }

        #[test]
        fn unspecified_address_resolves_to_datagram_source() {
            let seed_addr_of = |ip: [u8; 4]| {
                let beacon = parse(&encode("hubbub", RunId::NIL, SocketAddr::from((ip, 7412))));
                beacon
                    .expect("beacon is valid")
                    .seed_addr(IpAddr::from([192, 0, 2, 9]))
                    .to_string()
            };
            assert_eq!(seed_addr_of([0, 0, 0, 0]), "192.0.2.9:7412");
            assert_eq!(seed_addr_of([192, 0, 2, 7]), "192.0.2.7:7412");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn beacon_interval_slows_after_five_beacons() {
        let seconds: Vec<u64> = (0..8).map(|sent| beacon_delay(sent).as_secs()).collect();
        assert_eq!(seconds, [0, 1, 1, 1, 1, 10, 10, 10]);
    }

    #[test]
    fn sockets_on_same_host_all_receive_beacons() {
        let interface = interface_of("127.0.0.1:7412".parse().unwrap());
        let first = open(interface).unwrap();
        let second = open(interface).unwrap();
        for socket in [&first, &second] {
            socket.set_nonblocking(false).unwrap();
            socket
                .set_read_timeout(Some(Duration::from_secs(20)))
                .unwrap();
        }
        let id = hubbub_shared::RunId::generate();
        let sent = beacon::encode("hubbub", id, "127.0.0.1:7412".parse().unwrap());
        first.send_to(&sent, GROUP).unwrap();
        for socket in [&first, &second] {
            let mut bytes = [0; 2048];
            // Other servers on this machine may send beacons too.
            loop {
                let (length, source) = socket.recv_from(&mut bytes).unwrap();
                if beacon::parse(&bytes[..length]).is_some_and(|beacon| beacon.id == id) {
                    assert!(source.ip().is_loopback());
                    break;
                }
            }
        }
    }
}
