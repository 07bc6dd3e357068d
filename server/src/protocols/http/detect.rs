//! Recognises HTTP requests by their first line. On the ports of older systems they are refused. They must never be parsed
//! as commands: any web page can make a browser send a request to a hub on the same machine, and the lines of its body
//! would run.

use super::{HttpConnection, HttpContext};
use crate::net::connection::{Detection, Input, Protocol};
use crate::operations::Server;
use hubbub_hub::{TurnContext, Client, CloseReason};
use hubbub_shared::refusal::{Code, ProtocolError};
use std::sync::Arc;

/// A client that sent an HTTP request to a port of an older system.
struct RejectedRequest {
    server: Arc<Server>,
    client: Arc<Client>,
}

/// Checks whether a connection starts with an HTTP request.
pub fn detect(shared: &Arc<HttpContext>, client: &Arc<Client>, bytes: &[u8]) -> Detection {
    detect_with(bytes, || Box::new(HttpConnection::new(shared, client)))
}

/// The same for a port where it is not answered.
pub fn detect_and_reject(server: &Arc<Server>, client: &Arc<Client>, bytes: &[u8]) -> Detection {
    detect_with(bytes, || Box::new(RejectedRequest { server: server.clone(), client: client.clone() }))
}

fn detect_with(bytes: &[u8], start: impl FnOnce() -> Box<dyn Protocol>) -> Detection {
    match classify_first_line(bytes) {
        FirstLine::Other => Detection::No,
        FirstLine::Incomplete => Detection::Incomplete,
        FirstLine::Http => Detection::Yes(start()),
    }
}

impl Protocol for RejectedRequest {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        self.client.set_close_frame(rejection_response(input.unread()));
        let error = ProtocolError::new(Code::BadCommand, "it sent an HTTP request to a port of an older system");
        self.server.hub.close(&self.client, CloseReason::Error(error), turn);
        input.unread().len()
    }

    fn is_finished(&self) -> bool {
        !self.client.outbox.is_open()
    }
}

/// What a connection starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FirstLine {
    /// Possibly the beginning of an HTTP request line.
    Incomplete,
    /// An HTTP request line, with any method.
    Http,
    /// Something else.
    Other,
}

/// The methods for which the target need not be a path: those of HTTP itself.
const METHODS: [&[u8]; 10] =
    [b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH", b"PRI"];
/// The longest request line that is waited for. A guess: browsers send up to 2 MB, but servers accept 8 KiB.
const MAX_REQUEST_LINE: usize = 16 << 10;

/// Classifies the first bytes of a connection. A request line has the form `METHOD TARGET HTTP/VERSION`. No command
/// of the hub looks like that, because no name starts with a slash.
fn classify_first_line(bytes: &[u8]) -> FirstLine {
    let bytes = bytes.trim_ascii_start();
    let end = memchr::memchr(b'\n', bytes);
    let line = bytes[..end.unwrap_or(bytes.len())].trim_ascii_end();
    let (method, target) = match memchr::memchr(b' ', line) {
        Some(space) => (&line[..space], line[space..].trim_ascii_start()),
        None => (line, [].as_slice()),
    };
    let may_be_target = target.is_empty() || target.starts_with(b"/") || target.starts_with(b"*");
    if !method.iter().all(u8::is_ascii_graphic) || !(may_be_target || METHODS.contains(&method)) {
        return FirstLine::Other;
    }
    match end {
        // JSON, which may come without a line feed.
        None if method.starts_with(b"{") => FirstLine::Other,
        None if bytes.len() <= MAX_REQUEST_LINE => FirstLine::Incomplete,
        // Browsers ask before they send any other method.
        None if METHODS.contains(&method) && !target.is_empty() => FirstLine::Http,
        None => FirstLine::Other,
        Some(_) => match line.rsplit(|byte| *byte == b' ').next() {
            Some(version) if version.starts_with(b"HTTP/") && !target.is_empty() => FirstLine::Http,
            _ => FirstLine::Other,
        },
    }
}

/// The complete HTTP response to a request that starts with these bytes.
fn rejection_response(request: &[u8]) -> Box<[u8]> {
    let text =
        "This port of a Hubbub hub is for an older system. Send HTTP requests to the hub's client port.\n";
    // A response to HEAD has no body, only its length.
    let body = if request.trim_ascii_start().starts_with(b"HEAD ") { "" } else { text };
    let head = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n";
    format!("{head}Content-Length: {}\r\n\r\n{body}", text.len()).into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_lines_are_detected() {
        for line in [
            "GET / HTTP/1.1\r\n",
            "POST /?x=1 HTTP/1.0\n",
            "publish /ops HTTP/1.1\r\nHost: x\r\n\r\npublish ops hi\n",
            "OPTIONS * HTTP/1.1\r\n",
            "(x / HTTP/1.1\r\n",
            "CONNECT example.org:443 HTTP/1.1\r\n",
            "GET http://127.0.0.1:7411/ HTTP/1.1\r\n",
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            "\r\nGET / HTTP/1.1\r\n",
            "GET  /  HTTP/1.1 \r\n",
        ] {
            assert_eq!(classify_first_line(line.as_bytes()), FirstLine::Http, "{line:?}");
            // Nothing is decided before the end of the line, however it is split.
            let end = line.trim_start().find('\n').unwrap_or_default() + line.len() - line.trim_start().len();
            for split in 0..end {
                let actual = classify_first_line(&line.as_bytes()[..split]);
                assert!(actual == FirstLine::Incomplete, "{line:?} {split} {actual:?}");
            }
        }
    }

    #[test]
    fn method_may_start_with_brace() {
        assert_eq!(classify_first_line(b"{x / HTTP/1.1\r\n"), FirstLine::Http);
    }

    #[test]
    fn commands_are_not_detected_as_http() {
        for line in [
            "publish ops GET / HTTP/1.1\n",
            "publish ops HTTP/1.1\n",
            "ping\n",
            "/join ops\n",
            "subscribe *\n",
            "msg bob see /etc/motd\n",
            "{\"op\":\"ping\"}",
            "\0\0\0\u{2}{}",
        ] {
            assert_eq!(classify_first_line(line.as_bytes()), FirstLine::Other, "{line:?}");
        }
    }
}
