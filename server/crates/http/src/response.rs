//! Response builders, and the conversion of command replies to HTTP responses.

use super::error::HttpError;
use crate::ntfy::message;
use bytes::{Buf, BufMut, Bytes};
use futures::{Stream, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hubbub_hub::Format;
use hubbub_shared::clock;
use hubbub_shared::encoding::{Outgoing, json};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::reply::{PublishedReply, Reply};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{self, HeaderValue, IntoHeaderName};
use serde::Serialize;
use std::io;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

/// The output format of HTTP clients. It writes each command reply as a binary header and a JSON
/// body, which [`decode_reply`] converts to a response.
///
/// HTTP does not need command ids to match replies to requests, so the id has another use here. If
/// a command has an id, the reply is encoded as an ntfy message, and the id holds that message's
/// pre-encoded JSON fields, except for `id` and `time`.
pub(super) static REPLY_FORMAT: Format = Format::replies_only("http", encode_reply);

/// The length in bytes of an encoded reply's header, which holds the status, the `Retry-After`
/// value (or [`NO_RETRY_AFTER`]) and the body length.
const REPLY_HEADER_LEN: usize = 2 + 8 + 8;
const NO_RETRY_AFTER: u64 = u64::MAX;
/// The default `Retry-After` of status 503. A few retries then outlast a restart of the database, or
/// the checks of a load balancer.
const RETRY_AFTER_S: u64 = 5;

/// A response with a type-erased body.
pub(super) type Response = hyper::Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Builder-style methods for [`Response`].
pub(super) trait ResponseExt: Sized {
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
    let mut body = Vec::new();
    push_json(value, &mut body);
    ok(JSON, body)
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

/// Returns an error response.
pub(super) fn error(error: &HttpError) -> Response {
    error_with_body(error, ok(JSON, error.to_json()))
}

/// Gives `response` the status and headers of `error`, for endpoints with their own error format.
pub(super) fn error_with_body(error: &HttpError, response: Response) -> Response {
    with_status_and_headers(response, error.status() as u16, error.retry_after_s)
}

/// Converts a command's reply back to an [`HttpError`] if the command has failed.
pub(super) async fn into_result(reply: Response) -> Result<Response, HttpError> {
    if reply.status().is_success() {
        return Ok(reply);
    }

    let (head, body) = reply.into_parts();
    let body = body.collect().await.unwrap_or_default().to_bytes();
    let retry_after = head.headers.get(header::RETRY_AFTER);
    Err(HttpError {
        retry_after_s: retry_after.and_then(|value| value.to_str().ok()?.parse().ok()),
        ..HttpError::from_json(&body)
    })
}

/// Sets the status and the headers that accompany it, such as `Allow` or `Retry-After`.
fn with_status_and_headers(
    response: Response,
    status: u16,
    retry_after_s: Option<u64>,
) -> Response {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let response = response.with_status(status);
    match (status, retry_after_s) {
        (StatusCode::METHOD_NOT_ALLOWED, _) => response.with_header(header::ALLOW, "POST, PUT"),
        (StatusCode::UPGRADE_REQUIRED, _) => response
            .with_header(header::UPGRADE, "websocket")
            .with_header(header::SEC_WEBSOCKET_VERSION, "13"),
        // A new connection may lead to a server that is better off.
        (StatusCode::SERVICE_UNAVAILABLE, seconds) => response
            .with_header_value(header::RETRY_AFTER, seconds.unwrap_or(RETRY_AFTER_S))
            .with_header(header::CONNECTION, "close"),
        (_, Some(seconds)) => response.with_header_value(header::RETRY_AFTER, seconds),
        _ => response,
    }
}

/// Decodes the first reply in `bytes`, which were encoded with [`REPLY_FORMAT`]. Returns `None` if
/// the reply is incomplete.
pub(super) fn decode_reply(bytes: &mut Vec<u8>) -> Option<Response> {
    let mut reply_header = bytes.get(..REPLY_HEADER_LEN)?;
    let status = reply_header.get_u16();
    let retry_after_s = reply_header.get_u64();
    let length = reply_header.get_u64() as usize;
    let body = REPLY_HEADER_LEN..REPLY_HEADER_LEN + length;
    if bytes.len() < body.end {
        return None;
    }
    let response = ok(JSON, Bytes::from(std::mem::take(bytes)).slice(body));
    Some(with_status_and_headers(
        response,
        status,
        (retry_after_s != NO_RETRY_AFTER).then_some(retry_after_s),
    ))
}

fn encode_reply(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    out.put_bytes(0, REPLY_HEADER_LEN);
    let mut status = 200;
    let mut retry_after_s = None;
    match outgoing {
        Outgoing::Ok(Some(fields), Reply::Schedule(reply)) => {
            let at = chrono::DateTime::parse_from_rfc3339(&reply.at).unwrap_or_default();
            push_ntfy_reply(reply.id, at.timestamp_millis(), fields, out);
        }
        Outgoing::Ok(Some(fields), Reply::Published(reply)) => {
            push_ntfy_reply(reply.id, message::published_at_ms(reply.id), fields, out);
        }
        // A scheduled message was canceled.
        Outgoing::Ok(Some(fields), Reply::Done(_)) => {
            let now_ms = clock::unix_ms();
            push_ntfy_reply(MessageId::last_before(now_ms), now_ms, fields, out);
        }
        Outgoing::Published(Some(fields), _, published) => {
            push_ntfy_reply(
                published.id,
                message::published_at_ms(published.id),
                fields,
                out,
            );
        }
        Outgoing::Ok(None, reply) => push_json(reply, out),
        Outgoing::Published(None, _, published) => {
            let origin = published.origin.to_owned();
            let seq = published.seq;
            let id = published.id;
            push_json(
                &PublishedReply {
                    origin,
                    seq,
                    id,
                    subscribers: published.subscribers,
                },
                out,
            );
        }
        Outgoing::Response(_, _, payload) => {
            out.extend_from_slice(br#"{"data":"#);
            json::push_payload(*payload, out);
            out.extend_from_slice(b"}\n");
        }
        Outgoing::Error(_, rejection) | Outgoing::Closing(rejection, ..) => {
            let error = HttpError::from(*rejection);
            status = error.status() as u16;
            retry_after_s = error.retry_after_s;
            out.extend_from_slice(&error.to_json());
        }
        // Notices and other events are not replies to a request.
        _ => return out.truncate(start),
    }

    let (mut reply_header, body) = out[start..].split_at_mut(REPLY_HEADER_LEN);
    reply_header.put_u16(status);
    reply_header.put_u64(retry_after_s.unwrap_or(NO_RETRY_AFTER));
    reply_header.put_u64(body.len() as u64);
}

/// Appends a reply in the form of an ntfy message. `fields` is the pre-encoded remainder of the
/// JSON object.
fn push_ntfy_reply(id: MessageId, at_ms: i64, fields: &str, out: &mut Vec<u8>) {
    message::push_id_and_time(id, at_ms, out);
    out.extend_from_slice(fields.as_bytes());
    out.push(b'\n');
}

fn push_json(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, value).expect("all map keys in replies are strings");
    out.push(b'\n');
}
