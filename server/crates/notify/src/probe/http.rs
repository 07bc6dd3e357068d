//! The GET requests of a check, from its address to the end of the redirects.

use super::check::RunningCheck;
use super::cookies::CookieJar;
use super::error::CheckError;
use super::{ProbeHeader, client, compression, find_header};
use hyper::header::{ACCEPT, ACCEPT_ENCODING, COOKIE, HOST, HeaderName, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Request, Response};
use std::io::{Read, Write};
use ureq::config::Config;
use url::{Position, Url};

/// The `User-Agent` of a probe that has no such header.
pub const USER_AGENT: &str = concat!("Hubbub/", env!("CARGO_PKG_VERSION"), " (probe)");

/// As in the Fetch standard.
const MAX_REDIRECTS: usize = 20;
/// The longest URL that a redirect may lead to (RFC 9110, section 4.1).
const MAX_LOCATION_BYTES: usize = 8000;
/// The longest domain name (RFC 1035, section 2.3.4).
const MAX_HOST_BYTES: usize = 255;

impl RunningCheck<'_> {
    /// Requests `first`, follows its redirects, and reads the last response.
    pub(super) fn get(&mut self, first: &Url) -> Result<(), CheckError> {
        let mut url = first.clone();
        let mut headers = self.probe.headers.as_slice();
        let mut cookies = CookieJar::default();
        for _ in 0..=MAX_REDIRECTS {
            let site = named_site(&url, headers);
            let cookie = cookies.header(&site, find_header(headers, "cookie"));
            let response = self.send(&url, &site, build_request(&url, headers, cookie)?)?;

            let status = response.status().as_u16();
            let next = if self.plan.final_statuses.contains(&status) {
                None
            } else {
                redirect_target(&url, &response)?
            };
            let Some(next) = next else {
                self.outcome.status = Some(status);
                return self.read_body(response);
            };

            cookies.store(&site, response.headers());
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

    /// Sends `request` on a new connection to the host of `url`, which must be certified for `site`.
    fn send(
        &mut self,
        url: &Url,
        site: &Url,
        mut request: Request<()>,
    ) -> Result<Response<Box<dyn Read>>, CheckError> {
        if let Some(respond) = self.sender.settings.http_override {
            *request.uri_mut() = (url.as_str().parse()).map_err(|_| CheckError::InvalidAddress)?;
            let agent = Config::builder().middleware(respond).build().new_agent();
            return match agent.run(request) {
                Ok(response) => Ok(response.map(|body| Box::new(body.into_reader()) as _)),
                Err(ureq::Error::Timeout(_)) => Err(CheckError::Timeout(self.timeout)),
                Err(error) => Err(self.classify(error.into_io())),
            };
        }
        if url.scheme() == "http" {
            let stream = self.connect(url)?;
            return self.exchange(stream, request);
        }
        let name = site.host_str().unwrap_or_default();
        match self.connect_tls(url, name, vec![b"http/1.1".to_vec()]) {
            Ok(stream) => self.exchange(stream, request),
            Err(CheckError::NotTls) if self.redirected_to.is_none() => Err(CheckError::NotHttps),
            Err(error) => Err(error),
        }
    }

    fn exchange(
        &self,
        stream: impl Read + Write + 'static,
        request: Request<()>,
    ) -> Result<Response<Box<dyn Read>>, CheckError> {
        let response = client::send(stream, request).map_err(|error| self.classify(error))?;
        Ok(response.map(|body| Box::new(body) as _))
    }
}

/// Returns `url` with the host that a `Host` header names. That is the name of the certificate and
/// of the cookies, so that one server of a site can be checked by its address.
fn named_site(url: &Url, headers: &[ProbeHeader]) -> Url {
    let mut site = url.clone();
    if let Some(Ok(authority)) = find_header(headers, "host").map(str::parse::<Authority>) {
        let _ = site.set_host(Some(authority.host()));
    }
    site
}

/// Returns the request for `url`. The probe's `headers` replace the usual ones.
fn build_request(
    url: &Url,
    headers: &[ProbeHeader],
    cookie: Option<HeaderValue>,
) -> Result<Request<()>, CheckError> {
    let mut request = Request::get(&url[Position::BeforePath..Position::AfterQuery]);
    let defaults: [(HeaderName, &str); 4] = [
        (HOST, &url[Position::BeforeHost..Position::AfterPort]),
        (hyper::header::USER_AGENT, USER_AGENT),
        (ACCEPT, "*/*"),
        (ACCEPT_ENCODING, compression::ACCEPTED),
    ];
    for (name, value) in defaults {
        if find_header(headers, name.as_str()).is_none() {
            request = request.header(name, value);
        }
    }
    for ProbeHeader { name, value } in headers {
        if !name.eq_ignore_ascii_case(COOKIE.as_str()) {
            request = request.header(name, value);
        }
    }
    if let Some(cookie) = cookie {
        request = request.header(COOKIE, cookie);
    }
    request.body(()).map_err(|_| CheckError::InvalidAddress)
}

/// Returns where a response from `url` redirects to, if it does (RFC 9110, section 15.4).
fn redirect_target(
    url: &Url,
    response: &Response<Box<dyn Read>>,
) -> Result<Option<Url>, CheckError> {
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
        && url
            .host_str()
            .is_some_and(|host| host.len() <= MAX_HOST_BYTES)
}

/// Returns `true` if a redirect stays at its origin, or only upgrades it to HTTPS.
fn may_forward_headers(from: &Url, to: &Url) -> bool {
    // A scheme's default port is `None`.
    from.host() == to.host()
        && from.port() == to.port()
        && (from.scheme() == "http" || to.scheme() == "https")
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
