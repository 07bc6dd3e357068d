//! Checks whether a web site, a port, a host or a name server answers.
//!
//! [`Sender::check`](crate::Sender::check) makes one check of a [`Probe`]. Scheduling, and judging
//! the status and the body, are the caller's responsibility.

mod body;
mod budget;
mod check;
mod chunks;
mod client;
mod compression;
mod cookies;
mod dns;
mod error;
mod head;
mod http;
mod plan;
mod socket;
mod text;

pub use body::MAX_BODY_BYTES;
pub(crate) use budget::Budget;
pub use budget::{CheckPermit, Prognosis};
pub(crate) use check::ProbeTls;
pub use check::{CHECK_TIMEOUT, CheckOutcome};
pub use error::LocalError;
pub use http::USER_AGENT;
pub use plan::{BodyNeed, CheckPlan};

use crate::Invalid;
use crate::endpoint::PostUrl;
use hyper::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;
use url::{Host, Url};

const MAX_ADDRESS_BYTES: usize = 2048;
const MAX_HEADERS: usize = 16;
/// The limit for the names and values of all headers together.
const MAX_HEADER_BYTES: usize = 8192;

/// The headers that announce a request body, which a check does not send.
const BODY_HEADERS: [&str; 3] = ["content-length", "transfer-encoding", "expect"];

/// An address to check, and how to check it. Its serialized form contains secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// A normalized URL without user information.
    address: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<ProbeHeader>,
    #[serde(default)]
    insecure: bool,
    /// The time limit of a check in seconds, unless it is [`CHECK_TIMEOUT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeout_s: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ProbeHeader {
    name: String,
    value: String,
}

impl Probe {
    /// Parses an `http`, `https`, `tcp`, `tls`, `ping` or `dns` URL. Performs no I/O.
    ///
    /// Each of `headers` is `Name: value`, or a bare `Name`, which keeps its value in `previous`.
    /// The URL's user information becomes an `Authorization` header. With `insecure`, any
    /// certificate is accepted.
    ///
    /// # Errors
    ///
    /// Fails if the address or a header is malformed or too long, if an option does not apply to
    /// the scheme, or if a bare name has no value for the same scheme, host and port.
    pub fn parse(
        address: &str,
        headers: &[String],
        insecure: bool,
        previous: Option<&Probe>,
    ) -> Result<Probe, Invalid> {
        let (url, authorization) = parse_address(address.trim())?;
        let mut probe = Probe {
            address: url.to_string(),
            headers: Vec::new(),
            insecure,
            timeout_s: None,
        };
        if !headers.is_empty() && !probe.is_http() {
            return Err(Invalid::new(
                "headers need an HTTP address, such as https://shop.example.org",
            ));
        }
        // An `http` address can redirect to `https`.
        if insecure && matches!(url.scheme(), "tcp" | "ping" | "dns") {
            return Err(Invalid::new(
                "`insecure` needs an address with a certificate, such as https://nas.local",
            ));
        }

        let previous = previous.filter(|previous| previous.has_origin_of(address));
        for text in headers {
            match text.split_once(':') {
                Some((name, value)) => probe.add_header(name.trim(), value.trim())?,
                None if authorization.is_some()
                    && text.trim().eq_ignore_ascii_case("authorization") => {}
                None => probe.keep_header(text.trim(), previous)?,
            }
        }
        if let Some(value) = authorization {
            probe.add_header("Authorization", &value)?;
        }
        Ok(probe)
    }

    /// Sets the time limit of a check, in seconds. `None` stands for [`CHECK_TIMEOUT`].
    pub fn with_timeout(mut self, seconds: Option<u64>) -> Probe {
        self.timeout_s = seconds.filter(|seconds| *seconds != CHECK_TIMEOUT.as_secs());
        self
    }

    /// Checks that this system can run the probe.
    ///
    /// # Errors
    ///
    /// Fails for `ping` if the system refuses ICMP datagram sockets, and says how to allow them.
    pub fn check_allowed(&self) -> Result<(), Invalid> {
        if self.address.starts_with("ping:") && socket::is_ping_forbidden() {
            return Err(Invalid::new(
                "the server's system does not allow ping; allow it with `sysctl -w \
                 net.ipv4.ping_group_range='0 2147483647'` and a file in /etc/sysctl.d, or with \
                 `docker run --sysctl net.ipv4.ping_group_range='65532 65532'`, or probe a port, \
                 such as tcp://nas.local:22",
            ));
        }
        Ok(())
    }

    /// Returns the address without credentials. Its query may be a secret.
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// Returns the address without credentials and query. That of `dns` is no secret, and stays.
    pub fn public_address(&self) -> String {
        if self.is_dns() {
            return self.address();
        }
        let end = self.address.find('?').unwrap_or(self.address.len());
        self.address[..end].to_owned()
    }

    /// Returns `true` if `address` has the probe's scheme, host and port.
    pub fn has_origin_of(&self, address: &str) -> bool {
        let (Ok(own), Ok((other, _))) = (self.url(), parse_address(address.trim())) else {
            return false;
        };
        // `Url::origin` knows only the schemes of the web.
        own.scheme() == other.scheme()
            && own.host() == other.host()
            && own.port_or_known_default() == other.port_or_known_default()
    }

    /// Returns `true` if `other` looks the same, but has another query or another value in a header.
    pub fn differs_secretly(&self, other: &Probe) -> bool {
        let has_other_query =
            self.address != other.address && self.public_address() == other.public_address();
        has_other_query
            || self.headers != other.headers && self.header_names() == other.header_names()
    }

    /// Returns the names of the headers, as they were written.
    pub fn header_names(&self) -> Vec<String> {
        let names = self.headers.iter().map(|header| header.name.clone());
        names.collect()
    }

    /// Returns `true` if any certificate is accepted.
    pub fn is_insecure(&self) -> bool {
        self.insecure
    }

    /// Returns `true` if the scheme is `http` or `https`.
    pub fn is_http(&self) -> bool {
        self.address.starts_with("http")
    }

    /// Returns `true` if the scheme is `dns`.
    pub fn is_dns(&self) -> bool {
        self.address.starts_with("dns:")
    }

    /// Returns `true` if the scheme is `https` or `tls`.
    pub fn may_have_certificate(&self) -> bool {
        self.address.starts_with("https:") || self.address.starts_with("tls:")
    }

    /// Returns the time limit of a check, including all redirects.
    pub fn timeout(&self) -> Duration {
        self.timeout_s.map_or(CHECK_TIMEOUT, Duration::from_secs)
    }

    fn url(&self) -> Result<Url, url::ParseError> {
        Url::parse(&self.address)
    }

    fn keep_header(&mut self, name: &str, previous: Option<&Probe>) -> Result<(), Invalid> {
        // The error does not quote `name`, which may be a token that lacks its header's name.
        let Some(value) = previous.and_then(|previous| find_header(&previous.headers, name)) else {
            return Err(Invalid::new(
                "a header needs a value, such as \"Authorization: Bearer TOKEN\"; a stored value is \
                 kept only for the same scheme, host and port",
            ));
        };
        self.add_header(name, value)
    }

    fn add_header(&mut self, name: &str, value: &str) -> Result<(), Invalid> {
        let is_text = HeaderValue::try_from(value).is_ok_and(|value| value.to_str().is_ok());
        if HeaderName::try_from(name).is_err() || !is_text {
            return Err(Invalid::new(
                "a header must be one line of ASCII, such as `Authorization: Bearer TOKEN`",
            ));
        }
        if BODY_HEADERS.contains(&name.to_ascii_lowercase().as_str()) {
            return Err(Invalid(format!(
                "the header {name} describes a body, and a probe sends none"
            )));
        }
        if find_header(&self.headers, name).is_some() {
            return Err(Invalid(format!("the header {name} is given twice")));
        }

        self.headers.push(ProbeHeader {
            name: name.to_owned(),
            value: value.to_owned(),
        });
        let sizes = self.headers.iter().map(|it| it.name.len() + it.value.len());
        if self.headers.len() > MAX_HEADERS || sizes.sum::<usize>() > MAX_HEADER_BYTES {
            return Err(Invalid(format!(
                "a probe has at most {MAX_HEADERS} headers, of {} KiB in all",
                MAX_HEADER_BYTES >> 10
            )));
        }
        Ok(())
    }
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Probe({})", self.public_address())
    }
}

fn find_header<'a>(headers: &'a [ProbeHeader], name: &str) -> Option<&'a str> {
    let header = headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
    header.map(|header| header.value.as_str())
}

/// Returns the normalized URL, and the `Authorization` value for its user information.
fn parse_address(text: &str) -> Result<(Url, Option<String>), Invalid> {
    if let Some((scheme, _)) = text.split_once(':')
        && scheme.eq_ignore_ascii_case("dns")
    {
        return Ok((dns::normalize(text)?, None));
    }
    let Some((_, rest)) = text.split_once("://") else {
        return Err(invalid_address("has no scheme"));
    };
    if has_split_password(rest) {
        return Err(Invalid::new(
            "the address has an @ after its host; percent-encode a password, with %2F for /, %23 \
             for # and %3F for ?, or write an @ in the path as %40",
        ));
    }
    let mut url =
        Url::parse(text).map_err(|error| invalid_address(&format!("is invalid ({error})")))?;
    if url.as_str().len() > MAX_ADDRESS_BYTES {
        return Err(invalid_address("is too long"));
    }

    let has_extras = !matches!(url.path(), "" | "/")
        || url.query().is_some()
        || url.fragment().is_some()
        || url.authority().contains('@');
    match (url.scheme(), url.port()) {
        (_, Some(0)) => return Err(invalid_address("has the port 0")),
        ("http" | "https", _) => {
            let endpoint = PostUrl::parse(url.as_str())?;
            let authorization = endpoint.authorization().map(str::to_owned);
            return Ok((endpoint.url().clone(), authorization));
        }
        ("tcp", None) => return Err(invalid_address("needs a port")),
        ("ping", Some(_)) => return Err(invalid_address("cannot have a port")),
        ("tcp" | "tls" | "ping", _) if !has_extras => {}
        ("tcp" | "tls" | "ping", _) => return Err(invalid_address("cannot have a path or a user")),
        _ => return Err(invalid_address("has an unknown scheme")),
    }

    // The URL parser normalizes hosts only for the schemes of the web.
    Host::parse(url.host_str().unwrap_or_default())
        .and_then(|host| url.set_host(Some(&host.to_string())))
        .map_err(|error| invalid_address(&format!("is invalid ({error})")))?;
    url.set_path("");
    Ok((url, None))
}

/// Returns `true` if an address without its scheme looks like `USER:PASS/WORD@HOST`. A URL parser
/// takes that user for the host and the password for the port and the path, which alerts show.
fn has_split_password(address: &str) -> bool {
    let end = address.find(['/', '\\', '?', '#']).unwrap_or(address.len());
    let (authority, rest) = address.split_at(end);
    let Some((user, _)) = authority.split_once(':') else {
        return false;
    };
    if user.starts_with('[') || user.parse::<Ipv4Addr>().is_ok() {
        return false;
    }

    // A query may hold a mail address, and a segment may be a handle, as in `/@ann`.
    let path = match rest.split_once('?') {
        Some((path, _)) if !path.is_empty() => path,
        _ => rest,
    };
    path.replace("/@", "").contains('@')
}

fn invalid_address(problem: &str) -> Invalid {
    Invalid(format!(
        "the address {problem}; use one such as https://shop.example.org, tcp://db.local:5432, \
         tls://mail.example.org:993, ping://192.168.1.1 or dns:example.org"
    ))
}
