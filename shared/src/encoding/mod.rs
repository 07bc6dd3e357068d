//! The three native encodings: detects which one a connection uses, splits its bytes into units (lines or frames),
//! and writes replies and events in each. The server and the client library call it. It does no I/O.

pub mod escape;
mod head;
pub mod json;
pub mod lossy;
mod payload;
pub mod scan;
pub mod text;
mod utf8;

use crate::command::Command;
use crate::limits::Limits;
use crate::message_id::MessageId;
use crate::refusal::{Code, Refusal};
use crate::reply::Reply;

pub use head::Head;
pub use json::Misread;
pub use payload::{Payload, PayloadBuf, PayloadKind};
pub use utf8::Utf8Window;

/// The encoding of a connection. The first byte decides it, for the whole connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Encoding {
    /// One command per line, for people.
    Text = 0,
    /// One JSON object per line.
    Json = 1,
    /// A big-endian length of four bytes, then that many bytes of JSON.
    Frame = 2,
}

/// A channel message, ready to be encoded.
#[derive(Debug, Clone, Copy)]
pub struct MessageRef<'a> {
    /// The channel.
    pub channel: &'a str,
    /// The publisher's name.
    pub from: &'a str,
    /// The message's number in this channel, counted by its origin.
    pub seq: u64,
    /// The message's id, if the receiver wants it.
    pub id: Option<MessageId>,
    /// The id of the server run that accepted it.
    pub origin: &'a str,
    /// When, UTC with milliseconds.
    pub at: &'a str,
    /// The payload.
    pub payload: Payload<'a>,
    /// The pattern that matched, for wildcard subscribers.
    pub via: Option<&'a str>,
    /// Headers: a JSON object of strings, as it was written.
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<&'a str>,
}

/// A direct message, ready to be encoded.
#[derive(Debug, Clone, Copy)]
pub struct Direct<'a> {
    /// The sender's name.
    pub from: &'a str,
    /// The id of the server run that accepted it.
    pub origin: &'a str,
    /// When, UTC with milliseconds.
    pub at: &'a str,
    /// The payload.
    pub payload: Payload<'a>,
}

/// The reply to a publish, ready to be encoded.
#[derive(Debug, Clone, Copy)]
pub struct PublishedRef<'a> {
    /// The id of the server run that accepted it.
    pub origin: &'a str,
    /// The message's number in its channel.
    pub seq: u64,
    /// The message's id.
    pub id: MessageId,
    /// How many clients it was queued to.
    pub subscribers: u64,
}

/// Anything that the hub sends to a client.
#[derive(Debug, Clone, Copy)]
pub enum Out<'a> {
    /// A direct message.
    Direct(Direct<'a>),
    /// A request to a provider: id, service, caller, payload.
    Request(&'a str, &'a str, &'a str, Payload<'a>),
    /// A message that its receiver has to acknowledge: the id of the delivery, and which attempt it is.
    Job(&'a MessageRef<'a>, &'a str, u32),
    /// A notice: code and text.
    Notice(&'a str, &'a str),
    /// The notice that an admin has ended the subscription to a channel or a pattern.
    Closed(&'a str),
    /// The notice that the client has lost the right to offer this service.
    ServiceRevoked(&'a str),
    /// The connection is about to close: the reason, when to reconnect (ms), and addresses of other servers.
    Closing(&'a Refusal, u64, &'a [String]),
    /// A heartbeat.
    Ping,
    /// A command succeeded: its id and its result.
    Ok(Option<&'a str>, &'a Reply),
    /// A publish succeeded: its id, its channel, and the reply.
    Published(Option<&'a str>, &'a str, PublishedRef<'a>),
    /// A service replied: the id of the request's command, the service, and the reply.
    Answered(Option<&'a str>, &'a str, Payload<'a>),
    /// A command was refused: its id and why.
    Error(Option<&'a str>, &'a Refusal),
}

impl Encoding {
    /// All three, in the order of their discriminants.
    pub const ALL: [Encoding; 3] = [Encoding::Text, Encoding::Json, Encoding::Frame];

    /// The encoding of a connection that starts with this byte.
    pub fn of_first_byte(byte: u8) -> Encoding {
        match byte {
            b'{' => Encoding::Json,
            0x00..=0x08 => Encoding::Frame,
            _ => Encoding::Text,
        }
    }

    /// `text`, `json` or `frame`.
    pub fn as_str(self) -> &'static str {
        match self {
            Encoding::Text => "text",
            Encoding::Json => "json",
            Encoding::Frame => "frame",
        }
    }

    /// The longest unit, in bytes.
    fn max_unit(self, limits: &Limits) -> usize {
        match self {
            Encoding::Text => limits.max_line,
            Encoding::Json | Encoding::Frame => limits.max_frame,
        }
    }

    /// Appends something that the hub sends to a client. In JSON and frames, a reply to a command without an id is
    /// not written.
    #[inline]
    pub fn push(self, what: &Out<'_>, out: &mut Vec<u8>) {
        match self {
            Encoding::Text => push_text(what, out),
            Encoding::Json => {
                if push_json(what, out) {
                    out.push(b'\n');
                }
            }
            Encoding::Frame => {
                let at = out.len();
                out.extend_from_slice(&[0; 4]);
                if push_json(what, out) {
                    set_frame_length(out, at, 0);
                } else {
                    out.truncate(at);
                }
            }
        }
    }

    /// Appends a channel message: the same as [`Encoding::push`], but faster.
    #[inline]
    pub fn push_message(self, message: &MessageRef<'_>, out: &mut Vec<u8>) {
        match self {
            Encoding::Text => text::push_message(message, out),
            Encoding::Json | Encoding::Frame => self.push_object(out, |out| json::push_message(message, out)),
        }
    }

    /// Appends the JSON object that `write` appends, as a frame or else as a line.
    #[inline]
    pub(crate) fn push_object(self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let at = out.len();
        if self == Encoding::Frame {
            out.extend_from_slice(&[0; 4]);
        }
        write(out);
        if self == Encoding::Frame {
            set_frame_length(out, at, 0);
        } else {
            out.push(b'\n');
        }
    }

    /// The payload as this encoding writes it, if that is a slice of the original payload. The caller can then
    /// share these bytes and write the rest with [`Encoding::push_around`].
    pub fn verbatim<'a>(self, payload: Payload<'a>) -> Option<&'a str> {
        match self {
            Encoding::Text => text::verbatim(payload),
            Encoding::Json | Encoding::Frame => json::verbatim(payload),
        }
    }

    /// Appends a message without its payload of `length` bytes, and returns the offset in `out` at which the payload belongs.
    pub fn push_around(self, message: &MessageRef<'_>, length: usize, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        match self {
            Encoding::Text => text::push_before_payload(message, out),
            Encoding::Json => {
                json::push_before_payload(message, out);
            }
            Encoding::Frame => {
                out.extend_from_slice(&[0; 4]);
                json::push_before_payload(message, out);
            }
        }
        let at = out.len();
        match self {
            Encoding::Text => out.push(b'\n'),
            Encoding::Json => {
                json::push_after_payload(message, out);
                out.push(b'\n');
            }
            Encoding::Frame => {
                json::push_after_payload(message, out);
                set_frame_length(out, start, length);
            }
        }
        at
    }

    /// Parses one unit. `None` for a blank line.
    #[inline]
    pub fn parse(self, unit: &[u8]) -> Option<Result<Command<'_>, Misread<'_>>> {
        let Ok(text) = simdutf8::basic::from_utf8(unit) else {
            let refusal = Refusal::new(Code::NotUtf8, "commands are UTF-8, and this one is not");
            return Some(Err(Misread { refusal, id: None }));
        };
        match self {
            Encoding::Text | Encoding::Json if is_blank(text) => None,
            Encoding::Text => Some(text::parse(text).map_err(|refusal| Misread { refusal, id: None })),
            Encoding::Json | Encoding::Frame => Some(json::parse(text)),
        }
    }
}

/// Fills in the length of the frame that starts at `at` and runs to the end of `out`. `missing` bytes will be
/// inserted later.
pub(crate) fn set_frame_length(out: &mut [u8], at: usize, missing: usize) {
    let length = u32::try_from(out.len() - at - 4 + missing).expect("nothing the hub says has 4 GiB");
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

/// Most lines are not blank, and their first byte shows it.
#[inline]
fn is_blank(text: &str) -> bool {
    text.as_bytes().first().is_none_or(u8::is_ascii_whitespace) && text.trim().is_empty()
}

fn push_text(what: &Out<'_>, out: &mut Vec<u8>) {
    match what {
        Out::Direct(direct) => text::push_direct(direct, out),
        Out::Request(id, service, from, payload) => text::push_request(id, service, from, *payload, out),
        Out::Job(message, delivery, attempt) => text::push_job(message, delivery, *attempt, out),
        Out::Notice(_, message) => text::push_notice(message, out),
        Out::Closed(channel) => text::push_notice(&closed(channel), out),
        Out::ServiceRevoked(service) => text::push_notice(&service_revoked(service), out),
        Out::Closing(why, _, _) => text::push_closing(why, out),
        Out::Ping => text::push_notice("ping", out),
        Out::Ok(_, reply) => text::push_ok(reply, out),
        Out::Published(_, channel, published) => text::push_published(channel, published.subscribers, out),
        Out::Answered(_, service, answer) => text::push_answered(service, *answer, out),
        Out::Error(_, refusal) => text::push_error(refusal, out),
    }
}

fn closed(channel: &str) -> String {
    format!("{channel} is closed to you now; your subscription has ended")
}

fn service_revoked(service: &str) -> String {
    format!("you may no longer offer {service}")
}

/// Whether anything was appended.
fn push_json(what: &Out<'_>, out: &mut Vec<u8>) -> bool {
    match what {
        Out::Direct(direct) => json::push_direct(direct, out),
        Out::Request(id, service, from, payload) => json::push_request(id, service, from, *payload, out),
        Out::Job(message, delivery, attempt) => json::push_job(message, delivery, *attempt, out),
        Out::Notice(code, message) => json::push_notice(code, message, out),
        Out::Closed(channel) => json::push_revocation("channel", channel, &closed(channel), out),
        Out::ServiceRevoked(service) => {
            json::push_revocation("service", service, &service_revoked(service), out)
        }
        Out::Closing(why, retry_ms, elsewhere) => json::push_closing(why, *retry_ms, elsewhere, out),
        Out::Ping => out.extend_from_slice(br#"{"event":"ping"}"#),
        Out::Ok(Some(id), reply) => json::push_ok(id, reply, out),
        Out::Published(Some(id), _, published) => json::push_published(id, published, out),
        Out::Answered(Some(id), _, answer) => json::push_answered(id, *answer, out),
        Out::Ok(None, _) | Out::Published(None, ..) | Out::Answered(None, ..) => return false,
        Out::Error(id, refusal) => json::push_error(*id, refusal, out),
    }
    true
}

/// Finds the units in a connection's bytes. It stores no bytes: the caller passes all unread bytes each time, and
/// drops those that were used.
#[derive(Debug, Default)]
pub struct Decoder {
    encoding: Option<Encoding>,
    /// How many of the first unread bytes are known to contain no line end.
    scanned: usize,
}

/// What the decoder found at the start of the unread bytes.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// A whole unit, and how many bytes it used, including its line end or length.
    Unit(&'a [u8], usize),
    /// The unit is not complete yet.
    More,
    /// The start of the next unit cannot be found any more. Send the refusal, then close.
    Broken(Refusal),
}

impl Decoder {
    /// The connection's encoding; `None` before its first byte.
    #[inline]
    pub fn encoding(&self) -> Option<Encoding> {
        self.encoding
    }

    /// Looks at the unread bytes. After a [`Step::Unit`], call again with what follows it.
    #[inline]
    pub fn step<'a>(&mut self, unread: &'a [u8], limits: &Limits) -> Step<'a> {
        let Some(&first) = unread.first() else { return Step::More };
        let encoding = *self.encoding.get_or_insert_with(|| Encoding::of_first_byte(first));
        match encoding {
            Encoding::Frame => frame(unread, limits.max_frame),
            Encoding::Text | Encoding::Json => self.line(unread, encoding, limits),
        }
    }

    #[inline]
    fn line<'a>(&mut self, unread: &'a [u8], encoding: Encoding, limits: &Limits) -> Step<'a> {
        let max = encoding.max_unit(limits);
        let found = memchr::memchr(b'\n', &unread[self.scanned..]).map(|at| at + self.scanned);
        let length = match found {
            Some(at) => at - usize::from(at > 0 && unread[at - 1] == b'\r'),
            None => unread.len() - usize::from(unread.last() == Some(&b'\r')),
        };
        if length > max {
            let what = if encoding == Encoding::Text { "text line" } else { "JSON line" };
            return Step::Broken(too_large(what, max, None));
        }
        match found {
            Some(at) => {
                self.scanned = 0;
                Step::Unit(&unread[..length], at + 1)
            }
            None => {
                self.scanned = unread.len();
                Step::More
            }
        }
    }
}

fn frame(unread: &[u8], max: usize) -> Step<'_> {
    let Some(length) = unread.first_chunk::<4>() else { return Step::More };
    let length = u32::from_be_bytes(*length) as usize;
    if length > max {
        return Step::Broken(too_large("frame", max, Some(length)));
    }
    match unread.get(4..4 + length) {
        Some(body) => Step::Unit(body, 4 + length),
        None => Step::More,
    }
}

fn too_large(what: &str, max: usize, got: Option<usize>) -> Refusal {
    let got = got.map(|n| format!(", and {n} were announced")).unwrap_or_default();
    Refusal::new(Code::TooLarge, format!("a {what} may have at most {max} bytes{got}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn small() -> Limits {
        Limits { max_line: 20, max_frame: 40, ..Limits::default() }
    }

    /// Decodes bytes that arrive in pieces.
    fn decode(pieces: &[&[u8]]) -> Vec<Result<Vec<u8>, Code>> {
        let (mut decoder, mut unread, mut units) = (Decoder::default(), Vec::new(), Vec::new());
        for piece in pieces {
            unread.extend_from_slice(piece);
            loop {
                match decoder.step(&unread, &small()) {
                    Step::Unit(unit, used) => {
                        units.push(Ok(unit.to_vec()));
                        unread.drain(..used);
                    }
                    Step::More => break,
                    Step::Broken(refusal) => {
                        units.push(Err(refusal.code));
                        return units;
                    }
                }
            }
        }
        units
    }

    #[test]
    fn the_first_byte_decides() {
        assert_eq!(decode(&[b"ping\r\nping\n"]), [Ok(b"ping".to_vec()), Ok(b"ping".to_vec())]);
        assert_eq!(decode(&[b"{}\n{}\r\n"]), [Ok(b"{}".to_vec()), Ok(b"{}".to_vec())]);
        assert_eq!(decode(&[b"\0\0\0\x02{}\0\0\0\0"]), [Ok(b"{}".to_vec()), Ok(vec![])]);
    }

    #[test]
    fn limits_hold_to_the_byte_and_before_the_bytes_arrive() {
        assert_eq!(decode(&["a".repeat(20).as_bytes(), b"\r\n"]).len(), 1);
        assert_eq!(decode(&["a".repeat(21).as_bytes()]), [Err(Code::TooLarge)]);
        assert_eq!(decode(&[b"\0\0\0\x29"]), [Err(Code::TooLarge)]);
        assert_eq!(decode(&[b"\x08\xff\xff\xff"]), [Err(Code::TooLarge)]);
    }

    proptest! {
        /// The bytes around a payload, with the payload inserted, equal the whole message.
        #[test]
        fn a_message_is_its_payload_and_what_is_around_it(
            text in "(\\PC|\n|\x1b){0,20}",
            json in prop::sample::select(vec!["1", "[1,\n 2]", "[1, 2]", r#""a b""#, r#""a\n""#, "\"\u{7f}\"", "\"ü\""]),
            is_json in any::<bool>(),
            more in prop::option::of(Just("x")),
        ) {
            let payload = if is_json { Payload::Json(json) } else { Payload::Text(&text) };
            let message = MessageRef {
                channel: "ops", from: "bob", seq: 7, id: more.map(|_| MessageId::default()), origin: "alpha-1", at: "2026", payload,
                via: more, headers: more.map(|_| r#"{"title":"b\n"}"#), reply: more,
            };
            for encoding in Encoding::ALL {
                let (mut whole, mut around) = (Vec::new(), Vec::new());
                encoding.push_message(&message, &mut whole);
                if let Some(payload) = encoding.verbatim(payload) {
                    let at = encoding.push_around(&message, payload.len(), &mut around);
                    around.splice(at..at, payload.bytes());
                    prop_assert_eq!(String::from_utf8_lossy(&around), String::from_utf8_lossy(&whole));
                }
            }
            prop_assert_eq!(Encoding::Json.verbatim(Payload::Json("[1, 2]")), Some("[1, 2]"));
            prop_assert_eq!(Encoding::Text.verbatim(Payload::Json(r#""a b""#)), Some("a b"));
        }

        /// The units do not depend on how the bytes are split.
        #[test]
        fn whole_input_equals_any_chunking(
            bytes in prop_oneof![
                prop::collection::vec(prop_oneof![Just(b'\n'), Just(b'\r'), Just(b'{'), Just(b'a'), any::<u8>()], 0..120),
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..45), 0..5).prop_map(|frames| {
                    frames.iter().flat_map(|f| [&(f.len() as u32).to_be_bytes()[..], f].concat()).collect()
                }),
            ],
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
        ) {
            let mut cuts: Vec<usize> = cuts.iter().map(|c| c.index(bytes.len() + 1)).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let pieces: Vec<&[u8]> = cuts.windows(2).map(|w| &bytes[w[0]..w[1]]).collect();
            prop_assert_eq!(decode(&pieces), decode(&[&bytes]));
        }
    }
}
