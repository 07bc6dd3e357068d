//! HTTP options: the public URL, the channels of invitation links, allowed origins, trusted proxies
//! and the storage limit for attachments.

use super::{Resolver, domain, options};
use hubbub_http::WebConfig;
use std::net::SocketAddr;

impl Resolver {
    /// Resolves the HTTP options. `domains` are the names of `--domain`.
    pub(super) fn web(
        &mut self,
        domains: &[String],
        listen: SocketAddr,
        is_insecure: bool,
    ) -> WebConfig {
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
            is_insecure,
            max_attachment_bytes: self.get(options::FILES),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::parsers::parse_origin;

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
