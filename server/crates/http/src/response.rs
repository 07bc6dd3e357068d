//! Builds HTTP responses.

use super::error::HttpError;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hubbub_broker::{CommandResult, HttpReply};
use hubbub_shared::DenialReason;
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{self, HeaderValue, IntoHeaderName};
use serde::Serialize;
use std::io;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

/// The default `Retry-After` of status 503, in seconds. A few retries then outlast a restart of the
/// database, or the checks of a load balancer.
const RETRY_AFTER_S: u64 = 5;

/// A response with a type-erased body.
pub(super) type Response = hyper::Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Builder-style methods for [`Response`].
pub(super) trait ResponseExt: Sized {
    /// Sets the status.
    fn with_status(self, status: StatusCode) -> Self;
    /// Sets a header to a static value.
    fn with_header(self, name: impl IntoHeaderName, value: &'static str) -> Self;
    /// Sets a header, or does nothing if the value contains control characters.
    fn with_header_value(self, name: impl IntoHeaderName, value: impl TryInto<HeaderValue>)
    -> Self;
}

impl ResponseExt for Response {
    fn with_status(mut self, status: StatusCode) -> Response {
        *self.status_mut() = status;
        self
    }

    fn with_header(self, name: impl IntoHeaderName, value: &'static str) -> Response {
        self.with_header_value(name, HeaderValue::from_static(value))
    }

    fn with_header_value(
        mut self,
        name: impl IntoHeaderName,
        value: impl TryInto<HeaderValue>,
    ) -> Response {
        if let Ok(value) = value.try_into() {
            self.headers_mut().insert(name, value);
        }
        self
    }
}

/// Returns a response without a body.
pub(super) fn empty(status: StatusCode) -> Response {
    Response::default().with_status(status)
}

/// Returns a 200 response.
pub(super) fn ok(media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let body = Full::new(body.into()).map_err(|never| match never {});
    Response::new(body.boxed_unsync()).with_header(header::CONTENT_TYPE, media_type)
}

/// Returns a 200 response with one line of JSON.
pub(super) fn json(value: &impl Serialize) -> Response {
    // Most responses to a publish fit without growing the buffer.
    let mut body = Vec::with_capacity(512);
    serde_json::to_writer(&mut body, value).expect("all map keys in responses are strings");
    json_line(body)
}

/// Returns a streaming 200 response, chunked unless `Content-Length` is set. An error from `body`
/// aborts the connection.
pub(super) fn stream(
    media_type: &'static str,
    body: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Response {
    Response::new(StreamBody::new(body.map_ok(Frame::data)).boxed_unsync())
        .with_header(header::CONTENT_TYPE, media_type)
}

/// Returns a command's reply as JSON, or its error.
pub(super) fn reply(result: CommandResult) -> Response {
    match result {
        Ok(HttpReply::Published(reply)) => json(&reply),
        Ok(HttpReply::Scheduled(reply)) => json(&reply),
        Ok(HttpReply::Json(body)) => json_line(body),
        Err(rejection) => error(&rejection.into()),
    }
}

/// Returns an error response in ntfy's format.
pub(super) fn error(error: &HttpError) -> Response {
    error_with_body(error, json(&error.body()))
}

/// Gives `response` the status of `error` and the headers that accompany it, such as `Retry-After`.
/// For endpoints with their own error format.
pub(super) fn error_with_body(error: &HttpError, response: Response) -> Response {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = response.with_status(status);
    if error.reason == Some(DenialReason::LoginRequired) {
        response = response.with_header("hubbub-login", "required");
    }
    match (status, error.retry_after_s) {
        (StatusCode::METHOD_NOT_ALLOWED, _) => response.with_header(header::ALLOW, "POST, PUT"),
        (StatusCode::UPGRADE_REQUIRED, _) => response
            .with_header(header::UPGRADE, "websocket")
            .with_header(header::SEC_WEBSOCKET_VERSION, "13"),
        // Behind a load balancer, a new connection may reach a healthy server.
        (StatusCode::SERVICE_UNAVAILABLE, seconds) => response
            .with_header_value(header::RETRY_AFTER, seconds.unwrap_or(RETRY_AFTER_S))
            .with_header(header::CONNECTION, "close"),
        (_, Some(seconds)) => response.with_header_value(header::RETRY_AFTER, seconds),
        (_, None) => response,
    }
}

/// Returns a 200 response with the JSON in `body`, followed by a newline.
fn json_line(mut body: Vec<u8>) -> Response {
    body.push(b'\n');
    ok(JSON, body)
}
