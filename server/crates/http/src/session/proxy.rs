//! Determines the originating client address from `X-Forwarded-For`.

use crate::request::HttpRequest;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Returns the forwarded client address, if `peer` is a trusted proxy and provides one.
///
/// Each proxy appends the address from which it received the request. The client can forge the
/// start of the list, so the list is read from the right, up to the first untrusted address.
pub(crate) fn forwarded_for(
    trusted: &[IpNet],
    request: &HttpRequest<'_>,
    peer: IpAddr,
) -> Option<IpAddr> {
    let is_trusted = |addr: IpAddr| trusted.iter().any(|network| network.contains(&addr));
    let header = request.last_header("x-forwarded-for")?;
    if !is_trusted(peer.to_canonical()) {
        return None;
    }
    let mut client_addr = None;
    for addr in header.rsplit(',').map_while(parse) {
        client_addr = Some(addr);
        // Stop at a loopback address even if it is trusted. It may be a TCP tunnel, which passes
        // forged headers through unchanged.
        if addr.is_loopback() || !is_trusted(addr) {
            break;
        }
    }
    client_addr
}

/// Returns `true` if any proxy says that it has forwarded a request from another machine. That claim
/// only restricts, so it needs no trust.
pub(crate) fn is_from_elsewhere(request: &HttpRequest<'_>) -> bool {
    let header = |name| request.last_header(name).unwrap_or_default();
    let listed = ["x-forwarded-for", "x-real-ip"].map(|name| header(name).split(','));
    // RFC 7239, section 5.2.
    let pairs = header("forwarded").split([',', ';']);
    let named = pairs.filter_map(|pair| pair.trim().strip_prefix("for="));
    let entries = listed.into_iter().flatten().chain(named);
    let mut addresses = entries.filter_map(|entry| parse(entry.trim_matches('"')));
    addresses.any(|addr| !addr.is_loopback())
}

/// Parses an IP address, ignoring the port that some proxies append.
fn parse(entry: &str) -> Option<IpAddr> {
    let entry = entry.trim();
    let addr = entry.parse::<SocketAddr>().map(|addr| addr.ip());
    addr.or_else(|_| entry.trim_matches(['[', ']']).parse())
        .ok()
        .map(|addr| addr.to_canonical())
}
