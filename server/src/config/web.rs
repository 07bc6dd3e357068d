//! HTTP options: the public URL, the channels of invitation links, allowed origins, trusted proxies
//! and the storage limit for attachments.

use super::values::{ParseResult, format_list, format_optional};
use super::{Resolver, domain};
use hubbub_core::{WatchdogUrl, parse_channels};
use hubbub_http::WebConfig;
use hubbub_notify::Invalid;
use hubbub_shared::names::quote;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

impl Resolver {
    /// Returns the ping URL of the outside monitor, unless it is `none`.
    pub(super) fn watchdog(&mut self) -> Option<WatchdogUrl> {
        let parse = |text: &str| match text {
            "none" => Ok(None),
            text => text.parse().map(Some).map_err(|Invalid(error)| error),
        };
        self.resolve("watchdog", None, parse, format_optional)
    }

    /// Resolves the HTTP options. `domains` are the names of `--domain`.
    pub(super) fn web(&mut self, domains: &[String], listen: SocketAddr) -> WebConfig {
        let base_url = self.resolve(
            "base-url",
            domains.first().map(|it| domain::base_url(it, listen)),
            |text| parse_origin(text).map(Some),
            format_optional,
        );
        let default_channels = self.resolve(
            "default-channels",
            vec!["general".to_owned()],
            parse_channels,
            |items: &Vec<String>| format_list(items),
        );
        let allow_origin = self.list("allow-origin", Vec::new(), |item| match item {
            "*" => Ok(item.to_owned()),
            _ => parse_origin(item),
        });
        let loopback = [
            IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(Ipv6Addr::LOCALHOST),
        ]
        .map(IpNet::from);
        let trusted_proxies = self.list("trusted-proxy", loopback.to_vec(), parse_network);
        WebConfig {
            base_url,
            other_hosts: domains.iter().skip(1).cloned().collect(),
            redirects_http: !domains.is_empty(),
            default_channels,
            allow_origin,
            trusted_proxies,
            max_attachment_bytes: self.size("files", 1 << 30, 0..=1 << 50),
        }
    }
}

pub(super) fn parse_network(text: &str) -> ParseResult<IpNet> {
    let parsed = text
        .parse::<IpAddr>()
        .map(IpNet::from)
        .or_else(|_| text.parse());
    parsed.map_err(|_| {
        format!(
            "{}: expected an IP address or a network such as 10.0.0.0/24",
            quote(text)
        )
    })
}

/// Parses a URL that has no path. ntfy clients do not accept a base URL with a path.
fn parse_origin(text: &str) -> ParseResult<String> {
    let bare = text.trim().trim_end_matches('/');
    let host = bare
        .strip_prefix("https://")
        .or_else(|| bare.strip_prefix("http://"));
    match host {
        Some(host) if !host.is_empty() && !host.contains(['/', '?', '#', '@']) => {
            Ok(bare.to_owned())
        }
        _ => Err(format!(
            "{}: expected a URL without a path, such as https://hub.example.org",
            quote(text)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_requires_scheme_and_rejects_path() {
        assert_eq!(
            parse_origin("https://hub.example.org/"),
            Ok("https://hub.example.org".into())
        );
        assert_eq!(
            parse_origin("http://[::1]:7411"),
            Ok("http://[::1]:7411".into())
        );
        for invalid in ["hub.example.org", "https://", "https://a/b", "ftp://a"] {
            assert!(
                parse_origin(invalid)
                    .expect_err(invalid)
                    .contains("https://hub.example.org")
            );
        }
    }
}
