//! The HTTP client, and the classification of its responses.

use crate::address::{Network, is_public};
use crate::endpoint::PostUrl;
use crate::outcome::{SendOutcome, Verdict, redact};
use crate::proxy::{OutboundProxy, TunnelConnector};
use crate::tls::HttpsConnector;
use crate::transport::TransportOptions;
use hubbub_shared::clock;
use hubbub_shared::encoding::tree;
use hubbub_shared::message::alert::HOPS_HTTP_HEADER;
use hubbub_shared::protocol::error::FaultySetting;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use rustls::ClientConfig;
use std::collections::HashMap;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use ureq::config::Config;
use ureq::http::{self, StatusCode, Uri};
use ureq::middleware::MiddlewareNext;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{Connector, NextTimeout, TcpConnector};
use ureq::{Agent, Body, SendBody};

const USER_AGENT: &str = concat!("Hubbub/", env!("CARGO_PKG_VERSION"));

pub(crate) const FORM_HEADER: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

/// How much of a response body is read. After a longer body, the connection is not reused.
const MAX_BODY_BYTES: u64 = 16 << 10;
/// How long to wait for a response body.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of each of a connection's buffers, which also limits the response headers.
const BUFFER_BYTES: usize = 32 << 10;

const MAX_IDLE_CONNECTIONS: usize = 128;
const MAX_IDLE_CONNECTIONS_PER_HOST: usize = 64;

/// How long resolved addresses are reused. ureq resolves before it consults its pool, which would
/// otherwise cost a thread and a DNS query for each request.
const DNS_CACHE_TTL: Duration = Duration::from_secs(5);
const MAX_DNS_CACHE_ENTRIES: usize = 256;
/// How long to try a name that the outbound proxy can resolve instead. A network whose only way out
/// is the proxy may never answer.
const OPTIONAL_DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after a 429 response that does not specify one.
const DEFAULT_RATE_LIMIT_DELAY: Duration = Duration::from_secs(60);
const MIN_RETRY_AFTER: Duration = Duration::from_secs(1);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(86_400);

/// A function that responds to all HTTP requests in place of the network, for simulations.
pub type HttpOverride = fn(
    http::Request<SendBody<'_>>,
    MiddlewareNext<'_>,
) -> Result<http::Response<Body>, ureq::Error>;

/// Returns a client for a service that the operator has configured. It follows no redirects, and
/// treats no status as an error. Blocks while it loads the system's root certificates.
pub fn http_agent(proxy: Option<OutboundProxy>, http_override: Option<HttpOverride>) -> Agent {
    let options = TransportOptions {
        timeout: Duration::MAX,
        extra_roots: Vec::new(),
        proxy,
    };
    let client = HttpClient::new(options, http_override);
    client.agent(Network::Any).clone()
}

/// Returns the delay for which a `Retry-After` header asks, limited to between a second and a day.
pub fn retry_after(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers.get("retry-after")?.to_str().ok()?;
    parse_retry_after(text, clock::wall().try_into().ok()?)
}

/// An HTTP client with one connection pool for each [`Network`], so that a restricted delivery
/// never reuses an unrestricted connection.
pub(crate) struct HttpClient {
    options: TransportOptions,
    tls: OnceLock<Arc<ClientConfig>>,
    public: OnceLock<Agent>,
    any: OnceLock<Agent>,
}

/// A POST request, or a GET request if it has no body.
pub(crate) struct PostRequest<'a> {
    pub(crate) endpoint: &'a PostUrl,
    pub(crate) headers: &'a [(&'a str, &'a str)],
    pub(crate) body: Option<&'a [u8]>,
    pub(crate) network: Network,
    pub(crate) hops: u8,
    pub(crate) deadline: Instant,
}

pub(crate) struct PostResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: http::HeaderMap,
    /// The delay that the service asked for.
    pub(crate) retry_after: Option<Duration>,
    /// The start of the body, which may contain secrets.
    body: Vec<u8>,
    /// The start of the body, without secrets.
    redacted: String,
}

impl HttpClient {
    pub(crate) fn new(
        options: TransportOptions,
        http_override: Option<HttpOverride>,
    ) -> HttpClient {
        let agent = || match http_override {
            Some(respond) => Config::builder()
                .middleware(respond)
                .build()
                .new_agent()
                .into(),
            None => OnceLock::new(),
        };
        HttpClient {
            options,
            tls: OnceLock::new(),
            public: agent(),
            any: agent(),
        }
    }

    /// Returns the deadline of an attempt that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        clock::now() + self.options.timeout
    }

    /// Sends a request.
    ///
    /// # Errors
    ///
    /// Returns the outcome of the attempt if there was no response.
    pub(crate) fn post(&self, request: &PostRequest<'_>) -> Result<PostResponse, SendOutcome> {
        let agent = self.agent(request.network);
        let build = || {
            let url = request.endpoint.url().as_str();
            let builder = match request.body {
                Some(_) => agent.post(url),
                None => agent.get(url).force_send_body(),
            };
            let mut builder = builder.header(HOPS_HTTP_HEADER, u16::from(request.hops));
            for &(name, value) in request.headers {
                builder = builder.header(name, value);
            }
            if let Some(value) = request.endpoint.authorization() {
                builder = builder.header("authorization", value);
            }
            let time_left = request.deadline.saturating_duration_since(clock::now());
            builder.config().timeout_global(Some(time_left))
        };

        let body = request.body.unwrap_or_default();
        let result = match build().build().send(body) {
            // The server may have closed a pooled connection just as it was reused.
            Err(error) if is_disconnect(&error) => {
                build().max_idle_age(Duration::ZERO).build().send(body)
            }
            result => result,
        };
        let secrets = request.endpoint.secrets();
        let mut response = result.map_err(|error| self.failure(&error, secrets))?;

        let mut body = Vec::new();
        // After an error, `body` holds what has arrived.
        let _ = response
            .body_mut()
            .as_reader()
            .take(MAX_BODY_BYTES)
            .read_to_end(&mut body);
        Ok(PostResponse {
            status: response.status(),
            retry_after: retry_after(response.headers()),
            headers: response.into_parts().0.headers,
            redacted: redact(&String::from_utf8_lossy(&body), secrets),
            body,
        })
    }

    fn agent(&self, network: Network) -> &Agent {
        let agent = match network {
            Network::Public => &self.public,
            Network::Any => &self.any,
        };
        agent.get_or_init(|| {
            let config = Config::builder()
                .https_only(network == Network::Public)
                .proxy(None)
                .max_redirects(0)
                .http_status_as_error(false)
                .user_agent(USER_AGENT)
                .no_delay(true)
                .timeout_recv_body(Some(BODY_TIMEOUT))
                .input_buffer_size(BUFFER_BYTES)
                .output_buffer_size(BUFFER_BYTES)
                .max_response_header_size(BUFFER_BYTES / 2)
                .max_idle_connections(MAX_IDLE_CONNECTIONS)
                .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS_PER_HOST)
                .build();
            let resolver = PolicyResolver {
                network,
                proxy: self.options.proxy.clone(),
                cache: Mutex::default(),
            };
            let tls = self.tls.get_or_init(|| self.options.load_tls_config());
            let tunnel = TunnelConnector {
                proxy: self.options.proxy.clone(),
                network,
                tls: tls.clone(),
            };
            let connector = tunnel
                .chain(TcpConnector::default())
                .chain(HttpsConnector(tls.clone()));
            Agent::with_parts(config, connector, resolver)
        })
    }

    fn failure(&self, error: &ureq::Error, secrets: &[String]) -> SendOutcome {
        let reason = match error {
            ureq::Error::Other(error) if error.is::<PrivateAddress>() => {
                return SendOutcome::rejected(&error.to_string());
            }
            // The messages of these errors can quote the URL.
            ureq::Error::BadUri(_) | ureq::Error::Http(_) | ureq::Error::RequireHttpsOnly(_) => {
                return SendOutcome::rejected("the URL or a request header is invalid");
            }
            ureq::Error::Timeout(_) => format!("timed out after {:?}", self.options.timeout),
            ureq::Error::Io(error) => {
                format!("connection failed: {}", redact(&error.to_string(), secrets))
            }
            error => redact(&error.to_string(), secrets),
        };
        SendOutcome::retry(&reason)
    }
}

impl PostResponse {
    /// Classifies the response by the rules that most services share.
    pub(crate) fn outcome(&self) -> SendOutcome {
        let verdict = match self.status.as_u16() {
            200..300 => Verdict::Accepted,
            300..400 => {
                return self.explained(
                    Verdict::Rejected,
                    "redirects are not followed; use the final URL as the target",
                );
            }
            410 => Verdict::Gone,
            429 => Verdict::Retry(self.retry_after.or(Some(DEFAULT_RATE_LIMIT_DELAY))),
            408 | 500..600 => Verdict::Retry(self.retry_after),
            _ => Verdict::Rejected,
        };
        self.with_verdict(verdict)
    }

    /// Like [`PostResponse::outcome`], for a service whose 401, 403 and 404 concern the credential or
    /// the recipient, and never one message.
    pub(crate) fn service_outcome(&self) -> SendOutcome {
        match self.status.as_u16() {
            401 | 403 | 404 => self.with_verdict(Verdict::Refused),
            _ => self.outcome(),
        }
    }

    /// Returns a [refusal](Verdict::Refused) that a wrong `setting` has caused.
    pub(crate) fn refusal(&self, setting: FaultySetting) -> SendOutcome {
        SendOutcome {
            setting: Some(setting),
            ..self.with_verdict(Verdict::Refused)
        }
    }

    /// Returns an outcome that quotes the status and the body.
    pub(crate) fn with_verdict(&self, verdict: Verdict) -> SendOutcome {
        self.explained(verdict, &self.redacted)
    }

    /// Returns an outcome with the status and an explanation in place of the body.
    pub(crate) fn explained(&self, verdict: Verdict, explanation: &str) -> SendOutcome {
        let reason = self.status.canonical_reason().unwrap_or_default();
        let status = format!("{} {reason}", self.status.as_u16());
        let mut outcome = if explanation.trim().is_empty() {
            SendOutcome::new(verdict, &status)
        } else {
            SendOutcome::new(verdict, &format!("{}: {explanation}", status.trim_end()))
        };
        outcome.setting =
            matches!(self.status.as_u16(), 401 | 403).then_some(FaultySetting::Secret);
        outcome
    }

    /// Returns the value at a JSON Pointer (RFC 6901) in the body.
    pub(crate) fn json_field(&self, pointer: &str) -> Option<serde_json::Value> {
        let json = tree::parse(&self.body).ok()?;
        json.pointer(pointer).cloned()
    }

    /// Returns the string at a JSON Pointer in the body.
    pub(crate) fn json_text(&self, pointer: &str) -> Option<String> {
        self.json_field(pointer)?.as_str().map(str::to_owned)
    }

    /// Returns `true` if the body is `text`, apart from surrounding whitespace.
    pub(crate) fn has_body(&self, text: &str) -> bool {
        self.body.trim_ascii() == text.as_bytes()
    }

    /// Takes the retry delay from a number of seconds in the body, if there is one.
    pub(crate) fn read_retry_after(&mut self, pointer: &str) {
        let seconds = self.json_field(pointer).and_then(|value| value.as_f64());
        self.retry_after = seconds.map(bounded_delay).or(self.retry_after);
    }
}

/// Encodes the body of a request with [`FORM_HEADER`].
pub(crate) fn encode_form(fields: &[(&str, &str)]) -> String {
    url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

/// Resolves hosts, and fails if any of their addresses is outside the permitted network. The
/// connection uses exactly the checked addresses, which defeats DNS rebinding.
///
/// Returns no addresses for a name that only the outbound proxy can resolve.
#[derive(Debug)]
struct PolicyResolver {
    network: Network,
    proxy: Option<OutboundProxy>,
    cache: Mutex<DnsCache>,
}

/// The expiry and the addresses for each host and port.
type DnsCache = HashMap<(String, u16), (Instant, Vec<SocketAddr>)>;

#[derive(Debug, thiserror::Error)]
#[error("the host has a private address, which only a target that an admin has added may reach")]
struct PrivateAddress;

impl PolicyResolver {
    fn lookup(
        &self,
        uri: &Uri,
        config: &Config,
        mut timeout: NextTimeout,
    ) -> Result<Vec<SocketAddr>, ureq::Error> {
        let host = uri.host().ok_or(ureq::Error::HostNotFound)?;
        let default_port = if uri.scheme_str() == Some("https") {
            443
        } else {
            80
        };
        let port = uri.port_u16().unwrap_or(default_port);
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }

        let key = (host.to_owned(), port);
        let now = clock::now();
        if let Some((expiry, addresses)) = self.cache.lock().get(&key)
            && now < *expiry
        {
            return Ok(addresses.clone());
        }

        let proxy = self.proxy.as_ref();
        let is_optional = proxy.is_some_and(|proxy| proxy.may_resolve(host, self.network));
        if is_optional {
            timeout.after = timeout.after.min(OPTIONAL_DNS_TIMEOUT.into());
        }
        let addresses = match DefaultResolver::default().resolve(uri, config, timeout) {
            Err(_) if is_optional => Vec::new(),
            resolved => resolved?.to_vec(),
        };

        let mut cache = self.cache.lock();
        cache.retain(|_, (expiry, _)| now < *expiry);
        if cache.len() < MAX_DNS_CACHE_ENTRIES {
            cache.insert(key, (now + DNS_CACHE_TTL, addresses.clone()));
        }
        Ok(addresses)
    }
}

impl Resolver for PolicyResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut resolved = self.empty();
        for address in self.lookup(uri, config, timeout)? {
            if self.network == Network::Public && !is_public(address.ip()) {
                return Err(ureq::Error::Other(Box::new(PrivateAddress)));
            }
            resolved.push(address);
        }
        Ok(resolved)
    }
}

fn is_disconnect(error: &ureq::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};

    let ureq::Error::Io(error) = error else {
        return false;
    };
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
    )
}

/// Parses a `Retry-After` header: a number of seconds, or a date (RFC 9110, section 10.2.3).
fn parse_retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    let seconds = match text.trim().parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => seconds,
        _ => {
            let date = DateTimeParser::new().parse_timestamp(text.trim()).ok()?;
            date.duration_since(now).as_secs_f64()
        }
    };
    Some(bounded_delay(seconds))
}

pub(crate) fn bounded_delay(seconds: f64) -> Duration {
    Duration::from_secs_f64(
        seconds.clamp(MIN_RETRY_AFTER.as_secs_f64(), MAX_RETRY_AFTER.as_secs_f64()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_and_bounded() {
        let now = "2015-10-21T07:28:00Z".parse().expect("the time is valid");
        for (text, seconds) in [
            ("120", Some(120)),
            ("0", Some(1)),
            ("99999999999999999999999", Some(86_400)),
            ("Wed, 21 Oct 2015 07:30:00 GMT", Some(120)),
            ("Tue, 20 Oct 2015 07:30:00 GMT", Some(1)),
            ("NaN", None),
            ("soon", None),
        ] {
            assert_eq!(
                parse_retry_after(text, now),
                seconds.map(Duration::from_secs),
                "{text}"
            );
        }
    }
}
