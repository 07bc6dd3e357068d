//! Options for additional listeners that each serve only HTTP, MQTT, NATS or SMTP.

use super::values::{ParseResult, listen, split_list};
use super::{Resolver, is_external, options};
use std::net::SocketAddr;

impl Resolver {
    /// Resolves the dedicated listeners. Non-loopback addresses are rejected unless
    /// `allow_external` is set.
    pub(super) fn ports(
        &mut self,
        allow_external: bool,
        default_http: Option<SocketAddr>,
    ) -> Vec<(&'static str, SocketAddr)> {
        let mut ports = Vec::new();
        for (key, default) in [
            (options::HTTP, default_http),
            (options::MQTT, None),
            (options::NATS, None),
            (options::SMTP, None),
        ] {
            let addrs = self.get_or(key, Vec::from_iter(default));
            if let Some(addr) = addrs
                .iter()
                .find(|addr| is_external(**addr) && !allow_external)
            {
                let message = format!(
                    "{addr} is reachable from other machines; add --tls self-signed or --insecure"
                );
                self.reject(key, &message);
            }
            ports.extend(addrs.into_iter().map(|addr| (key.name, addr)));
        }
        ports
    }
}

/// Parses the addresses of `--smtp`. A URL is not repeated, because it may contain a password.
pub(super) fn parse_smtp(text: &str) -> ParseResult<Vec<SocketAddr>> {
    if text.contains("://") {
        let message = "expected an address on which to receive mail, not a URL; to send mail \
                       through a relay, run `hubbub provider set mail`";
        return Err(message.to_owned());
    }
    split_list(text).map(listen(25)).collect()
}
