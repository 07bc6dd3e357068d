//! Recognizes an HTTP request by its first line, and rejects it where HTTP is not served.

/// The classification of a connection's first line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstLine {
    /// Possibly the beginning of an HTTP request line.
    Incomplete,
    /// An HTTP request line, with any method.
    Http,
    /// Not an HTTP request line.
    Other,
}

/// The standard HTTP methods, which are recognized even if the target is not a path.
const METHODS: [&[u8]; 10] = [
    b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH", b"PRI",
];
/// The maximum number of bytes to buffer while waiting for the end of the request line. Browsers
/// send lines of up to 2 MB, but servers typically accept only 8 KiB.
const MAX_REQUEST_LINE: usize = 16 << 10;

/// Classifies the first bytes of a connection.
///
/// A request line has the form `METHOD TARGET HTTP/VERSION`. No hub command has that form, because
/// names cannot start with a slash.
pub fn classify_first_line(bytes: &[u8]) -> FirstLine {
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
        // JSON may arrive without a trailing newline.
        None if method.starts_with(b"{") => FirstLine::Other,
        None if bytes.len() <= MAX_REQUEST_LINE => FirstLine::Incomplete,
        // The line is too long to buffer, so decide by the method alone. Only standard methods need
        // checking, because a browser sends a CORS preflight (`OPTIONS`) before it uses any other
        // method.
        None if METHODS.contains(&method) && !target.is_empty() => FirstLine::Http,
        None => FirstLine::Other,
        Some(_) => match line.rsplit(|byte| *byte == b' ').next() {
            Some(version) if version.starts_with(b"HTTP/") && !target.is_empty() => FirstLine::Http,
            _ => FirstLine::Other,
        },
    }
}

/// Builds a complete 400 response to a request that starts with `request`.
pub fn rejection_response(request: &[u8], content_type: &str, text: &str) -> Box<[u8]> {
    // A response to HEAD has a `Content-Length` but no body.
    let body = if request.trim_ascii_start().starts_with(b"HEAD ") {
        ""
    } else {
        text
    };
    let length = text.len();
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: {content_type}\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
    .into()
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
            assert_eq!(
                classify_first_line(line.as_bytes()),
                FirstLine::Http,
                "{line:?}"
            );
            // Every prefix that stops before the newline is incomplete.
            let end = line.trim_start().find('\n').unwrap_or_default() + line.len()
                - line.trim_start().len();
            for split in 0..end {
                let actual = classify_first_line(&line.as_bytes()[..split]);
                assert!(
                    actual == FirstLine::Incomplete,
                    "{line:?} {split} {actual:?}"
                );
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
            assert_eq!(
                classify_first_line(line.as_bytes()),
                FirstLine::Other,
                "{line:?}"
            );
        }
    }
}
