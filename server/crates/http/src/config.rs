//! The settings of the HTTP server.

use hyper::http::uri::Authority;
use ipnet::IpNet;
use std::net::IpAddr;
use url::Url;

/// Settings for HTTP clients and browsers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WebConfig {
    /// The hub's public URL, without a trailing slash.
    pub base_url: Option<String>,
    /// Further DNS names of the hub, such as a former one, in lowercase.
    pub other_hosts: Vec<String>,
    /// Whether the dedicated HTTP listeners only redirect to HTTPS and answer ACME challenges.
    /// Browsers are then also told always to use HTTPS.
    pub redirects_http: bool,
    /// The channels and patterns that an invited account starts with.
    pub default_channels: Vec<String>,
    /// The origins allowed to make cross-origin requests. `*` allows all.
    pub allow_origin: Vec<String>,
    /// The networks whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether a hub without accounts also serves the clients that a proxy forwards from other machines.
    pub is_insecure: bool,
    /// The maximum combined size of all attachments. Zero disables attachments.
    pub max_attachment_bytes: u64,
}

impl WebConfig {
    /// Returns the host of the base URL: a name, or an IP address without brackets.
    pub fn host(&self) -> Option<String> {
        let url = Url::parse(self.base_url.as_deref()?).ok()?;
        Some(url.host_str()?.trim_matches(['[', ']']).to_owned())
    }

    /// Returns the base URL under the name in a `Host` header, if that is one of the other hosts.
    pub(crate) fn other_url(&self, host: &str) -> Option<String> {
        let name = Authority::try_from(host).ok()?.host().to_ascii_lowercase();
        if !self.other_hosts.contains(&name) {
            return None;
        }
        let mut url = Url::parse(self.base_url.as_deref()?).ok()?;
        url.set_host(Some(&name)).ok()?;
        Some(url.origin().ascii_serialization())
    }

    /// Returns `true` if the base URL names a non-loopback host. The hub is then assumed to be
    /// reachable from other machines, even if it listens on loopback.
    pub fn is_public(&self) -> bool {
        self.host().is_some_and(|name| {
            let addr = name.parse::<IpAddr>();
            name != "localhost" && !addr.is_ok_and(|addr| addr.is_loopback())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_omits_port_and_brackets() {
        for (url, host) in [
            ("https://a.org:8443", "a.org"),
            ("http://[::1]", "::1"),
            ("http://[::1]:80", "::1"),
        ] {
            assert_eq!(
                WebConfig {
                    base_url: Some(url.into()),
                    ..WebConfig::default()
                }
                .host()
                .as_deref(),
                Some(host)
            );
        }
    }
}
