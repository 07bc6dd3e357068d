//! HTTP options: the public URL, the channels of invitation links, allowed origins, trusted proxies
//! and the storage limit for attachments.

use super::values::ParseResult;
use super::{Resolver, domain, options};
use hubbub_core::WatchdogUrl;
use hubbub_http::WebConfig;
use hubbub_notify::Invalid;
use hubbub_shared::names::quote;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

impl Resolver {
    /// Resolves the HTTP options. `domains` are the names of `--domain`.
    pub(super) fn web(&mut self, domains: &[String], listen: SocketAddr) -> WebConfig {
        let base_url = match domains.first() {
            Some(name) => Some(self.get_or(options::BASE_URL, domain::base_url(name, listen))),
            None => self.get_optional(options::BASE_URL),
        };
        WebConfig {
            base_url,
            other_hosts: domains.iter().skip(1).cloned().collect(),
            redirects_http: !domains.is_empty(),
            default_channels: self.get(options::DEFAULT_CHANNELS),
            allow_origin: self.get(options::ALLOW_ORIGIN),
            trusted_proxies: self.get(options::TRUSTED_PROXY),
            max_attachment_bytes: self.get(options::FILES),
        }
    }
}

pub(super) fn parse_watchdog(text: &str) -> ParseResult<WatchdogUrl> {
    text.parse().map_err(|Invalid(error)| error)
}

/// Parses an origin, or `*` for all.
pub(super) fn parse_allowed_origin(text: &str) -> ParseResult<String> {
    match text {
        "*" => Ok(text.to_owned()),
        _ => parse_origin(text),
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
pub(super) fn parse_origin(text: &str) -> ParseResult<String> {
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
