//! The `--legacy` option, which enables listeners for legacy protocols.

use super::values::{self, ParseResult, format_list};
use super::{Resolver, is_external, options};
use hubbub_shared::legacy::{LEGACY_PROTOCOLS, LegacyProtocol};
use hubbub_shared::names::quote;
use std::net::{Ipv4Addr, SocketAddr};

/// The enabled legacy protocols and their listen addresses.
pub(super) type Listeners = Vec<(&'static LegacyProtocol, SocketAddr)>;

impl Resolver {
    pub(super) fn legacy(&mut self, insecure: bool) -> Listeners {
        let listeners = self.get(options::LEGACY);
        for (protocol, addr) in &listeners {
            if is_external(*addr) && !insecure {
                let message = format!(
                    "{}={addr} is reachable from other machines, but the protocol has no \
                     authentication; listen on 127.0.0.1, or add --insecure if the whole network \
                     is trusted",
                    protocol.name
                );
                self.reject(options::LEGACY, &message);
            }
        }
        listeners
    }
}

/// Parses a comma-separated list of `NAME[=ADDR]`. The keyword `all` also enables every protocol
/// that is not in the list, at its default address.
pub(super) fn parse_listeners(text: &str) -> ParseResult<Listeners> {
    let mut listeners = Listeners::new();
    let mut all = false;
    let is_listed = |listeners: &Listeners, name: &str| {
        listeners.iter().any(|(protocol, _)| protocol.name == name)
    };
    for item in text.split(',').map(str::trim) {
        match item {
            "all" => all = true,
            "none" => {}
            item => {
                let (protocol, addr) = parse_listener(item)?;
                if is_listed(&listeners, protocol.name) {
                    return Err(format!(
                        "{} is listed twice, but can have only one address",
                        protocol.name
                    ));
                }
                listeners.push((protocol, addr));
            }
        }
    }
    for protocol in &LEGACY_PROTOCOLS {
        if all && !is_listed(&listeners, protocol.name) {
            listeners.push((protocol, protocol.addr()));
        }
    }
    Ok(listeners)
}

/// Parses `NAME` or `NAME=ADDR`. A bare port implies the loopback address.
fn parse_listener(text: &str) -> ParseResult<(&'static LegacyProtocol, SocketAddr)> {
    let (name, addr) = text
        .split_once('=')
        .map_or((text, None), |(name, addr)| (name, Some(addr)));
    let protocol = LEGACY_PROTOCOLS
        .iter()
        .find(|protocol| protocol.name == name.trim())
        .ok_or_else(|| {
            let names = LEGACY_PROTOCOLS.map(|protocol| protocol.name).join(", ");
            format!(
                "{}: unknown legacy protocol; expected {names} or all",
                quote(name.trim())
            )
        })?;
    let addr = match addr.map(str::trim) {
        None => protocol.addr(),
        Some(addr) => match addr.parse() {
            Ok(port) => SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            Err(_) => values::listen(protocol.port)(addr)?,
        },
    };
    Ok((protocol, addr))
}

pub(super) fn format_listeners(listeners: &Listeners) -> String {
    let items: Vec<_> = listeners
        .iter()
        .map(|(protocol, addr)| format!("{}={addr}", protocol.name))
        .collect();
    format_list(&items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listeners_with_optional_address() {
        let normalize = |text| parse_listeners(text).map(|listeners| format_listeners(&listeners));
        assert_eq!(normalize("blob"), Ok("blob=127.0.0.1:9500".into()));
        assert_eq!(normalize("blob=127.0.0.2:1"), Ok("blob=127.0.0.2:1".into()));
        assert_eq!(normalize(" blob = 0 "), Ok("blob=127.0.0.1:0".into()));
        assert_eq!(
            normalize("all,fleet=1"),
            Ok("fleet=127.0.0.1:1,blob=127.0.0.1:9500,points=127.0.0.1:5000".into())
        );
        assert_eq!(normalize("none"), Ok("none".into()));
        assert!(
            normalize("blob,blob=1")
                .expect_err("twice")
                .contains("twice")
        );
        assert!(
            normalize("blubb")
                .expect_err("unknown")
                .contains("expected blob")
        );
        assert!(
            normalize("blob=x")
                .expect_err("no address")
                .contains("127.0.0.1:9500")
        );
    }
}
