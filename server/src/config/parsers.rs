//! Parsers for the values of single options. The general ones are in [`values`].

use super::values::{self, ParseResult, format_list, listen, split_list};
use hubbub_acme::DEFAULT_DIRECTORY;
use hubbub_app::{WatchdogUrl, check_oidc_url};
use hubbub_cluster::config::JoinAddr;
use hubbub_notify::{Invalid, OutboundProxy};
use hubbub_shared::legacy::{LEGACY_PROTOCOLS, LegacyProtocol};
use hubbub_shared::names::quote;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use url::Url;

/// The default port for connections between servers.
pub const DEFAULT_PEER_PORT: u16 = 7412;
const MAX_JOIN_ADDRS: usize = 64;
/// Length limits of a host name and of each of its labels (RFC 1035 §2.3.4).
const MAX_HOST_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

/// Keywords of the `--tls` option.
pub(super) const SELF_SIGNED: &str = "self-signed";
pub(super) const REQUIRED: &str = "required";
pub(super) const NATS_FIRST: &str = "nats-first";

/// The enabled legacy protocols and their listen addresses.
pub(super) type Listeners = Vec<(&'static LegacyProtocol, SocketAddr)>;

/// Parses a host name (RFC 1123) that has at least two labels and is not an IP address.
pub(super) fn parse_domain(text: &str) -> ParseResult<String> {
    let domain = text.to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let has_top_level_domain = domain
        .rsplit_once('.')
        .is_some_and(|(_, last)| last.starts_with(|c: char| c.is_ascii_alphabetic()));
    if !has_top_level_domain || !domain.split('.').all(is_label) {
        return Err(format!(
            "{}: expected a DNS name in ASCII, without a scheme or port, such as hub.example.org",
            quote(text)
        ));
    }
    Ok(domain)
}

pub(super) fn parse_directory(text: &str) -> ParseResult<String> {
    let url = text.trim();
    if !url.starts_with("https://") || !url.chars().all(|c| c.is_ascii_graphic()) {
        return Err(format!(
            "{}: expected an HTTPS URL, such as {DEFAULT_DIRECTORY}",
            quote(text)
        ));
    }
    Ok(url.to_owned())
}

/// Parses a URL that has no path. ntfy clients do not accept a base URL with a path.
pub(super) fn parse_origin(text: &str) -> ParseResult<String> {
    let bare = text.trim().trim_end_matches('/');
    let is_origin = |url: &Url| {
        let origin = format!("{}/", url.origin().ascii_serialization());
        matches!(url.scheme(), "http" | "https") && url.as_str() == origin
    };
    match Url::parse(bare) {
        // The parser also accepts a URL without its slashes, which other programs do not.
        Ok(url) if is_origin(&url) && bare.contains("://") => Ok(bare.to_owned()),
        _ => Err(format!(
            "{}: expected a URL with a scheme and no path, such as https://hub.example.org",
            quote(text)
        )),
    }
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

pub(super) fn parse_watchdog(text: &str) -> ParseResult<WatchdogUrl> {
    text.parse().map_err(|Invalid(error)| error)
}

pub(super) fn parse_proxy(text: &str) -> ParseResult<OutboundProxy> {
    text.parse().map_err(|Invalid(error)| error)
}

pub(super) fn parse_issuer(text: &str) -> ParseResult<String> {
    check_oidc_url(text)?;
    Ok(text.to_owned())
}

pub(super) fn parse_tls_keyword(word: &str) -> ParseResult<&'static str> {
    let keywords = [SELF_SIGNED, REQUIRED, NATS_FIRST];
    let known = keywords.into_iter().find(|known| *known == word);
    known.ok_or_else(|| {
        let expected = keywords.join(", ");
        format!("{}: expected one or more of {expected}", quote(word))
    })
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

pub(super) fn parse_join_addrs(text: &str) -> ParseResult<Vec<JoinAddr>> {
    let addrs = text
        .split(',')
        .map(|item| parse_join_addr(item.trim()))
        .collect::<ParseResult<Vec<_>>>()?;
    if addrs.len() > MAX_JOIN_ADDRS {
        return Err(format!(
            "too many addresses ({}): the limit is {MAX_JOIN_ADDRS}, and one is enough to \
             discover the other servers",
            addrs.len()
        ));
    }
    Ok(addrs)
}

fn parse_join_addr(text: &str) -> ParseResult<JoinAddr> {
    let invalid = || {
        format!(
            "{}: expected a host name or IP address with an optional port, such as \
             beta.example:{DEFAULT_PEER_PORT}, 192.0.2.7 or [2001:db8::7]:{DEFAULT_PEER_PORT}",
            quote(text)
        )
    };
    let parse_port = |port: &str| port.parse().ok().filter(|port| *port != 0);

    // An IPv6 address contains colons, so it needs brackets if a port follows.
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']').ok_or_else(invalid)?;
        let port = match after.strip_prefix(':') {
            Some(port) => parse_port(port).ok_or_else(invalid)?,
            None if after.is_empty() => DEFAULT_PEER_PORT,
            None => return Err(invalid()),
        };
        host.parse::<Ipv6Addr>().map_err(|_| invalid())?;
        (host, port)
    } else if text.parse::<Ipv6Addr>().is_ok() {
        (text, DEFAULT_PEER_PORT)
    } else {
        match text.rsplit_once(':') {
            Some((host, port)) => (host, parse_port(port).ok_or_else(invalid)?),
            None => (text, DEFAULT_PEER_PORT),
        }
    };

    let ip: Option<IpAddr> = host.parse().ok();
    if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
        return Err(format!(
            "{} is not a unicast address; specify the address of one server",
            quote(text)
        ));
    }
    if ip.is_none() && !is_host_name(host) {
        return Err(invalid());
    }
    Ok(JoinAddr {
        host: host.to_owned(),
        port,
    })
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

/// Returns `true` if `host` is a valid host name. An all-digit last label is rejected as a mistyped
/// IP address.
fn is_host_name(host: &str) -> bool {
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && !label.starts_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    let name = host.strip_suffix('.').unwrap_or(host);
    let last = name.rsplit('.').next().unwrap_or(name);
    name.len() <= MAX_HOST_BYTES
        && name.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}
