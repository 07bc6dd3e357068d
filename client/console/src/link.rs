//! Links to a hub's web client.

use std::net::IpAddr;
use url::{Host, Url};

/// The part of an invitation link between the hub's URL and the token.
pub const INVITE_INFIX: &str = "/?invite#";

/// Returns the link of the invitation `token` on the server at `addr`, for a hub that has no
/// `--base-url`.
pub fn invitation(addr: &str, token: &str) -> String {
    format!("{}{INVITE_INFIX}{token}", base_url(addr))
}

/// Converts a server address to the URL of its web client, which is served on the same port.
pub fn base_url(addr: &str) -> String {
    let (scheme, authority, default_port) = match addr.split_once("://") {
        Some(("tls" | "https", authority)) => ("https", authority, ":443"),
        Some((_, authority)) => ("http", authority, ":80"),
        None => ("http", addr, ":80"),
    };
    let authority = authority.strip_suffix(default_port).unwrap_or(authority);
    format!("{scheme}://{authority}")
}

/// Returns a warning for the sender of the link `url`, if other machines cannot open it.
pub fn loopback_warning(url: &str) -> Option<&'static str> {
    is_loopback(url).then_some(
        "the link works only on this machine; start the server with --base-url, or replace the \
         link's address with one that others can reach, and use https:// if the server has --tls",
    )
}

/// Returns `true` if the host of `url` is the machine on which it is opened.
pub(crate) fn is_loopback(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else {
        return false;
    };
    let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    match url.host() {
        Some(Host::Ipv4(ip)) => is_local(ip.into()),
        Some(Host::Ipv6(ip)) => is_local(ip.into()),
        name => name == Some(Host::Domain("localhost")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_derived_from_server_address() {
        for (addr, url, is_local) in [
            ("127.0.0.1:7411", "http://127.0.0.1:7411", true),
            ("tls://[::1]:7411", "https://[::1]:7411", true),
            ("http://localhost:80", "http://localhost", true),
            ("https://hub.example:443", "https://hub.example", false),
            ("10.0.0.7:8080", "http://10.0.0.7:8080", false),
        ] {
            assert_eq!((base_url(addr).as_str(), is_loopback(url)), (url, is_local));
        }
    }
}
