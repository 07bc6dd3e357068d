//! The target of all outgoing HTTP requests.

use crate::{executor, wait};
use hubbub_notify::{SEND_TIMEOUT, probe};
use hubbub_tests::environment::receiver::{Request, Response};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read};
use std::time::Duration;
use ureq::middleware::MiddlewareNext;
use ureq::{Body, SendBody, Timeout, http};

const RESPONSE_TIME: Duration = Duration::from_millis(5);

/// Records the requests to every host by path, and accepts them unless told otherwise.
pub struct Receiver;

#[derive(Default)]
struct Endpoint {
    response: Option<Response>,
    body: String,
    is_exhausted: bool,
    headers: Vec<(&'static str, &'static str)>,
    /// Responses with their bodies that come first, and are used once each.
    queued: VecDeque<(Response, String)>,
    /// The requests that the test has not taken yet.
    requests: VecDeque<Request>,
}

thread_local! {
    static ENDPOINTS: RefCell<BTreeMap<String, Endpoint>> = RefCell::default();
}

impl Receiver {
    /// Returns the URL of `path`, which has no leading slash.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:8080/{path}")
    }

    /// Sets the response to future requests for `path`. A request that is held always times out.
    pub fn respond(&self, path: &str, response: Response) {
        with_endpoint(path, |endpoint| endpoint.response = Some(response));
    }

    /// Answers one request for `path` in this way, after those of earlier calls.
    pub fn respond_once(&self, path: &str, response: Response, body: &str) {
        with_endpoint(path, |endpoint| {
            endpoint.queued.push_back((response, body.to_owned()));
        });
    }

    /// Sets whether the hub's system lacks the memory to make requests for `path`.
    pub fn set_exhausted(&self, path: &str, is_exhausted: bool) {
        with_endpoint(path, |endpoint| endpoint.is_exhausted = is_exhausted);
    }

    /// Sets the body of future responses for `path`.
    pub fn set_body(&self, path: &str, body: &str) {
        with_endpoint(path, |endpoint| body.clone_into(&mut endpoint.body));
    }

    /// Sets the headers of future responses for `path`.
    pub fn set_headers(&self, path: &str, headers: &[(&'static str, &'static str)]) {
        with_endpoint(path, |endpoint| endpoint.headers = headers.to_vec());
    }

    /// Removes and returns the oldest request for `path`, waiting for one if necessary.
    #[track_caller]
    pub fn next(&self, path: &str) -> Request {
        wait::until(&format!("a request for /{path}"), || {
            with_endpoint(path, |endpoint| endpoint.requests.pop_front())
        })
    }

    /// Removes and returns the requests for `path` that have arrived so far.
    pub fn take(&self, path: &str) -> Vec<Request> {
        with_endpoint(path, |endpoint| endpoint.requests.drain(..).collect())
    }
}

pub(crate) fn reset() {
    ENDPOINTS.take();
}

/// Records and answers one request.
pub(crate) fn serve(
    request: http::Request<SendBody<'_>>,
    _: MiddlewareNext<'_>,
) -> Result<http::Response<Body>, ureq::Error> {
    let (head, content) = request.into_parts();
    if with_endpoint(&head.uri.path()[1..], |endpoint| endpoint.is_exhausted) {
        return Err(io::Error::from(ErrorKind::OutOfMemory).into());
    }
    let mut body = Vec::new();
    content.into_reader().read_to_end(&mut body)?;
    let headers = head.headers.iter().map(|(name, value)| {
        (
            name.to_string(),
            String::from_utf8_lossy(value.as_bytes()).into_owned(),
        )
    });
    let (response, body) = with_endpoint(&head.uri.path()[1..], |endpoint| {
        let usual = endpoint.response.unwrap_or(Response::OK);
        let queued = endpoint.queued.pop_front();
        let (response, response_body) = queued.unwrap_or((usual, endpoint.body.clone()));
        endpoint.requests.push_back(Request {
            headers: headers.collect(),
            body,
            response,
        });
        (response, response_body)
    });
    log::info!("{} {}: {response:?}", head.method, head.uri.path());

    let mut builder = http::Response::builder();
    for (name, value) in with_endpoint(&head.uri.path()[1..], |endpoint| endpoint.headers.clone()) {
        builder = builder.header(name, value);
    }
    let builder = match response {
        Response::Status(status) => builder.status(status),
        Response::RetryAfter(seconds) => builder.status(503).header("retry-after", seconds),
        Response::Hold => {
            executor::elapse(match head.headers.get("user-agent") {
                Some(agent) if agent == probe::USER_AGENT => probe::CHECK_TIMEOUT,
                _ => SEND_TIMEOUT,
            });
            return Err(ureq::Error::Timeout(Timeout::Global));
        }
        Response::Refuse => return Err(io::Error::from(ErrorKind::ConnectionRefused).into()),
    };
    executor::elapse(RESPONSE_TIME);
    Ok(builder.body(Body::builder().data(body))?)
}

fn with_endpoint<T>(path: &str, f: impl FnOnce(&mut Endpoint) -> T) -> T {
    ENDPOINTS.with_borrow_mut(|endpoints| f(endpoints.entry(path.to_owned()).or_default()))
}
