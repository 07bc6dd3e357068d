//! The options for HTTP: the address for the outside, and which web pages may use the hub. Called by the
//! parent module; opens nothing.

use super::values::{self, Parsed};
use super::Stage;
use hubbub_shared::names::quote;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// How browsers and other HTTP clients reach the hub, besides its client port.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Web {
    /// The hub's address for the outside, without a slash at the end.
    pub base_url: Option<String>,
    /// Pages of these origins may use the hub; `*` means all.
    pub allow_origin: Vec<String>,
    /// The peers whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The bytes that files of messages may have together; 0 if there are none.
    pub files: usize,
}

impl Web {
    /// Returns the host of the base URL: a name, or an IP address without brackets.
    pub fn host(&self) -> Option<&str> {
        let (_, authority) = self.base_url.as_deref()?.split_once("://")?;
        match authority.strip_prefix('[') {
            Some(ipv6) => ipv6.split(']').next(),
            None => authority.split(':').next(),
        }
    }

    /// Whether people on other machines are meant to reach the hub, whatever it listens on.
    pub fn is_public(&self) -> bool {
        self.host().is_some_and(|name| {
            let addr = name.parse::<IpAddr>();
            name != "localhost" && !addr.is_ok_and(|addr| addr.is_loopback())
        })
    }
}

impl Stage {
    pub(super) fn web(&mut self) -> Web {
        let base_url = self.take(
            "base-url",
            None,
            |text| origin(text).map(Some),
            |url: &Option<String>| url.clone().unwrap_or_else(|| "none".into()),
        );
        let origins = |text: &str| {
            list(text).map(|one| if one == "*" { Ok(one.to_owned()) } else { origin(one) }).collect()
        };
        let allow_origin = self.take("allow-origin", Vec::new(), origins, |all: &Vec<String>| show(all));
        let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].map(IpNet::from);
        let networks = |text: &str| list(text).map(network).collect();
        let trusted_proxies =
            self.take("trusted-proxy", loopback.to_vec(), networks, |all: &Vec<IpNet>| show(all));
        let files = self.take("files", 1 << 30, values::bytes(0..=1 << 50), values::show_bytes);
        Web { base_url, allow_origin, trusted_proxies, files }
    }
}

pub(super) fn show(list: &[impl ToString]) -> String {
    match list {
        [] => "none".to_owned(),
        list => list.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    }
}

pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|one| !one.is_empty() && *one != "none")
}

fn network(text: &str) -> Parsed<IpNet> {
    let parsed = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse());
    parsed.map_err(|_| format!("{}: an IP address, or a network such as 10.0.0.0/24", quote(text)))
}

/// An address without a path. Clients of ntfy take no other.
fn origin(text: &str) -> Parsed<String> {
    let bare = text.trim().trim_end_matches('/');
    let host = bare.strip_prefix("https://").or_else(|| bare.strip_prefix("http://"));
    match host {
        Some(host) if !host.is_empty() && !host.contains(['/', '?', '#', '@']) => Ok(bare.to_owned()),
        _ => Err(format!("{}: a URL without a path, such as https://hub.example.org", quote(text))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_has_no_port_and_no_brackets() {
        for (url, host) in
            [("https://a.org:8443", "a.org"), ("http://[::1]", "::1"), ("http://[::1]:80", "::1")]
        {
            assert_eq!(Web { base_url: Some(url.into()), ..Web::default() }.host(), Some(host));
        }
    }

    #[test]
    fn an_origin_has_a_scheme_and_no_path() {
        assert_eq!(origin("https://hub.example.org/"), Ok("https://hub.example.org".into()));
        assert_eq!(origin("http://[::1]:7411"), Ok("http://[::1]:7411".into()));
        for wrong in ["hub.example.org", "https://", "https://a/b", "ftp://a"] {
            assert!(origin(wrong).expect_err(wrong).contains("https://hub.example.org"));
        }
    }
}
