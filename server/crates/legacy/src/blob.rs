//! The legacy blob protocol, which serves one request per connection.
//!
//! A request is a JSON object. It is prefixed with its length (4 bytes, little-endian), or sent
//! bare by interactive clients such as `nc`. The response uses the same framing.

use super::HALF_CLOSE_TIMEOUT;
use hubbub_app::{NewRequest, Server};
use hubbub_broker::{Client, CloseReason, Format, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_shared::encoding::json::{self, StringTracker};
use hubbub_shared::encoding::scan::{ScanError, Scanner};
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::DEFAULT_REQUEST_TIMEOUT;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The format for length-prefixed JSON.
pub static FRAMED: Format = Format::replies_only("blob", push_framed);
/// The format for bare JSON, terminated by a newline.
static BARE: Format = Format::replies_only("blob", push_bare);

/// The services that the protocol defines.
const SERVICES: [&str; 3] = ["factor", "palindrome", "fibonacci"];

const LENGTH_PREFIX_BYTES: usize = 4;

/// The request timeout, including time spent queued for a worker. It is generous, because the
/// server that first implemented this protocol had no limit, and a request normally takes less than
/// a second.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The [`Protocol`] of a blob client.
pub struct BlobConnection {
    server: Arc<Server>,
    client: Arc<Client>,
    state: BlobState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlobState {
    /// Too few bytes to detect the framing.
    Undetected,
    Framed,
    Bare(BraceScanner),
    /// Waiting for the service's reply.
    AwaitingReply,
    Closed,
}

/// Finds the end of a bare JSON object by counting brackets outside strings, without validating the
/// JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct BraceScanner {
    scanned: usize,
    depth: usize,
    strings: StringTracker,
}

impl BraceScanner {
    /// Returns the length of the object once its closing brace has arrived.
    fn find_end(&mut self, unread: &[u8]) -> Option<usize> {
        for &byte in &unread[self.scanned..] {
            self.scanned += 1;
            if self.strings.advance(byte) {
                continue;
            }
            match byte {
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 {
                return Some(self.scanned);
            }
        }
        None
    }
}

impl BlobConnection {
    pub fn new(server: &Arc<Server>, client: &Arc<Client>) -> BlobConnection {
        BlobConnection {
            server: server.clone(),
            client: client.clone(),
            state: BlobState::Undetected,
        }
    }

    /// Returns the request body and the number of bytes consumed, or `None` if the request is
    /// incomplete.
    fn decode_request<'a>(
        &mut self,
        unread: &'a [u8],
        max: usize,
    ) -> Option<Result<(&'a [u8], usize), ProtocolError>> {
        if self.state == BlobState::Undetected {
            self.state = detect_framing(unread)?;
            if matches!(self.state, BlobState::Bare(_)) {
                self.client.set_format(&BARE);
            }
        }
        match &mut self.state {
            BlobState::Bare(scanner) => match scanner.find_end(unread) {
                Some(length) if length <= max => Some(Ok((&unread[..length], length))),
                None if unread.len() <= max => None,
                _ => Some(Err(too_large(max))),
            },
            _ => {
                let length =
                    u32::from_le_bytes(*unread.first_chunk::<LENGTH_PREFIX_BYTES>()?) as usize;
                if length > max {
                    return Some(Err(too_large(max)));
                }
                unread
                    .get(LENGTH_PREFIX_BYTES..LENGTH_PREFIX_BYTES + length)
                    .map(|body| Ok((body, LENGTH_PREFIX_BYTES + length)))
            }
        }
    }

    fn submit_request(&mut self, body: &[u8], turn: &mut TurnContext) {
        let server = &self.server;
        self.state = BlobState::AwaitingReply;
        // The reply is the last message, so no close frame follows it.
        self.client.set_close_frame(Box::default());
        server.broker.flush_counters(turn);

        let result = parse_request(body).and_then(|(service, payload)| {
            // Every request arrives on a new connection, so share the workers fairly among tenants
            // instead of among connections.
            let fairness_key = Some(self.client.tenant().id);
            let request = NewRequest {
                service,
                payload,
                timeout: REQUEST_TIMEOUT,
                command_id: None,
                fairness_key,
                idempotency_key: None,
            };
            server.request(&self.client, &request, turn)
        });
        if let Err(error) = result {
            server.broker.send_error(&self.client, None, &error, turn);
        }
        self.close_if_replied(turn);
    }

    fn awaits_request(&self) -> bool {
        !matches!(self.state, BlobState::AwaitingReply | BlobState::Closed)
    }

    fn close_if_replied(&mut self, turn: &mut TurnContext) {
        if self.has_work() {
            self.close("answered", turn);
        }
    }

    fn reject(&mut self, error: &ProtocolError, reason: &'static str, turn: &mut TurnContext) {
        self.server
            .broker
            .send_error(&self.client, None, error, turn);
        self.close(reason, turn);
    }

    fn close(&mut self, reason: &'static str, turn: &mut TurnContext) {
        self.state = BlobState::Closed;
        self.server
            .broker
            .close(&self.client, CloseReason::Silent(reason), turn);
    }
}

/// Detects the framing of a request, or returns `None` if more bytes are needed.
///
/// A length prefix can also start with the byte `{` (123). However, every permitted length has a
/// zero byte in its prefix, and JSON never contains one.
fn detect_framing(unread: &[u8]) -> Option<BlobState> {
    let first_bytes = &unread[..unread.len().min(LENGTH_PREFIX_BYTES)];
    match first_bytes.first()? {
        b'{' if first_bytes.contains(&0) => Some(BlobState::Framed),
        b'{' if first_bytes.len() == LENGTH_PREFIX_BYTES
            || BraceScanner::default().find_end(first_bytes).is_some() =>
        {
            Some(BlobState::Bare(BraceScanner::default()))
        }
        b'{' => None,
        _ => Some(BlobState::Framed),
    }
}

/// Parses a request such as `{"factor": 75}` into the service name and its argument.
fn parse_request(body: &[u8]) -> Result<(&'static str, Payload<'_>), ProtocolError> {
    let invalid = || {
        ProtocolError::bad_argument(
            r#"a request is an object with one key, such as {"factor": 75}"#,
        )
    };
    let text = simdutf8::basic::from_utf8(body).map_err(|_| invalid())?;
    let mut first = None;
    let mut count = 0;
    let scanned = Scanner::new(text).object(|key, value| {
        first.get_or_insert((key, value));
        count += 1;
    });
    let is_object = matches!(scanned, Ok(()) | Err(ScanError::NumberTooLarge(_)));
    if !is_object || count != 1 {
        return Err(invalid());
    }
    let (key, value) = first.ok_or_else(invalid)?;

    // A key may contain escapes.
    let quoted_key = format!("\"{key}\"");
    let key = json::parse_string(&quoted_key).ok_or_else(invalid)?;
    let service = SERVICES.into_iter().find(|service| *service == key);
    let service = service.ok_or_else(invalid)?;
    scanned.map_err(ScanError::into_protocol_error)?;
    // Reject numbers sent as strings, which the services themselves would accept.
    if service != "palindrome" && value.starts_with('"') {
        return Err(invalid());
    }
    Ok((service, Payload::Json(value)))
}

fn too_large(max: usize) -> ProtocolError {
    ProtocolError::new(
        Code::TooLarge,
        format!("request exceeds the limit of {max} bytes"),
    )
}

impl Protocol for BlobConnection {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        if !self.awaits_request() {
            self.close_if_replied(turn);
            // Ignore anything after the request.
            return unread.len();
        }
        match self.decode_request(unread, self.server.broker.limits.max_frame) {
            None => 0,
            Some(Ok((body, used))) => {
                self.submit_request(body, turn);
                used
            }
            Some(Err(error)) => {
                self.reject(&error, "request too large", turn);
                unread.len()
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.state == BlobState::Closed
    }

    /// Returns `true` once the service has replied, so that the connection can be closed.
    fn has_work(&self) -> bool {
        self.state == BlobState::AwaitingReply && !self.client.is_waiting()
    }

    /// Interactive clients such as `nc` half-close after sending the request, so the server waits
    /// the full request timeout for the reply. Clients that use the length prefix keep the
    /// connection open until they receive the response.
    fn half_close_timeout(&self) -> Duration {
        if *self.client.format() == BARE {
            DEFAULT_REQUEST_TIMEOUT
        } else {
            HALF_CLOSE_TIMEOUT
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let timeout = Duration::from_secs(self.server.broker.limits.idle_timeout_s);
        self.awaits_request()
            .then(|| self.client.connected.instant + timeout)
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        self.close("timed out waiting for a request", turn);
    }

    fn on_eof(&mut self, unread: &[u8], turn: &mut TurnContext) {
        if self.awaits_request() && !unread.is_empty() {
            if unread.starts_with(b"{") && detect_framing(unread).is_none() {
                self.client.set_format(&BARE);
            }
            self.reject(
                &ProtocolError::bad_argument("incomplete request"),
                "incomplete request",
                turn,
            );
        }
    }
}

/// Appends a response or error with its length prefix.
fn push_framed(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX_BYTES]);
    if !push_json(outgoing, out) {
        return out.truncate(start);
    }
    let length = u32::try_from(out.len() - start - LENGTH_PREFIX_BYTES)
        .expect("responses are smaller than 4 GiB");
    out[start..start + LENGTH_PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Appends a response or an error as a line.
fn push_bare(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    if push_json(outgoing, out) {
        out.push(b'\n');
    }
}

/// Appends the JSON of a response or error. Returns `false` for any other output, which the
/// protocol cannot express.
fn push_json(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) -> bool {
    match outgoing {
        Outgoing::Response(_, _, payload) => json::push_spaced(&payload.to_str(), out),
        Outgoing::Error(_, error) | Outgoing::Closing(error, ..) => {
            let message: &[u8] = match error.code {
                Code::TooLarge | Code::Timeout => b"value too large to process",
                Code::BadArgument => b"invalid request",
                Code::Draining => b"server is stopping",
                Code::TooMany => b"server is busy",
                _ => b"internal error",
            };
            out.extend_from_slice(b"{\"error\": \"");
            out.extend_from_slice(message);
            out.extend_from_slice(b"\"}");
        }
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn framing_is_detected_from_first_bytes() {
        let framed = [
            &b"\x0e\0\0\0"[..],
            b"\x0e",
            b"{\0\0\0",
            b"{\0",
            b"{\x01\0\0",
        ];
        for first_bytes in framed {
            assert_eq!(
                detect_framing(first_bytes),
                Some(BlobState::Framed),
                "{first_bytes:?}"
            );
        }
        for first_bytes in [&b"{\"fa"[..], b"{}", b"{ }\n"] {
            assert!(
                matches!(detect_framing(first_bytes), Some(BlobState::Bare(_))),
                "{first_bytes:?}"
            );
        }
        assert_eq!(
            (detect_framing(b"{"), detect_framing(b"{\"f")),
            (None, None)
        );
    }

    #[test]
    fn request_must_be_object_with_one_key() {
        assert!(matches!(
            parse_request(br#" {"factor": 75} "#),
            Ok(("factor", Payload::Json("75")))
        ));
        let invalid = [
            "",
            "75",
            "[]",
            "{}",
            "null",
            r#"{"factor": 75, "fibonacci": 2}"#,
            r#"{"factor": 75, "factor": 2}"#,
            r#"{"echo": 1}"#,
            r#"{"Factor": 75}"#,
            r#"{"factor": }"#,
            r#"{"factor": 75} x"#,
        ];
        for body in invalid {
            assert_eq!(
                parse_request(body.as_bytes()).expect_err(body).code,
                Code::BadArgument,
                "{body}"
            );
        }
        assert!(parse_request(b"{\"palindrome\": \"\xff\"}").is_err());
    }

    #[test]
    fn response_whitespace_matches_original_server() {
        let encode = |payload| {
            let mut out = Vec::new();
            push_framed(
                &Outgoing::Response(None, "factor", Payload::Json(payload)),
                &mut out,
            );
            String::from_utf8_lossy_owned(out)
        };
        assert_eq!(encode("[3,5,5]"), "\x09\0\0\0[3, 5, 5]");
        assert_eq!(
            encode(r#"{ "a" :[ "b,\":" ]}"#),
            "\x10\0\0\0{\"a\": [\"b,\\\":\"]}"
        );
        assert_eq!(encode("true"), "\x04\0\0\0true");
    }

    proptest! {
        /// The end of a bare object is found at its closing brace, however the input is split.
        #[test]
        fn end_of_bare_object_is_found(
            text in "[a-z\"\\\\{}\\[\\]]{0,12}",
            number in any::<u32>(),
            split in 0..100_usize,
            trailing in "[{} ]{0,4}",
        ) {
            let object = serde_json::json!({ "a": [text.clone(), { text: number }] }).to_string();
            let input = format!("{object}{trailing}");
            let mut scanner = BraceScanner::default();
            let first = scanner.find_end(&input.as_bytes()[..split.min(input.len())]);
            prop_assert_eq!(first.is_some(), split >= object.len());
            let end = first.or_else(|| scanner.find_end(input.as_bytes()));
            prop_assert_eq!(end, Some(object.len()));
        }
    }
}
