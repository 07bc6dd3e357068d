//! Options for additional listeners that each serve only HTTP, MQTT, NATS or SMTP.

use super::values::{format_list, split_list};
use super::{Resolver, is_external, values};
use std::net::SocketAddr;

/// Each protocol's option name and well-known port.
const PROTOCOLS: &[(&str, u16)] = &[("http", 80), ("mqtt", 1883), ("nats", 4222), ("smtp", 25)];

impl Resolver {
    /// Resolves the dedicated listeners. Non-loopback addresses are rejected unless
    /// `allow_external` is set.
    pub(super) fn ports(
        &mut self,
        allow_external: bool,
        default_http: Option<SocketAddr>,
    ) -> Vec<(&'static str, SocketAddr)> {
        let mut ports = Vec::new();
        for &(protocol, well_known_port) in PROTOCOLS {
            let parse = |text: &str| {
                // The URL is not repeated, because it may contain a password.
                if protocol == "smtp" && text.contains("://") {
                    let message = "expected an address on which to receive mail, not a URL; to \
                                   send mail through a relay, run `hubbub provider set mail`";
                    return Err(message.to_owned());
                }
                split_list(text)
                    .map(values::listen(well_known_port))
                    .collect()
            };
            let default = if protocol == "http" {
                Vec::from_iter(default_http)
            } else {
                Vec::new()
            };
            let addrs: Vec<SocketAddr> =
                self.resolve(protocol, default, parse, |addrs| format_list(addrs));
            if let Some(addr) = addrs
                .iter()
                .find(|addr| is_external(**addr) && !allow_external)
            {
                let message = format!(
                    "{addr} is reachable from other machines; add --tls self-signed or --insecure"
                );
                self.reject(protocol, message);
            }
            ports.extend(addrs.into_iter().map(|addr| (protocol, addr)));
        }
        ports
    }
}
