//! The GET requests of a check. ureq speaks HTTP/1.1, on connections that the check has made.

use super::check::RunningCheck;
use super::error::CheckError;
use super::{ProbeHeader, find_header};
use hubbub_shared::encoding::lossy;
use parking_lot::Mutex;
use std::fmt;
use std::io::{self, Read, Write};
use ureq::config::Config;
use ureq::http::uri::Authority;
use ureq::http::{Request, Response, Uri};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Body};
use url::Url;

/// The `User-Agent` of a probe that has no such header.
pub const USER_AGENT: &str = concat!("Hubbub/", env!("CARGO_PKG_VERSION"), " (probe)");

const MAX_REDIRECTS: usize = 10;
/// The longest URL that a redirect may lead to (RFC 9110, section 4.1).
const MAX_LOCATION_BYTES: usize = 8000;
/// The longest domain name (RFC 1035, section 2.3.4).
const MAX_HOST_BYTES: usize = 255;

/// How much of a body is read. A longer one counts as complete.
const MAX_BODY_BYTES: u64 = 1 << 20;
/// The size of the input buffer, which must exceed the response's headers.
const INPUT_BYTES: usize = 32 << 10;
/// The size of the output buffer, which must hold the longest line of a request.
const OUTPUT_BYTES: usize = 9 << 10;

/// How the media types start whose bodies are not meant to end.
const STREAM_TYPES: [&str; 5] = [
    "multipart/x-mixed-replace",
    "text/event-stream",
    "application/x-ndjson",
    "audio/",
    "video/",
];

impl RunningCheck<'_> {
    /// Requests `first`, follows its redirects, and reads the last response.
    pub(super) fn get(&mut self, first: &Url) -> Result<(), CheckError> {
        let mut url = first.clone();
        let mut headers = self.probe.headers.as_slice();
        for _ in 0..=MAX_REDIRECTS {
            let response = self.request(&url, headers)?;
            let Some(next) = redirect_target(&url, &response)? else {
                self.outcome.status = Some(response.status().as_u16());
                return self.read_body(response.into_body());
            };
            if !may_forward_headers(&url, &next) {
                headers = &[];
            }
            let origin = next.origin();
            self.redirected_to = (origin != first.origin()).then(|| origin.ascii_serialization());
            url = next;
        }
        self.redirected_to = None;
        Err(CheckError::RedirectLoop(MAX_REDIRECTS))
    }

    fn request(
        &mut self,
        url: &Url,
        headers: &[ProbeHeader],
    ) -> Result<Response<Body>, CheckError> {
        let mut request = Request::get(url.as_str());
        for header in headers {
            request = request.header(&header.name, &header.value);
        }
        if find_header(headers, "user-agent").is_none() {
            request = request.header("user-agent", USER_AGENT);
        }
        let request = request.body(()).map_err(|_| CheckError::InvalidAddress)?;

        let config = Config::builder()
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .max_response_header_size(INPUT_BYTES - 1);
        let agent = match self.sender.settings.http_override {
            Some(respond) => config.middleware(respond).build().new_agent(),
            None => {
                let connector = ReadyConnector(Mutex::new(Some(self.open(url, headers)?)));
                Agent::with_parts(config.build(), connector, NoResolver)
            }
        };
        agent
            .run(request)
            .map_err(|error| CheckError::from_http(error, self.timeout))
    }

    fn open(&mut self, url: &Url, headers: &[ProbeHeader]) -> Result<ProbeTransport, CheckError> {
        let is_tls = url.scheme() == "https";
        let stream: Box<dyn ByteStream> = if is_tls {
            // As in blackbox_exporter, `Host` also names the certificate, so that one server of a
            // site can be checked by its address.
            let host = find_header(headers, "host").and_then(|it| it.parse::<Authority>().ok());
            let name = host.as_ref().map(Authority::host).or(url.host_str());
            Box::new(self.connect_tls(url, name.unwrap_or_default())?)
        } else {
            Box::new(self.connect(url)?)
        };
        Ok(ProbeTransport {
            stream,
            buffers: LazyBuffers::new(1, OUTPUT_BYTES),
            has_answered: false,
            is_tls,
        })
    }

    /// Reads a body to its end or to [`MAX_BODY_BYTES`], which must come before the deadline. A
    /// stream, such as a camera's, need not end, and is read only if the caller wants it.
    fn read_body(&mut self, body: Body) -> Result<(), CheckError> {
        let media_type = body.mime_type().unwrap_or_default().to_ascii_lowercase();
        let is_stream = body.content_length().is_none()
            && STREAM_TYPES.iter().any(|it| media_type.starts_with(it));
        let charset = body.charset().and_then(lossy::declared_charset);
        let mut reader = body.into_reader().take(MAX_BODY_BYTES);
        let result = if self.wants_body {
            // A stream that times out still has a beginning.
            let mut bytes = Vec::new();
            let result = reader.read_to_end(&mut bytes);
            self.outcome.body = lossy::decode_as(&bytes, charset).into_owned();
            result.map(drop)
        } else if is_stream {
            Ok(())
        } else {
            io::copy(&mut reader, &mut io::sink()).map(drop)
        };
        match result.map_err(|error| CheckError::from_http(error.into(), self.timeout)) {
            Err(CheckError::Timeout(_)) if is_stream => Ok(()),
            Err(CheckError::Timeout(timeout)) => Err(CheckError::SlowBody(timeout)),
            Err(CheckError::Closed | CheckError::Reset) => Err(CheckError::Truncated),
            result => result,
        }
    }
}

/// Returns where a response from `url` redirects to, if it does (RFC 9110, section 15.4).
fn redirect_target(url: &Url, response: &Response<Body>) -> Result<Option<Url>, CheckError> {
    if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
        return Ok(None);
    }
    let Some(location) = response.headers().get("location") else {
        return Ok(None);
    };
    let target = url.join(&String::from_utf8_lossy(location.as_bytes()));
    let target = target.ok().filter(is_requestable);
    target.map(Some).ok_or(CheckError::InvalidRedirect)
}

fn is_requestable(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && url.as_str().len() <= MAX_LOCATION_BYTES
        && url.host_str().is_some_and(|it| it.len() <= MAX_HOST_BYTES)
}

/// Returns `true` if a redirect stays at its origin, or only upgrades it to HTTPS.
fn may_forward_headers(from: &Url, to: &Url) -> bool {
    // A scheme's default port is `None`.
    from.host() == to.host()
        && from.port() == to.port()
        && (from.scheme() == "http" || to.scheme() == "https")
}

trait ByteStream: Read + Write + Send + Sync {}

impl<T: Read + Write + Send + Sync> ByteStream for T {}

/// A connection for one request. It ignores ureq's timeouts, because its stream has a deadline.
struct ProbeTransport {
    stream: Box<dyn ByteStream>,
    /// Only the output buffer is allocated at first, and only the input buffer once the answer starts.
    buffers: LazyBuffers,
    has_answered: bool,
    is_tls: bool,
}

impl fmt::Debug for ProbeTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeTransport")
    }
}

impl Transport for ProbeTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, len: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.write_all(&self.buffers.output()[..len])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let len = if self.has_answered {
            self.stream.read(self.buffers.input_append_buf())?
        } else {
            // The buffer is allocated on first use, so a server that hangs holds none.
            self.buffers = LazyBuffers::new(INPUT_BYTES, 1);
            let mut first = [0];
            let len = self.stream.read(&mut first)?;
            self.buffers.input_append_buf()[0] = first[0];
            self.has_answered = true;
            len
        };
        self.buffers.input_appended(len);
        Ok(len > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        self.is_tls
    }
}

/// Hands ureq a connection that is already open.
#[derive(Debug)]
struct ReadyConnector(Mutex<Option<ProbeTransport>>);

impl Connector for ReadyConnector {
    type Out = ProbeTransport;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        Ok(self.0.lock().take())
    }
}

/// Keeps ureq from resolving a host for a [`ReadyConnector`].
#[derive(Debug)]
struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        Ok(self.empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_stay_at_their_origin_or_its_upgrade() -> Result<(), url::ParseError> {
        for (from, to, expected) in [
            ("https://a.example/x", "https://a.example/y", true),
            ("http://a.example", "https://a.example", true),
            ("https://a.example", "http://a.example", false),
            ("https://a.example:8443", "http://a.example:8443", false),
            ("https://a.example", "https://a.example:8443", false),
            ("https://a.example", "https://www.a.example", false),
        ] {
            let actual = may_forward_headers(&from.parse()?, &to.parse()?);
            assert_eq!(actual, expected, "{from} to {to}");
        }
        Ok(())
    }
}
