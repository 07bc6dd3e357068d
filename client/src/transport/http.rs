//! A minimal HTTP client for the WebSocket handshake, attachments and pings. Each request uses its own
//! connection.

use crate::connection::login::LoginSecret;
use crate::error::Error;
use crate::options::Options;
use crate::transport::addresses::{HTTP, HTTPS, TLS};
use crate::transport::dial;
use crate::transport::tls::HubStream;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::{self, Either};
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_shared::message::notification::Attachment;
use hubbub_shared::{Code, DenialReason, ProtocolError};
use serde::Deserialize;
use std::io::{self, ErrorKind};
use std::pin::pin;
use tungstenite::handshake::derive_accept_key;

/// The maximum size in bytes of a response that is no file. The hub's are under 2 KiB, but proxies add
/// headers.
const MAX_RESPONSE: usize = 64 << 10;
/// The maximum number of header fields in a response.
const MAX_FIELDS: usize = 100;

/// Performs the WebSocket opening handshake (RFC 6455 §4.1) and returns any bytes read beyond it.
pub(crate) async fn upgrade(stream: &HubStream, addr: &str) -> Result<Vec<u8>, Error> {
    let key = BASE64_STANDARD.encode(fastrand::u128(..).to_ne_bytes());
    let head = format!(
        "GET /v1/connect HTTP/1.1\r\nHost: {}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\r\n",
        authority(addr)
    );
    let response = exchange(stream, addr, &head, &[], MAX_RESPONSE).await?;
    if response.status != 101 {
        return Err(response.into_error(addr));
    }
    if let Some(field) = response.invalid_handshake_field(&key) {
        let source = io::Error::other(format!(
            "the WebSocket handshake failed: wrong or missing {field}"
        ));
        return Err(Error::connect(addr, source));
    }
    Ok(response.body)
}

/// Uploads an attachment for `channel` to the server `origin` at `addr`.
pub(crate) async fn upload(
    addr: &str,
    origin: &str,
    options: &Options,
    channel: &str,
    name: &str,
    content: &[u8],
) -> Result<Attachment, Error> {
    #[derive(Deserialize)]
    struct Uploaded {
        attachment: Attachment,
    }

    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("for", channel), ("filename", name)])
        .finish();
    let mut login = options.login.clone();
    loop {
        let credentials = match &login {
            None => String::new(),
            Some(LoginSecret::Token(token)) => basic_auth("", token),
            Some(LoginSecret::Password { name, password, .. }) => basic_auth(name, password),
        };
        // HTTP/1.0 rules out a chunked response.
        let head = format!(
            "PUT /v1/file?{query} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n{credentials}\r\n",
            authority(addr),
            content.len()
        );
        let stream = dial::connect(addr, &options.servers, &options.tls).await?;
        let addrs = stream.addrs();
        let response = exchange(&stream, addr, &head, content, MAX_RESPONSE).await?;
        if response.status == 200 {
            let parsed = serde_json::from_slice::<Uploaded>(&response.body);
            return parsed
                .map(|uploaded| uploaded.attachment)
                .map_err(|error| Error::BadReply(format!("upload: {error}")));
        }

        if login.is_none()
            && matches!(response.status, 401 | 403)
            && let Some(token) = options.fallback_token_for(addrs, origin)
        {
            login = Some(LoginSecret::Token(token));
            continue;
        }

        // HTTP errors have no `reason` field, so infer it from the request.
        let reason = match (&login, response.status) {
            (None, 401 | 403) => Some(DenialReason::LoginRequired),
            (Some(_), 403) => Some(DenialReason::AccessDenied),
            _ => None,
        };
        return Err(match response.into_error(addr) {
            Error::Rejected(error) => ProtocolError { reason, ..error }.into(),
            error => error,
        });
    }
}

/// Returns the content of the attachment whose URL ends with `name`, from the server at `addr`.
pub(crate) async fn download(addr: &str, options: &Options, name: &str) -> Result<Vec<u8>, Error> {
    let name = String::from_iter(form_urlencoded::byte_serialize(name.as_bytes()));
    let head = format!(
        "GET /file/{name} HTTP/1.0\r\nHost: {}\r\n\r\n",
        authority(addr)
    );
    let stream = dial::connect(addr, &options.servers, &options.tls).await?;
    let response = exchange(&stream, addr, &head, &[], usize::MAX).await?;
    // Without a length, the end of the body has not been awaited.
    if response.status == 200 && response.values("Content-Length").next().is_some() {
        return Ok(response.body);
    }
    Err(response.into_error(addr))
}

/// Posts `text` to `target`, which is the path and the query of a ping URL on the server at `addr`.
pub(crate) async fn ping(
    addr: &str,
    options: &Options,
    target: &str,
    text: &str,
) -> Result<(), Error> {
    let head = format!(
        "POST {target} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n\r\n",
        authority(addr),
        text.len()
    );
    let stream = dial::connect(addr, &options.servers, &options.tls).await?;
    let response = exchange(&stream, addr, &head, text.as_bytes(), MAX_RESPONSE).await?;
    // A login page or a captive portal also responds with 200.
    if matches!(response.status, 200 | 201) && response.body == b"OK" {
        return Ok(());
    }
    Err(response.into_error(addr))
}

/// Returns a Basic `Authorization` header line (RFC 7617). With an empty name, the hub treats the
/// secret as a token.
fn basic_auth(name: &str, secret: &str) -> String {
    format!(
        "Authorization: Basic {}\r\n",
        BASE64_STANDARD.encode(format!("{name}:{secret}"))
    )
}

/// Returns the value of the `Host` header for an address.
fn authority(addr: &str) -> &str {
    let strip = |scheme, default_port| {
        addr.strip_prefix(scheme)
            .map(|rest: &str| rest.strip_suffix(default_port).unwrap_or(rest))
    };
    strip(HTTPS, ":443")
        .or(strip(HTTP, ":80"))
        .or(addr.strip_prefix(TLS))
        .unwrap_or(addr)
}

struct HttpResponse {
    status: u16,
    /// The names and values of the header fields.
    fields: Vec<(String, String)>,
    /// The bytes received after the head. At least `Content-Length` bytes, if that header is
    /// present.
    body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the values of the header fields with this name.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.fields
            .iter()
            .filter(|(field, _)| field.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }

    /// Validates the response to a WebSocket handshake (RFC 6455 §4.1). Returns the name of the
    /// first header field that is invalid or missing.
    fn invalid_handshake_field(&self, key: &str) -> Option<&'static str> {
        let has_token = |name, token| {
            self.values(name)
                .flat_map(|list| list.split(','))
                .any(|item| item.trim().eq_ignore_ascii_case(token))
        };
        let accept = derive_accept_key(key.as_bytes());
        let checks = [
            ("Upgrade", has_token("Upgrade", "websocket")),
            ("Connection", has_token("Connection", "upgrade")),
            (
                "Sec-WebSocket-Accept",
                self.values("Sec-WebSocket-Accept").eq([accept.as_str()]),
            ),
        ];
        // The request offers no extension and no subprotocol.
        let unrequested = ["Sec-WebSocket-Extensions", "Sec-WebSocket-Protocol"]
            .map(|name| (name, self.values(name).all(str::is_empty)));
        checks
            .into_iter()
            .chain(unrequested)
            .find(|(_, is_valid)| !is_valid)
            .map(|(name, _)| name)
    }

    /// Converts an error response. A body that is not in the hub's format comes from a proxy or
    /// another server, and counts as a connection failure.
    fn into_error(self, addr: &str) -> Error {
        #[derive(Deserialize)]
        struct Problem {
            #[serde(default)]
            code: u32,
            error: String,
        }

        let code = match self.status {
            401 | 403 => Code::NotAllowed,
            413 => Code::TooLarge,
            429 => Code::TooMany,
            503 => Code::Draining,
            500.. => Code::Internal,
            _ => Code::BadArgument,
        };
        match serde_json::from_slice::<Problem>(&self.body) {
            Ok(Problem { code: 50701, error }) => ProtocolError::new(Code::Storage, error).into(),
            Ok(problem) => ProtocolError::new(code, problem.error).into(),
            Err(_) if code == Code::TooLarge => {
                ProtocolError::new(code, "a proxy rejected the file as too large").into()
            }
            Err(_) if matches!(self.status, 302 | 303 | 401) => {
                let source = io::Error::other(format!(
                    "HTTP status {}; a login proxy must exempt /v1/connect and /v1/file",
                    self.status
                ));
                Error::connect(addr, source)
            }
            Err(_) => {
                let source = io::Error::other(format!(
                    "HTTP status {} from a server that is not a hub",
                    self.status
                ));
                Error::connect(addr, source)
            }
        }
    }
}

/// Sends a request and reads the response concurrently, because the server may reject the request
/// before reading its body.
async fn exchange(
    mut stream: &HubStream,
    addr: &str,
    head: &str,
    body: &[u8],
    max_response: usize,
) -> Result<HttpResponse, Error> {
    let receive = pin!(read_response(stream, max_response));
    let send = pin!(async {
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body).await?;
        stream.flush().await
    });
    let response = match future::select(send, receive).await {
        // Ignore send errors: the read either fails too or returns the server's response.
        Either::Left((_, receive)) => receive.await,
        Either::Right((response, _)) => response,
    };
    response.map_err(|source| Error::connect(addr, source))
}

async fn read_response(mut stream: &HubStream, max_bytes: usize) -> io::Result<HttpResponse> {
    let mut chunk = vec![0; MAX_RESPONSE];
    let mut bytes = Vec::new();
    while bytes.len() < max_bytes {
        match stream.read(&mut chunk).await? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            length => bytes.extend_from_slice(&chunk[..length]),
        }
        if let Some(response) = parse(&bytes)? {
            return Ok(response);
        }
    }
    Err(io::Error::other(
        "the HTTP response is too long to be from a hub",
    ))
}

/// Returns `None` while the response is incomplete.
fn parse(bytes: &[u8]) -> io::Result<Option<HttpResponse>> {
    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut head = httparse::Response::new(&mut fields);
    let parsed = head
        .parse(bytes)
        .map_err(|_| io::Error::other("the server did not respond with HTTP"))?;
    let httparse::Status::Complete(start) = parsed else {
        return Ok(None);
    };

    let fields = head.headers.iter().map(|field| {
        let value = String::from_utf8_lossy(field.value);
        (field.name.into(), value.into())
    });
    let mut response = HttpResponse {
        status: head.code.unwrap_or_default(),
        fields: fields.collect(),
        body: Vec::new(),
    };
    let length = response
        .values("Content-Length")
        .next()
        .and_then(|value| value.parse().ok());
    if bytes.len() - start < length.unwrap_or(0) {
        return Ok(None);
    }
    response.body = bytes[start..].to_vec();
    Ok(Some(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_header_omits_default_port() {
        let hosts = [
            "https://a:443",
            "https://a:80",
            "http://[::1]:80",
            "tls://a:443",
            "a:80",
        ]
        .map(authority);
        assert_eq!(hosts, ["a", "a:80", "[::1]", "a:443", "a:80"]);
    }

    #[test]
    fn proxy_error_is_connection_failure() {
        let bytes = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 6\r\n\r\n<html>";
        assert!(
            (0..bytes.len())
                .all(|length| parse(&bytes[..length]).is_ok_and(|response| response.is_none()))
        );
        let error = parse(bytes)
            .ok()
            .flatten()
            .expect("a response")
            .into_error("https://a:443");
        assert!(
            matches!(error, Error::Connect { .. }) && error.to_string().contains("502"),
            "{error}"
        );
    }

    #[test]
    fn invalid_handshake_headers_are_detected() {
        // The example from RFC 6455 §1.3.
        let valid = "HTTP/1.1 101 Switching Protocols\r\n\
                     Upgrade: WebSocket\r\n\
                     Connection: keep-alive, Upgrade\r\n\
                     sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\
                     Server: x\r\n\r\n";
        for (from, to, invalid) in [
            ("", "", None),
            ("s3p", "S3p", Some("Sec-WebSocket-Accept")),
            (
                "sec-websocket-accept",
                "other",
                Some("Sec-WebSocket-Accept"),
            ),
            ("WebSocket", "h2c", Some("Upgrade")),
            (", Upgrade", "", Some("Connection")),
            (
                "Server",
                "Sec-WebSocket-Extensions",
                Some("Sec-WebSocket-Extensions"),
            ),
            (
                "Server",
                "Sec-WebSocket-Protocol",
                Some("Sec-WebSocket-Protocol"),
            ),
        ] {
            let response = parse(valid.replace(from, to).as_bytes())
                .ok()
                .flatten()
                .expect("a response");
            assert_eq!(
                response.invalid_handshake_field("dGhlIHNhbXBsZSBub25jZQ=="),
                invalid,
                "{from}"
            );
        }
    }
}
