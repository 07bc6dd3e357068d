//! The policy that keeps deliveries away from private networks (server-side request forgery).
//!
//! It runs in the DNS resolver, so a connection uses exactly the addresses that were checked.

use crate::Invalid;
use ipnet::{Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use url::{Host, Url};

/// The ranges in IANA's special-purpose registry (RFC 6890) that are not globally reachable, and
/// multicast.
const RESERVED_V4: [Ipv4Net; 15] = [
    v4([0, 0, 0, 0], 8),       // This network
    v4([10, 0, 0, 0], 8),      // Private
    v4([100, 64, 0, 0], 10),   // Carrier-grade NAT
    v4([127, 0, 0, 0], 8),     // Loopback
    v4([169, 254, 0, 0], 16),  // Link-local, including cloud metadata services
    v4([172, 16, 0, 0], 12),   // Private
    v4([192, 0, 0, 0], 24),    // Protocol assignments
    v4([192, 0, 2, 0], 24),    // Documentation
    v4([192, 88, 99, 0], 24),  // 6to4 relays
    v4([192, 168, 0, 0], 16),  // Private
    v4([198, 18, 0, 0], 15),   // Benchmarking
    v4([198, 51, 100, 0], 24), // Documentation
    v4([203, 0, 113, 0], 24),  // Documentation
    v4([224, 0, 0, 0], 4),     // Multicast
    v4([240, 0, 0, 0], 4),     // Reserved, including broadcast
];

/// Global unicast (RFC 4291). It excludes loopback, link-local, unique local, multicast and
/// IPv4-compatible addresses.
const GLOBAL_V6: Ipv6Net = v6(0x2000, 0, 3);

/// The ranges within [`GLOBAL_V6`] that are not globally reachable.
const RESERVED_V6: [Ipv6Net; 3] = [
    v6(0x2001, 0, 23),     // Protocol assignments, including Teredo
    v6(0x2001, 0xdb8, 32), // Documentation
    v6(0x3fff, 0, 20),     // Documentation
];

/// The addresses that a delivery may connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// Public addresses, over HTTPS only.
    Public,
    /// Any address, including loopback and private networks.
    Any,
}

impl Network {
    /// Checks what can be known about a URL without resolving its host. The URL parser has already
    /// normalized decimal, octal and hexadecimal addresses.
    pub(crate) fn check(self, url: &Url) -> Result<(), Invalid> {
        if self == Network::Any {
            return Ok(());
        }

        let may_be_public = match url.host() {
            Some(Host::Ipv4(address)) => is_public(address.into()),
            Some(Host::Ipv6(address)) => is_public(address.into()),
            Some(Host::Domain(name)) => top_level_domain(name) != "localhost",
            None => false,
        };
        if !may_be_public {
            return Err(Invalid::new(
                "only an admin may add a target with a private address; use a public one, such as \
                 https://example.org/hook",
            ));
        }
        if url.scheme() != "https" {
            return Err(Invalid::new(
                "only an admin may add a target with unencrypted HTTP; use a URL such as \
                 https://example.org/hook",
            ));
        }
        Ok(())
    }
}

/// Returns `true` if an address is globally reachable. An IPv6 address that stands for an IPv4
/// address is judged by the latter.
pub(crate) fn is_public(address: IpAddr) -> bool {
    let address = match address {
        IpAddr::V4(address) => return !RESERVED_V4.iter().any(|net| net.contains(&address)),
        IpAddr::V6(address) => address,
    };

    match address.segments() {
        // IPv4-mapped (RFC 4291), NAT64 (RFC 6052) and 6to4 (RFC 3056).
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => {
            is_public(Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)).into())
        }
        _ => GLOBAL_V6.contains(&address) && !RESERVED_V6.iter().any(|net| net.contains(&address)),
    }
}

/// Returns the last label of a domain name.
fn top_level_domain(name: &str) -> &str {
    name.trim_end_matches('.')
        .rsplit('.')
        .next()
        .unwrap_or_default()
}

const fn v4([a, b, c, d]: [u8; 4], prefix_len: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix_len)
}

const fn v6(first: u16, second: u16, prefix_len: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(first, second, 0, 0, 0, 0, 0, 0), prefix_len)
}

/// Returns `true` if a domain name may exist on the internet.
pub(crate) fn is_public_domain(domain: &str) -> bool {
    let is_reserved = matches!(
        top_level_domain(&domain.to_ascii_lowercase()),
        "arpa"
            | "example"
            | "home"
            | "internal"
            | "invalid"
            | "lan"
            | "local"
            | "localdomain"
            | "localhost"
            | "test"
    );
    domain.contains('.') && !is_reserved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_global_addresses_are_public() {
        let private = "0.1.2.3 10.0.0.1 100.127.255.255 127.9.9.9 169.254.169.254 172.31.0.1 \
            192.0.0.8 192.0.2.1 192.168.1.1 198.19.0.1 198.51.100.1 203.0.113.1 224.0.0.1 \
            240.0.0.1 255.255.255.255 :: ::1 ::10.0.0.1 ::ffff:127.0.0.1 ::ffff:0:10.0.0.1 \
            64:ff9b::10.0.0.1 64:ff9b:1::1 2002:7f00:1:: 2001:0:808:808::80ff:fffe 2001:db8::1 \
            3fff::1 fd00::1 fe80::1 fec0::1 ff02::1";
        let public = "8.8.8.8 100.128.0.1 172.32.0.1 198.20.0.1 2606:4700::1111 2001:4860::8888 \
            ::ffff:8.8.8.8 64:ff9b::8.8.8.8 2002:808:808::";

        for (list, expected) in [(private, false), (public, true)] {
            for text in list.split_whitespace() {
                assert_eq!(is_public(text.parse().expect(text)), expected, "{text}");
            }
        }
    }
}
