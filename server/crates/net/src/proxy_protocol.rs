//! The receiving side of the PROXY protocol, versions 1 and 2.
//!
//! A TCP proxy sends a header with the client's address before the client's first byte. See
//! <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>.

use crate::rt::{self, Socket};
use hubbub_broker::LogLimit;
use hubbub_shared::clock;
use ipnet::IpNet;
use parking_lot::Mutex;
use proxy_header::{ParseConfig, ProxyHeader};
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// How long a proxy may take to send the header. The specification asks for at least 3 s, which
/// covers a TCP retransmission (§2).
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes per read, enough for a header without large extensions.
const READ_SIZE: usize = 256;
/// The start of a version 2 header, and its command for health checks (section 2.2 of the
/// specification).
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const V2_LOCAL: u8 = 0x20;
/// The maximum length of a version 1 header, including its CRLF (section 2.1).
const V1_MAX_LEN: usize = 107;

/// The proxies that send the PROXY protocol.
#[derive(Default)]
pub struct ProxyProtocol {
    networks: Vec<IpNet>,
    log_limit: Mutex<LogLimit>,
}

impl ProxyProtocol {
    /// Requires a header on the connections from `networks`.
    pub fn new(networks: Vec<IpNet>) -> ProxyProtocol {
        ProxyProtocol {
            networks,
            log_limit: Mutex::default(),
        }
    }

    /// Returns `true` if connections from `peer` must start with a header.
    pub(super) fn applies_to(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.networks.iter().any(|network| network.contains(&peer))
    }

    /// Consumes the header of a connection from `proxy`, and returns the client's address.
    ///
    /// Returns `None` if the header is invalid or late, or if the connection ends first.
    pub(super) async fn accept(&self, socket: &Socket, proxy: SocketAddr) -> Option<SocketAddr> {
        let header = rt::timeout_at(clock::now() + HEADER_TIMEOUT, read_header(socket)).await;
        let error = match header.unwrap_or_else(|| Err(ErrorKind::TimedOut.into())) {
            Ok(header) => {
                // A proxied client is not local to this server, even if it is local to the proxy or
                // the proxy is. It must not gain the privileges of a local client.
                let is_remote = |addr: &SocketAddr| !addr.ip().to_canonical().is_loopback();
                let unknown = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), proxy.port());
                let mut candidates = header.source.into_iter().chain([proxy]);
                return Some(candidates.find(is_remote).unwrap_or(unknown));
            }
            Err(error) => error,
        };

        // Health checks often connect and disconnect without sending anything.
        if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut)
            && let Some(suppressed) = self.log_limit.lock().try_acquire(clock::now())
        {
            log::warn!(
                addr:% = proxy, error:% = error, suppressed;
                "connection rejected: --proxy-protocol requires a PROXY header from this address"
            );
        }
        None
    }
}

/// A parsed header.
#[derive(Debug, PartialEq)]
struct Header {
    /// The length of the header in bytes.
    len: usize,
    /// The client's address, or `None` if the connection is not relayed from an IP address.
    source: Option<SocketAddr>,
}

/// Reads a header, and leaves the bytes that follow it in the socket.
async fn read_header(socket: &Socket) -> io::Result<Header> {
    let mut stream = socket.get_ref();
    let mut received = Vec::new();
    let mut chunk = [0; READ_SIZE];
    loop {
        let peeked = socket.peek(&mut chunk).await?;
        if peeked == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let consumed = received.len();
        received.extend_from_slice(&chunk[..peeked]);

        let header =
            parse(&received).map_err(|problem| io::Error::new(ErrorKind::InvalidData, problem))?;
        let header_bytes = header.as_ref().map_or(peeked, |h| h.len - consumed);
        stream.read_exact(&mut chunk[..header_bytes])?;
        if let Some(header) = header {
            return Ok(header);
        }
    }
}

/// Parses the header at the start of `bytes`. Returns `None` if it is incomplete.
fn parse(bytes: &[u8]) -> Result<Option<Header>, proxy_header::Error> {
    // The specification ignores the address family of a health check, but the library does not.
    if let Some(&[V2_LOCAL, _, high, low, ..]) = bytes.strip_prefix(V2_SIGNATURE) {
        let len = V2_SIGNATURE.len() + 4 + usize::from(u16::from_be_bytes([high, low]));
        return Ok((bytes.len() >= len).then_some(Header { len, source: None }));
    }
    if bytes.starts_with(b"PROXY TCP") {
        return parse_v1_tcp(&bytes[..bytes.len().min(V1_MAX_LEN)]);
    }
    match ProxyHeader::parse(bytes, ParseConfig::default()) {
        Ok((header, len)) => {
            let source = header.proxied_address().map(|addrs| addrs.source);
            Ok(Some(Header { len, source }))
        }
        Err(proxy_header::Error::BufferTooShort) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Parses a line such as `PROXY TCP4 192.0.2.1 10.0.0.1 56324 443`.
///
/// Unlike the library, this ignores the destination. After its `realip` module has replaced the
/// source, nginx may send addresses of different families (nginx issue 1609).
fn parse_v1_tcp(bytes: &[u8]) -> Result<Option<Header>, proxy_header::Error> {
    use proxy_header::Error::Invalid;

    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return (bytes.len() < V1_MAX_LEN).then_some(None).ok_or(Invalid);
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let [_, "TCP4" | "TCP6", ip, _, port, _] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err(Invalid);
    };
    let ip = ip.parse().map_err(|_| Invalid)?;
    let port = port.parse().map_err(|_| Invalid)?;
    Ok(Some(Header {
        len: end + 2,
        source: Some(SocketAddr::new(ip, port)),
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use proptest::prelude::*;
    use std::net::Ipv6Addr;

    const V2_PROXY: u8 = 0x21;
    const V2_TCP4: u8 = 0x11;
    const V2_TCP6: u8 = 0x21;

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let len = u16::try_from(body.len()).unwrap().to_be_bytes();
        [V2_SIGNATURE, &[command, family], &len, body].concat()
    }

    #[test]
    fn header_is_incomplete_until_its_last_byte() {
        let tcp4 = [192, 0, 2, 1, 10, 0, 0, 1, 1, 2, 1, 187];
        let ipv6 = "2001:db8::1".parse::<Ipv6Addr>().unwrap().octets();
        let tcp6 = [&ipv6[..], &[0; 16], &[1, 2, 1, 187]].concat();
        let with_extension = [&tcp4[..], &[4, 0, 1, 0]].concat();
        let from_v4 = Some("192.0.2.1:258");
        let from_v6 = Some("[2001:db8::1]:258");

        for (header, source) in [
            ("PROXY TCP4 192.0.2.1 10.0.0.1 258 443\r\n".into(), from_v4),
            ("PROXY TCP6 2001:db8::1 ::1 258 443\r\n".into(), from_v6),
            ("PROXY TCP4 192.0.2.1 ::1 258 443\r\n".into(), from_v4),
            (
                "PROXY TCP6 2001:db8::1 10.0.0.1 258 443\r\n".into(),
                from_v6,
            ),
            ("PROXY UNKNOWN\r\n".into(), None),
            ("PROXY UNKNOWN ::1 ::1 1 2\r\n".into(), None),
            (v2(V2_PROXY, V2_TCP4, &tcp4), from_v4),
            (v2(V2_PROXY, V2_TCP4, &with_extension), from_v4),
            (v2(V2_PROXY, V2_TCP6, &tcp6), from_v6),
            (v2(V2_PROXY, 0, &[]), None),
            (v2(V2_LOCAL, V2_TCP4, &tcp4), None),
            (v2(V2_LOCAL, V2_TCP4, &[]), None),
        ] {
            for len in 0..header.len() {
                assert_eq!(parse(&header[..len]), Ok(None));
            }
            let expected = Header {
                len: header.len(),
                source: source.map(|addr| addr.parse().unwrap()),
            };
            let input = [&header[..], b"ping\r\n"].concat();
            assert_eq!(parse(&input), Ok(Some(expected)));
        }
    }

    #[test]
    fn malformed_headers_are_rejected() {
        for header in [
            "ping\n".into(),
            "PROXY \r\n".into(),
            "PROXY TCP4 192.0.2.1 10.0.0.1 258\r\n".into(),
            "PROXY TCP4 example.org 10.0.0.1 258 443\r\n".into(),
            "PROXY TCP4 192.0.2.1 10.0.0.1 65536 443\r\n".into(),
            "PROXY UNKNOWN without an end".into(),
            v2(0x31, V2_TCP4, &[0; 12]),
            v2(V2_PROXY, V2_TCP4, &[0; 11]),
            v2(V2_PROXY, V2_TCP6, &[0; 12]),
        ] {
            // The parser may wait for the maximum length of a version 1 header, 107 bytes.
            let input = [&header[..], &[b'x'; 107]].concat();
            assert!(parse(&input).is_err(), "{}", header.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn result_does_not_depend_on_later_bytes(
            start in prop::sample::select(vec![
                "PROXY ",
                "PROXY TCP4 ",
                "PROXY UNKNOWN",
                "\r\n\r\n\0\r\nQUIT\n\x21\x11\0",
                "\r\n\r\n\0\r\nQUIT\n\x21\x21\0",
            ]),
            rest in "[\\x00-\\x39]{0,90}",
        ) {
            let bytes = [start, rest.as_str()].concat().into_bytes();
            for len in 0..bytes.len() {
                let early = parse(&bytes[..len]);
                prop_assert!(early == Ok(None) || early == parse(&bytes));
            }
        }
    }
}
