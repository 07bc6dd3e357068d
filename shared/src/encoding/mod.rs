//! The three native encodings: text lines, JSON lines and length-prefixed frames.
//!
//! [`Decoder`] detects a connection's encoding and splits its input into lines or frames, one per
//! command. [`Encoding`] parses these raw commands, and encodes replies and events. This module
//! performs no I/O.

pub mod escape;
pub mod json;
pub mod lenient;
pub mod lossy;
mod payload;
mod publish_prefix;
pub mod scan;
pub mod terminal;
pub mod text;
pub mod tree;
mod utf8;

use crate::message::id::{MessageId, Seq};
use crate::protocol::command::Command;
use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::event::{Message, StoredDirect};
use crate::protocol::limits::Limits;
use crate::protocol::reply::Reply;

pub use json::ParseError;
pub use payload::{Payload, PayloadBuf, PayloadKind};
pub use publish_prefix::PublishPrefix;
pub use utf8::Utf8Window;

/// A native encoding. The first byte of a connection selects it for the connection's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Encoding {
    /// One human-readable command per line.
    Text = 0,
    /// One JSON object per line.
    Json = 1,
    /// JSON objects, each prefixed with its length as a big-endian `u32`.
    Frame = 2,
}

/// A borrowed channel message, for encoding.
#[derive(Debug, Clone, Copy)]
pub struct MessageRef<'a> {
    /// The channel that the message was published to.
    pub channel: &'a str,
    /// The publisher's name.
    pub from: &'a str,
    /// The message's sequence number within its channel and origin.
    pub seq: Seq,
    /// The message's id, if the recipient requested ids.
    pub id: Option<MessageId>,
    /// The source that assigned `seq`: the database for a durable channel, otherwise a server
    /// process. A server has a new origin after each restart.
    pub origin: &'a str,
    /// When the server accepted the message (RFC 3339).
    pub at: &'a str,
    /// The message body.
    pub payload: Payload<'a>,
    /// The pattern that matched, for wildcard subscribers.
    pub via: Option<&'a str>,
    /// The headers, as a raw JSON object of strings.
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<&'a str>,
}

/// A borrowed direct message, for encoding.
#[derive(Debug, Clone, Copy)]
pub struct DirectRef<'a> {
    /// The sender's name.
    pub from: &'a str,
    /// Identifies the server that accepted the message. Changes when that server restarts.
    pub origin: &'a str,
    /// When the server accepted the message (RFC 3339).
    pub at: &'a str,
    /// The message body.
    pub payload: Payload<'a>,
    /// Where the hub has stored the message, if it has.
    pub stored: Option<&'a StoredDirect>,
    /// Whether this is a notice from the hub for which clients should make no sound.
    pub is_quiet: bool,
}

/// A borrowed reply to `publish`, for encoding.
#[derive(Debug, Clone, Copy)]
pub struct PublishedRef<'a> {
    /// The source that assigned `seq`; see [`MessageRef::origin`].
    pub origin: &'a str,
    /// The message's sequence number within its channel and origin.
    pub seq: Seq,
    /// The message's id.
    pub id: MessageId,
    /// The number of subscribers that the message was queued to.
    pub subscribers: u64,
}

/// A reply or event to send to a client. Channel messages use [`Encoding::push_message`] instead.
#[derive(Debug, Clone, Copy)]
pub enum Outgoing<'a> {
    /// A direct message.
    Direct(DirectRef<'a>),
    /// The new form of a message that was edited or deleted.
    Amended(&'a Message),
    /// A notice that this channel was deleted with its messages. Its subscriptions continue.
    Deleted(&'a str),
    /// A request to a service provider: request id, service, caller and payload.
    Request(&'a str, &'a str, &'a str, Payload<'a>),
    /// A job that must be acknowledged: message, delivery id and attempt number.
    Job(&'a MessageRef<'a>, &'a str, u32),
    /// A notice: code and text.
    Notice(&'a str, &'a str),
    /// A notice that the hub has ended a subscription or a service of the client.
    Revoked(Revocation<'a>),
    /// The last event before closing: reason, reconnect delay in milliseconds, and addresses of
    /// other servers.
    Closing(&'a ProtocolError, u64, &'a [String]),
    /// A heartbeat.
    Ping,
    /// The reply to a successful command: command id and result.
    Ok(Option<&'a str>, &'a Reply),
    /// The reply to a successful publish: command id, channel and result.
    Published(Option<&'a str>, &'a str, PublishedRef<'a>),
    /// A service's response: command id, service and payload.
    Response(Option<&'a str>, &'a str, Payload<'a>),
    /// The reply to a rejected command: command id and error.
    Error(Option<&'a str>, &'a ProtocolError),
}

/// A subscription or service that the hub has ended. `Display` writes the text of the notice.
#[derive(Debug, Clone, Copy)]
pub enum Revocation<'a> {
    /// The subscription to this channel or pattern, which the client may no longer read.
    Subscription(&'a str),
    /// A subscription whose consumer group was deleted.
    Group {
        /// The name of the group.
        group: &'a str,
        /// The channel or pattern of the subscription.
        channel: &'a str,
    },
    /// A service that the client may no longer provide.
    Service(&'a str),
}

impl std::fmt::Display for Revocation<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Subscription(channel) => write!(f, "the subscription to {channel} was revoked"),
            Self::Group { group, channel } => {
                write!(f, "the consumer group {group} on {channel} was deleted")
            }
            Self::Service(service) => write!(f, "permission to offer {service} was revoked"),
        }
    }
}

impl Encoding {
    /// All encodings, in discriminant order.
    pub const ALL: [Encoding; 3] = [Encoding::Text, Encoding::Json, Encoding::Frame];

    /// Returns the encoding selected by a connection's first byte.
    pub fn from_first_byte(byte: u8) -> Encoding {
        match byte {
            b'{' => Encoding::Json,
            0x00..=0x08 => Encoding::Frame,
            _ => Encoding::Text,
        }
    }

    /// Returns `text`, `json` or `frame`.
    pub fn as_str(self) -> &'static str {
        match self {
            Encoding::Text => "text",
            Encoding::Json => "json",
            Encoding::Frame => "frame",
        }
    }

    /// Appends a reply or event. With the `Json` and `Frame` encodings, a successful command gets a
    /// reply only if it has an id.
    #[inline]
    pub fn push(self, item: &Outgoing<'_>, out: &mut Vec<u8>) {
        match item {
            _ if self == Encoding::Text => text::push(item, out),
            Outgoing::Ok(None, _)
            | Outgoing::Published(None, ..)
            | Outgoing::Response(None, ..) => {}
            _ => self.push_object(0, out, |out| json::push(item, out)),
        }
    }

    /// Appends a channel message.
    #[inline]
    pub fn push_message(self, message: &MessageRef<'_>, out: &mut Vec<u8>) {
        match self {
            Encoding::Text => text::push_message(message, out),
            Encoding::Json | Encoding::Frame => {
                self.push_object(0, out, |out| json::push_message(message, out))
            }
        }
    }

    /// Appends the JSON object produced by `write`, as a frame or as a line. `deferred_len` is the
    /// number of bytes that the caller inserts into it later.
    #[inline]
    fn push_object(self, deferred_len: usize, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        self.push_unescaped_object(deferred_len, out, write);
        if self == Encoding::Json {
            json::escape_line_breaks(out, start);
        }
    }

    /// Like [`Encoding::push_object`], but the caller must call [`json::escape_line_breaks`] for a
    /// line.
    #[inline]
    pub(crate) fn push_unescaped_object(
        self,
        deferred_len: usize,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let at = out.len();
        if self == Encoding::Frame {
            out.extend_from_slice(&[0; 4]);
        }
        write(out);
        if self == Encoding::Frame {
            set_frame_length(out, at, deferred_len);
        } else {
            out.push(b'\n');
        }
    }

    /// Returns the encoded payload if it is a slice of the original, which means that it needs no
    /// escaping or reformatting.
    ///
    /// The caller can then share these bytes between recipients and encode the rest with
    /// [`Encoding::push_without_payload`].
    pub fn verbatim_payload<'a>(self, payload: Payload<'a>) -> Option<&'a str> {
        match self {
            Encoding::Text => text::verbatim_payload(payload),
            Encoding::Json => json::verbatim_payload(payload)
                .filter(|raw| json::line_breaks(raw.as_bytes()).next().is_none()),
            Encoding::Frame => json::verbatim_payload(payload),
        }
    }

    /// Appends a message but leaves out its payload, which is `length` bytes long. Returns the
    /// offset in `out` at which the caller must insert the payload.
    pub fn push_without_payload(
        self,
        message: &MessageRef<'_>,
        length: usize,
        out: &mut Vec<u8>,
    ) -> usize {
        if self == Encoding::Text {
            text::push_before_payload(message, out);
            out.push(b'\n');
            return out.len() - 1;
        }

        let mut at = 0;
        self.push_object(length, out, |out| {
            json::push_before_payload(message, out);
            at = out.len();
            json::push_after_payload(message, out);
        });
        at
    }

    /// Parses a line or frame into a command. Returns `None` for a blank line.
    #[inline]
    pub fn parse(self, raw_command: &[u8]) -> Option<Result<Command<'_>, ParseError<'_>>> {
        let Ok(text) = simdutf8::basic::from_utf8(raw_command) else {
            let error = ProtocolError::new(Code::NotUtf8, "command is not valid UTF-8");
            return Some(Err(ParseError { error, id: None }));
        };
        match self {
            Encoding::Text | Encoding::Json if is_blank(text) => None,
            Encoding::Text => {
                Some(text::parse(text).map_err(|error| ParseError { error, id: None }))
            }
            Encoding::Json | Encoding::Frame => Some(json::parse(text)),
        }
    }
}

/// Fills in the length prefix of the frame at `out[at..]`. The length includes `deferred_len` bytes
/// that will be inserted later.
pub(crate) fn set_frame_length(out: &mut [u8], at: usize, deferred_len: usize) {
    let length =
        u32::try_from(out.len() - at - 4 + deferred_len).expect("frame is smaller than 4 GiB");
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

/// Returns `true` if `text` is blank. For most lines, checking the first byte is enough.
#[inline]
fn is_blank(text: &str) -> bool {
    text.as_bytes().first().is_none_or(u8::is_ascii_whitespace) && text.trim().is_empty()
}

/// Splits a connection's input into lines or frames.
///
/// The decoder does not buffer. The caller passes all unconsumed input on each call, and discards
/// the bytes of each decoded command.
#[derive(Debug, Default)]
pub struct Decoder {
    encoding: Option<Encoding>,
    /// The length of the input prefix already searched for a newline.
    scanned: usize,
}

/// The result of [`Decoder::decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decoded<'a> {
    /// A complete line or frame, and the number of bytes consumed, including the terminator or
    /// length prefix.
    Complete(&'a [u8], usize),
    /// More input is needed.
    Incomplete,
    /// An unrecoverable framing error. The caller must send it and close the connection.
    Fatal(ProtocolError),
}

impl Decoder {
    /// Returns the connection's encoding, or `None` before its first byte.
    #[inline]
    pub fn encoding(&self) -> Option<Encoding> {
        self.encoding
    }

    /// Decodes the next command from `input`. After [`Decoded::Complete`], call again with the
    /// remaining input.
    #[inline]
    pub fn decode<'a>(&mut self, input: &'a [u8], limits: &Limits) -> Decoded<'a> {
        let Some(&first) = input.first() else {
            return Decoded::Incomplete;
        };
        let encoding = *self
            .encoding
            .get_or_insert_with(|| Encoding::from_first_byte(first));
        match encoding {
            Encoding::Frame => decode_frame(input, limits.max_frame),
            Encoding::Text | Encoding::Json => self.decode_line(input, encoding, limits),
        }
    }

    #[inline]
    fn decode_line<'a>(
        &mut self,
        input: &'a [u8],
        encoding: Encoding,
        limits: &Limits,
    ) -> Decoded<'a> {
        let (kind, max) = match encoding {
            Encoding::Text => ("text line", limits.max_line),
            Encoding::Json | Encoding::Frame => ("JSON line", limits.max_frame),
        };
        let newline = memchr::memchr(b'\n', &input[self.scanned..]).map(|at| at + self.scanned);
        let length = match newline {
            Some(at) => at - usize::from(at > 0 && input[at - 1] == b'\r'),
            None => input.len() - usize::from(input.last() == Some(&b'\r')),
        };
        if length > max {
            let message = format!("a {kind} may have at most {max} bytes");
            return Decoded::Fatal(ProtocolError::new(Code::TooLarge, message));
        }

        match newline {
            Some(at) => {
                self.scanned = 0;
                Decoded::Complete(&input[..length], at + 1)
            }
            None => {
                self.scanned = input.len();
                Decoded::Incomplete
            }
        }
    }
}

fn decode_frame(input: &[u8], max: usize) -> Decoded<'_> {
    let Some(length) = input.first_chunk::<4>() else {
        return Decoded::Incomplete;
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > max {
        let message =
            format!("a frame may have at most {max} bytes, but its length prefix is {length}");
        return Decoded::Fatal(ProtocolError::new(Code::TooLarge, message));
    }
    match input.get(4..4 + length) {
        Some(body) => Decoded::Complete(body, 4 + length),
        None => Decoded::Incomplete,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn small_limits() -> Limits {
        Limits {
            max_line: 20,
            max_frame: 40,
            ..Limits::default()
        }
    }

    /// Decodes input that arrives in chunks.
    fn decode(chunks: &[&[u8]]) -> Vec<Result<Vec<u8>, Code>> {
        let mut decoder = Decoder::default();
        let mut input = Vec::new();
        let mut raw_commands = Vec::new();
        for chunk in chunks {
            input.extend_from_slice(chunk);
            loop {
                match decoder.decode(&input, &small_limits()) {
                    Decoded::Complete(raw_command, used) => {
                        raw_commands.push(Ok(raw_command.to_vec()));
                        input.drain(..used);
                    }
                    Decoded::Incomplete => break,
                    Decoded::Fatal(error) => {
                        raw_commands.push(Err(error.code));
                        return raw_commands;
                    }
                }
            }
        }
        raw_commands
    }

    #[test]
    fn first_byte_selects_encoding() {
        assert_eq!(
            decode(&[b"ping\r\nping\n"]),
            [Ok(b"ping".to_vec()), Ok(b"ping".to_vec())]
        );
        assert_eq!(
            decode(&[b"{}\n{}\r\n"]),
            [Ok(b"{}".to_vec()), Ok(b"{}".to_vec())]
        );
        assert_eq!(
            decode(&[b"\0\0\0\x02{}\0\0\0\0"]),
            [Ok(b"{}".to_vec()), Ok(vec![])]
        );
    }

    #[test]
    fn size_limits_are_exact_and_enforced_early() {
        assert_eq!(decode(&["a".repeat(20).as_bytes(), b"\r\n"]).len(), 1);
        assert_eq!(decode(&["a".repeat(21).as_bytes()]), [Err(Code::TooLarge)]);
        assert_eq!(decode(&[b"\0\0\0\x29"]), [Err(Code::TooLarge)]);
        assert_eq!(decode(&[b"\x08\xff\xff\xff"]), [Err(Code::TooLarge)]);
    }

    proptest! {
        #[test]
        fn spliced_payload_matches_full_encoding(
            text in "(\\PC|\n|\x1b){0,20}",
            json in prop::sample::select(vec![
                "1", "[1,\n 2]", "[1, 2]", r#""a b""#, r#""a\n""#, "\"\u{7f}\"", "\"ü\"",
            ]),
            is_json in any::<bool>(),
            extra in prop::option::of(Just("x")),
        ) {
            let payload = if is_json { Payload::Json(json) } else { Payload::Text(&text) };
            let message = MessageRef {
                channel: "ops",
                from: "bob",
                seq: Seq::new(7),
                id: extra.map(|_| MessageId::default()),
                origin: "alpha-1",
                at: "2026",
                payload,
                via: extra,
                headers: extra.map(|_| r#"{"title":"b\n"}"#),
                reply: extra,
            };
            for encoding in Encoding::ALL {
                let mut whole = Vec::new();
                let mut spliced = Vec::new();
                encoding.push_message(&message, &mut whole);
                if let Some(payload) = encoding.verbatim_payload(payload) {
                    let at = encoding.push_without_payload(&message, payload.len(), &mut spliced);
                    spliced.splice(at..at, payload.bytes());
                    prop_assert_eq!(
                        String::from_utf8_lossy(&spliced),
                        String::from_utf8_lossy(&whole)
                    );
                }
            }
            let json_payload = Encoding::Json.verbatim_payload(Payload::Json("[1, 2]"));
            prop_assert_eq!(json_payload, Some("[1, 2]"));
            let text_payload = Encoding::Text.verbatim_payload(Payload::Json(r#""a b""#));
            prop_assert_eq!(text_payload, Some("a b"));
        }

        #[test]
        fn decoding_is_independent_of_chunking(
            bytes in prop_oneof![
                prop::collection::vec(
                    prop_oneof![Just(b'\n'), Just(b'\r'), Just(b'{'), Just(b'a'), any::<u8>()],
                    0..120,
                ),
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..45), 0..5)
                    .prop_map(|frames| {
                        frames
                            .iter()
                            .flat_map(|f| [&(f.len() as u32).to_be_bytes()[..], f].concat())
                            .collect()
                    }),
            ],
            splits in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
        ) {
            let mut splits: Vec<usize> = splits.iter().map(|c| c.index(bytes.len() + 1)).collect();
            splits.extend([0, bytes.len()]);
            splits.sort_unstable();
            let chunks: Vec<&[u8]> = splits.windows(2).map(|w| &bytes[w[0]..w[1]]).collect();
            prop_assert_eq!(decode(&chunks), decode(&[&bytes]));
        }
    }
}
