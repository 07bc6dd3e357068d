//! A minimal HTTP/1.1 client that gives tests control over the raw request.

use crate::client::socket::Socket;
use crate::hub::Hub;
use serde_json::Value;

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u32,
    /// The status line and headers, one per line.
    pub head: String,
    pub body: String,
}

impl Response {
    /// Parses the body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Asserts status 200 and parses the body as JSON.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.json()
    }

    /// Returns the numeric error code in the body, and asserts that it matches the status.
    #[track_caller]
    pub fn code(&self) -> u64 {
        let code = self.json()["code"].as_u64().unwrap_or_default();
        let status = if code == 50701 { 503 } else { code / 100 };
        assert_eq!(u64::from(self.status), status, "{self:?}");
        code
    }
}

/// Sends a request on an existing connection and reads the response.
pub fn request_on(
    socket: &mut Socket,
    method_and_path: &str,
    headers: &[&str],
    body: impl AsRef<[u8]>,
) -> Response {
    let body = body.as_ref();
    let has_host = headers.iter().any(|header| header.starts_with("Host:"));
    let host = if has_host {
        ""
    } else {
        "Host: localhost:7411\r\n"
    };
    let headers: String = headers
        .iter()
        .map(|header| format!("{header}\r\n"))
        .collect();
    let head = format!(
        "{method_and_path} HTTP/1.1\r\n{host}{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    socket.send([head.as_bytes(), body].concat());

    if method_and_path.starts_with("HEAD ") {
        let head = self::head(socket);
        return Response {
            status: status(&head),
            head,
            body: String::new(),
        };
    }
    read(socket)
}

/// Reads one response.
pub fn read(socket: &mut Socket) -> Response {
    let head = head(socket);
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    let length = length
        .and_then(|length| length.parse().ok())
        .unwrap_or_default();
    let body = String::from_utf8(socket.bytes(length)).expect("response body is not UTF-8");
    Response {
        status: status(&head),
        head,
        body,
    }
}

fn status(head: &str) -> u32 {
    head.split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .expect("invalid status line")
}

/// Reads the status line and headers. If the body is chunked, switches the socket to chunk
/// decoding.
pub fn head(socket: &mut Socket) -> String {
    let lines = std::iter::from_fn(|| socket.line()).take_while(|line| !line.trim().is_empty());
    let head = lines.fold(String::new(), |head, line| head + line.trim_end() + "\n");
    if head.contains("Transfer-Encoding: chunked") {
        socket.decode_chunks();
    }
    head
}

impl Hub {
    /// Sends an HTTP request on a new connection.
    pub fn http(
        &self,
        method_and_path: &str,
        headers: &[&str],
        body: impl AsRef<[u8]>,
    ) -> Response {
        request_on(&mut self.socket(), method_and_path, headers, body)
    }

    /// Opens a streaming `GET` request, and returns the socket positioned at the start of the body.
    pub fn stream(&self, path: &str, headers: &[&str]) -> Socket {
        let mut socket = self.socket();
        let headers: String = headers
            .iter()
            .map(|header| format!("{header}\r\n"))
            .collect();
        socket.send(format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"
        ));
        let head = head(&mut socket);
        assert!(
            head.starts_with("HTTP/1.1 200 ") || head.starts_with("HTTP/1.1 101 "),
            "{head}"
        );
        socket
    }
}
