//! Determines a visitor's address from `X-Forwarded-For`. Pure.

use super::request::Request;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Returns the address for which `peer` forwards a request, if `peer` is a trusted proxy and names one.
///
/// Each proxy appends its own peer to whatever the visitor sent, so the list is read from the right, and only as far
/// as trusted proxies wrote it.
pub fn forwarded_for(trusted: &[IpNet], request: &Request<'_>, peer: IpAddr) -> Option<IpAddr> {
    let is_trusted = |addr: IpAddr| trusted.iter().any(|network| network.contains(&addr));
    let header = request.last_header("x-forwarded-for").filter(|_| is_trusted(peer.to_canonical()))?;
    let mut client_addr = None;
    for addr in header.rsplit(',').map_while(parse) {
        client_addr = Some(addr);
        // A loopback hop may be a TCP tunnel, which passes forged headers through.
        if addr.is_loopback() || !is_trusted(addr) {
            break;
        }
    }
    client_addr
}

/// Parses an address. Some proxies add the port.
fn parse(entry: &str) -> Option<IpAddr> {
    let entry = entry.trim();
    let addr = entry.parse::<SocketAddr>().map(|addr| addr.ip());
    addr.or_else(|_| entry.trim_matches(['[', ']']).parse()).ok().map(|addr| addr.to_canonical())
}
