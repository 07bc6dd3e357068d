//! Writes HTTP responses, and the replies of the hub as such: each request gets exactly one. Pure.

use super::ntfy::message;
use super::problem::Problem;
use hubbub_hub::{Format, Now};
use hubbub_shared::encoding::{json, Out};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::reply::{PublishedReply, Reply};
use serde::Serialize;

/// JSON.
pub const JSON: &str = "application/json";
/// Text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// How a client is written to that sends requests. The id of a command is what follows the time in a reply to ntfy's
/// clients, or nothing for all others.
pub static RESPONSES: Format = Format::replies_only("http", push_reply);

/// Any page may read what it was allowed to ask for: [`super::origin`] refuses the rest. Bodies contain untrusted
/// text, which a browser must not interpret as a script or a page.
const FOR_ALL: &str = "Access-Control-Allow-Origin: *\r\nX-Content-Type-Options: nosniff\r\n";

/// A response.
#[derive(Debug, Clone, Copy)]
pub struct Response<'a> {
    /// The status.
    pub status: u32,
    /// The media type of the body.
    pub kind: &'a str,
    /// Further headers, each with its line end.
    pub headers: &'a str,
    /// The body.
    pub body: &'a [u8],
}

impl<'a> Response<'a> {
    /// Everything went well.
    pub fn ok(kind: &'a str, body: &'a [u8]) -> Response<'a> {
        Response { status: 200, kind, headers: "", body }
    }

    /// Appends it. `is_head` leaves out the body: only its length was asked for.
    pub fn push(&self, is_head: bool, out: &mut Vec<u8>) {
        push_head(self.status, self.kind, self.headers, self.body.len(), out);
        if !is_head {
            out.extend_from_slice(self.body);
        }
    }
}

/// Appends the head of a response whose body has so many bytes.
pub fn push_head(status: u32, kind: &str, headers: &str, length: usize, out: &mut Vec<u8>) {
    push_status(status, out);
    let mut header = |name: &str, value: &str| {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(value.as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    header("Content-Type: ", kind);
    header("Content-Length: ", itoa::Buffer::new().format(length));
    out.extend_from_slice(FOR_ALL.as_bytes());
    out.extend_from_slice(headers.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends the head of a response whose body ends with the connection.
pub fn push_stream_head(kind: &str, out: &mut Vec<u8>) {
    push_status(200, out);
    // nginx would keep messages back without the last one.
    let head = "Cache-Control: no-cache\r\nConnection: close\r\nX-Accel-Buffering: no\r\n";
    out.extend_from_slice(format!("Content-Type: {kind}\r\n{FOR_ALL}{head}\r\n").as_bytes());
}

/// Appends what is answered to a request that failed.
pub fn push_problem(problem: &Problem, is_head: bool, out: &mut Vec<u8>) {
    let retry = problem.retry_s.map(|seconds| format!("Retry-After: {seconds}\r\n")).unwrap_or_default();
    let body = problem.to_json();
    Response { status: problem.status(), kind: JSON, headers: &retry, body: &body }.push(is_head, out);
}

/// The same as the last response of a connection.
pub fn push_last_problem(problem: &Problem, out: &mut Vec<u8>) {
    let body = problem.to_json();
    let retry = problem.retry_s.map(|seconds| format!("Retry-After: {seconds}\r\n")).unwrap_or_default();
    let headers = format!("Connection: close\r\n{retry}");
    Response { status: problem.status(), kind: JSON, headers: &headers, body: &body }.push(false, out);
}

fn push_status(status: u32, out: &mut Vec<u8>) {
    let reason = match status {
        101 => "Switching Protocols",
        200 => "OK",
        304 => "Not Modified",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        409 => "Conflict",
        413 => "Content Too Large",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        507 => "Insufficient Storage",
        _ => "",
    };
    let mut digits = itoa::Buffer::new();
    for part in ["HTTP/1.1 ", digits.format(status), " ", reason, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
}

fn push_reply(what: &Out<'_>, out: &mut Vec<u8>) {
    match what {
        Out::Ok(Some(about), Reply::Schedule(reply)) => {
            let at = chrono::DateTime::parse_from_rfc3339(&reply.at).unwrap_or_default();
            push_published(reply.id, at.timestamp_millis(), about, out);
        }
        Out::Ok(Some(about), Reply::Published(reply)) => {
            push_published(reply.id, message::wall_ms(reply.id), about, out);
        }
        // A scheduled message that was cancelled.
        Out::Ok(Some(about), Reply::Done(_)) => {
            let now_ms = Now::read().unix_ms;
            push_published(MessageId::before(now_ms), now_ms, about, out);
        }
        Out::Published(Some(about), _, published) => {
            push_published(published.id, message::wall_ms(published.id), about, out);
        }
        Out::Ok(None, reply) => push_json(reply, out),
        Out::Published(None, _, published) => {
            let (origin, seq, id) = (published.origin.to_owned(), published.seq, published.id);
            push_json(&PublishedReply { origin, seq, id, subscribers: published.subscribers }, out);
        }
        Out::Answered(_, _, answer) => {
            let mut body = br#"{"data":"#.to_vec();
            json::push_payload(*answer, &mut body);
            body.extend_from_slice(b"}\n");
            Response::ok(JSON, &body).push(false, out);
        }
        Out::Error(_, refusal) => push_problem(&Problem::from(*refusal), false, out),
        // Only connections that stay are told of anything that they have not asked for.
        _ => {}
    }
}

fn push_published(id: MessageId, at_ms: i64, about: &str, out: &mut Vec<u8>) {
    let mut body = Vec::with_capacity(64 + about.len());
    message::push_id(id, at_ms, &mut body);
    body.extend_from_slice(about.as_bytes());
    body.push(b'\n');
    Response::ok(JSON, &body).push(false, out);
}

/// Appends a response with a value as JSON.
pub fn push_json(value: &impl Serialize, out: &mut Vec<u8>) {
    let mut body = serde_json::to_vec(value).expect("replies hold no maps with odd keys");
    body.push(b'\n');
    Response::ok(JSON, &body).push(false, out);
}
