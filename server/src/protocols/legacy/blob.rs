//! The blob system: one request per connection. Programs send a 4-byte little-endian length and JSON, people send
//! bare JSON. The response has the same form; then the connection closes.

use super::HALF_CLOSE_TIMEOUT;
use crate::net::connection::{Input, Protocol};
use crate::operations::{NewRequest, Server};
use hubbub_hub::{Batch, Client, Farewell, Format};
use hubbub_shared::encoding::json::{self, Strings};
use hubbub_shared::encoding::scan::{ScanError, Scanner};
use hubbub_shared::encoding::{Out, Payload};
use hubbub_shared::limits::DEFAULT_REQUEST_TIMEOUT;
use hubbub_shared::refusal::{Code, Refusal};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The format for programs: a length, then JSON.
pub static FRAMED: Format = Format::replies_only("blob", push_framed);
/// The format for people: JSON on a line.
static BARE: Format = Format::replies_only("blob", push_bare);

/// The services that clients can call. Protocol.
const SERVICES: [&str; 3] = ["factor", "palindrome", "fibonacci"];

/// Bytes of the length. Protocol.
const HEAD: usize = 4;

/// The timeout of a request, including its time in the pool's queue, which may be full. A guess: the old system had
/// no limit, and a single request takes less than a second.
const WITHIN: Duration = Duration::from_secs(60);

/// One connection.
pub struct Blob {
    server: Arc<Server>,
    client: Arc<Client>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Too few bytes to detect the framing.
    Silent,
    Framed,
    Bare(Braces),
    /// Waiting for the service's reply.
    Asked,
    Over,
}

/// Finds the end of a bare object by counting braces outside of strings. It does not check the JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Braces {
    seen: usize,
    depth: usize,
    strings: Strings,
}

impl Braces {
    /// The length of the object, once its last brace has arrived.
    fn end(&mut self, unread: &[u8]) -> Option<usize> {
        for &byte in &unread[self.seen..] {
            self.seen += 1;
            if self.strings.take(byte) {
                continue;
            }
            match byte {
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 {
                return Some(self.seen);
            }
        }
        None
    }
}

impl Blob {
    /// A new connection.
    pub fn new(server: &Arc<Server>, client: &Arc<Client>) -> Blob {
        Blob { server: server.clone(), client: client.clone(), state: State::Silent }
    }

    /// The request, once it is complete, and how many bytes it used.
    fn unit<'a>(&mut self, unread: &'a [u8], max: usize) -> Option<Result<(&'a [u8], usize), Refusal>> {
        if self.state == State::Silent {
            self.state = framing(unread)?;
            if matches!(self.state, State::Bare(_)) {
                self.client.set_format(&BARE);
            }
        }
        match &mut self.state {
            State::Bare(braces) => match braces.end(unread) {
                Some(length) if length <= max => Some(Ok((&unread[..length], length))),
                None if unread.len() <= max => None,
                _ => Some(Err(too_large(max))),
            },
            _ => {
                let length = u32::from_le_bytes(*unread.first_chunk::<HEAD>()?) as usize;
                if length > max {
                    return Some(Err(too_large(max)));
                }
                unread.get(HEAD..HEAD + length).map(|body| Ok((body, HEAD + length)))
            }
        }
    }

    fn ask(&mut self, body: &[u8], batch: &mut Batch) {
        let server = &self.server;
        self.state = State::Asked;
        // The reply is the last message. Nothing follows when the connection closes.
        self.client.set_last_words(Box::default());
        server.hub.count(batch);
        let asked = request(body).and_then(|(service, payload)| {
            // Each request has its own connection, so all requests of a host share one turn.
            let turn = Some(self.client.tenant().id);
            let request = NewRequest { service, payload, within: WITHIN, re: None, turn, once: None };
            server.request(&self.client, &request, batch)
        });
        if let Err(refusal) = asked {
            server.hub.refuse(&self.client, None, &refusal, batch);
        }
        self.end_if_answered(batch);
    }

    fn end_if_answered(&mut self, batch: &mut Batch) {
        if self.has_work() {
            self.end(Farewell::Left("answered"), batch);
        }
    }

    fn refuse(&mut self, refusal: &Refusal, reason: &'static str, batch: &mut Batch) {
        self.server.hub.refuse(&self.client, None, refusal, batch);
        self.end(Farewell::Left(reason), batch);
    }

    fn end(&mut self, farewell: Farewell, batch: &mut Batch) {
        if self.state != State::Over {
            self.state = State::Over;
            self.server.hub.close(&self.client, farewell, batch);
        }
    }
}

/// The framing of a request, once enough bytes have arrived. A length may also start with the byte of a brace (123
/// bytes, for example), but JSON contains no NUL, and the length of every allowed request does.
fn framing(unread: &[u8]) -> Option<State> {
    let head = &unread[..unread.len().min(HEAD)];
    match head.first()? {
        b'{' if head.contains(&0) => Some(State::Framed),
        b'{' if head.len() == HEAD || Braces::default().end(head).is_some() => {
            Some(State::Bare(Braces::default()))
        }
        b'{' => None,
        _ => Some(State::Framed),
    }
}

/// The service and the argument: an object with one key.
fn request(body: &[u8]) -> Result<(&'static str, Payload<'_>), Refusal> {
    let invalid = || Refusal::bad_argument(r#"a request is an object with one key, such as {"factor": 75}"#);
    let text = simdutf8::basic::from_utf8(body).map_err(|_| invalid())?;
    let mut members = [None; 2];
    let mut count = 0;
    let scanned = Scanner::new(text).object(|key, value| {
        if let Some(place) = members.get_mut(count) {
            *place = Some((key, value));
        }
        count += 1;
        Ok(())
    });
    match (scanned, members) {
        (Ok(()) | Err(ScanError::NumberTooLarge(_)), [Some((key, value)), None]) => {
            // A key may contain escapes.
            let key = json::string(&format!("\"{key}\"")).ok_or_else(invalid)?.into_owned();
            let service = SERVICES.into_iter().find(|service| *service == key).ok_or_else(invalid)?;
            scanned.map_err(ScanError::refusal)?;
            // The service itself would also accept digits in a string.
            if service != "palindrome" && value.starts_with('"') {
                return Err(invalid());
            }
            Ok((service, Payload::Json(value)))
        }
        _ => Err(invalid()),
    }
}

fn too_large(max: usize) -> Refusal {
    Refusal::new(Code::TooLarge, format!("a request may have at most {max} bytes"))
}

impl Protocol for Blob {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let unread = input.unread();
        match self.state {
            State::Over => unread.len(),
            // Ignore anything after the request.
            State::Asked => {
                self.end_if_answered(batch);
                unread.len()
            }
            _ => match self.unit(unread, self.server.hub.limits.max_frame) {
                None => 0,
                Some(Ok((body, used))) => {
                    self.ask(body, batch);
                    used
                }
                Some(Err(refusal)) => {
                    self.refuse(&refusal, "request too large", batch);
                    unread.len()
                }
            },
        }
    }

    fn is_finished(&self) -> bool {
        self.state == State::Over
    }

    fn has_work(&self) -> bool {
        self.state == State::Asked && !self.client.is_waiting()
    }

    /// People with `nc` close their side after the request. The old clients keep it open until they have the
    /// response.
    fn half_close_timeout(&self) -> Duration {
        if *self.client.format() == BARE {
            DEFAULT_REQUEST_TIMEOUT
        } else {
            HALF_CLOSE_TIMEOUT
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let asks = !matches!(self.state, State::Asked | State::Over);
        let timeout = Duration::from_secs(self.server.hub.limits.idle_timeout_s);
        asks.then(|| self.client.connected.instant + timeout)
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        self.end(Farewell::Left("no request came in time"), batch);
    }

    fn on_eof(&mut self, unread: &[u8], batch: &mut Batch) {
        if !matches!(self.state, State::Asked | State::Over) && !unread.is_empty() {
            if unread.starts_with(b"{") && framing(unread).is_none() {
                self.client.set_format(&BARE);
            }
            self.refuse(&Refusal::bad_argument("the request has no end"), "request cut off", batch);
        }
    }
}

/// Appends a response or an error, with its length.
fn push_framed(what: &Out<'_>, out: &mut Vec<u8>) {
    let at = out.len();
    out.extend_from_slice(&[0; HEAD]);
    if !push(what, out) {
        return out.truncate(at);
    }
    let length = u32::try_from(out.len() - at - HEAD).expect("no answer has 4 GiB");
    out[at..at + HEAD].copy_from_slice(&length.to_le_bytes());
}

/// Appends a response or an error as a line.
fn push_bare(what: &Out<'_>, out: &mut Vec<u8>) {
    if push(what, out) {
        out.push(b'\n');
    }
}

/// Returns whether there was anything to write.
fn push(what: &Out<'_>, out: &mut Vec<u8>) -> bool {
    match what {
        Out::Answered(_, _, answer) => json::push_spaced(&answer.to_str(), out),
        Out::Error(_, refusal) | Out::Closing(refusal, ..) => {
            let words: &[u8] = match refusal.code {
                Code::TooLarge | Code::Timeout => b"value too large to process",
                Code::BadArgument => b"invalid request",
                Code::Draining => b"server is stopping",
                Code::TooMany => b"server is busy",
                _ => b"internal error",
            };
            out.extend_from_slice(b"{\"error\": \"");
            out.extend_from_slice(words);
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
    fn the_first_bytes_tell_how_a_request_is_framed() {
        let framed = [&b"\x0e\0\0\0"[..], b"\x0e", b"{\0\0\0", b"{\0", b"{\x01\0\0"];
        framed.iter().for_each(|head| assert_eq!(framing(head), Some(State::Framed), "{head:?}"));
        for head in [&b"{\"fa"[..], b"{}", b"{ }\n"] {
            assert!(matches!(framing(head), Some(State::Bare(_))), "{head:?}");
        }
        assert_eq!((framing(b"{"), framing(b"{\"f")), (None, None));
    }

    #[test]
    fn a_request_is_an_object_with_one_key() {
        assert!(matches!(request(br#" {"factor": 75} "#), Ok(("factor", Payload::Json("75")))));
        let wrong = [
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
        for body in wrong {
            assert_eq!(request(body.as_bytes()).expect_err(body).code, Code::BadArgument, "{body}");
        }
        assert!(request(b"{\"palindrome\": \"\xff\"}").is_err());
    }

    #[test]
    fn responses_are_spaced_like_the_old_ones() {
        let said = |payload| {
            let mut out = Vec::new();
            push_framed(&Out::Answered(None, "factor", Payload::Json(payload)), &mut out);
            String::from_utf8_lossy(&out).into_owned()
        };
        assert_eq!(said("[3,5,5]"), "\x09\0\0\0[3, 5, 5]");
        assert_eq!(said(r#"{ "a" :[ "b,\":" ]}"#), "\x10\0\0\0{\"a\": [\"b,\\\":\"]}");
        assert_eq!(said("true"), "\x04\0\0\0true");
    }

    proptest! {
        /// The end of a bare object is found once, at its last brace, however it is split.
        #[test]
        fn the_end_of_a_bare_object_is_found(
            text in "[a-z\"\\\\{}\\[\\]]{0,12}", number in any::<u32>(), cut in 0..100_usize, more in "[{} ]{0,4}",
        ) {
            let object = serde_json::json!({ "a": [text.clone(), { text: number }] }).to_string();
            let all = format!("{object}{more}");
            let mut braces = Braces::default();
            let first = braces.end(&all.as_bytes()[..cut.min(all.len())]);
            prop_assert_eq!(first.is_some(), cut >= object.len());
            let end = first.or_else(|| braces.end(all.as_bytes()));
            prop_assert_eq!(end, Some(object.len()));
        }
    }
}
