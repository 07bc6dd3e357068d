//! Zero-copy decoder for NATS client operations.
//!
//! It accepts and rejects the same input as nats-server (see
//! `tests/system/interop/compare_nats.py`). Every error closes the connection. A `bad-command`
//! error is first reported to the client in an `-ERR`; a `bad-argument` error is not.

use hubbub_app::interop::translate::HeadersBuilder;
use hubbub_shared::encoding::tree;
use hubbub_shared::message::Headers;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use serde_json::{Map, Value};

/// The maximum length of an operation's arguments. Matches nats-server's default
/// `max_control_line`.
const MAX_ARGUMENT_BYTES: usize = 4096;
/// The maximum length of a control line, allowing for the operation name and whitespace.
const MAX_LINE_BYTES: usize = MAX_ARGUMENT_BYTES + 64;
/// The maximum number of digits in a numeric argument, as in nats-server.
const MAX_DIGITS: usize = 9;

const BLANKS: [char; 2] = [' ', '\t'];

#[derive(Clone, Copy, PartialEq)]
enum OpKind {
    Pub,
    Hpub,
    Sub,
    Unsub,
    Ping,
    Pong,
    Connect,
    Info,
    Err,
}

/// Operation names. A trailing space matches a space or a tab. A name without a trailing space may
/// be followed by any byte.
const OP_NAMES: [(&str, OpKind); 10] = [
    ("PUB ", OpKind::Pub),
    ("HPUB ", OpKind::Hpub),
    ("SUB ", OpKind::Sub),
    ("UNSUB ", OpKind::Unsub),
    ("PING", OpKind::Ping),
    ("PONG", OpKind::Pong),
    ("+OK", OpKind::Pong),
    ("CONNECT", OpKind::Connect),
    ("INFO", OpKind::Info),
    ("-ERR ", OpKind::Err),
];

/// An operation sent by a client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Op<'a> {
    /// `CONNECT`, with its options as JSON.
    Connect(&'a [u8]),
    /// `PUB` or `HPUB`.
    Publish(Publish<'a>),
    /// `SUB`, with the subject, the queue group and the subscription ID (`sid`).
    Subscribe(&'a str, Option<&'a str>, &'a str),
    /// `UNSUB`, with the `sid` and the total number of messages after which the subscription ends.
    Unsubscribe(&'a str, u64),
    Ping,
    /// `PONG`, or another operation that needs no response (`+OK`, `INFO`).
    Pong,
}

/// The contents of a `PUB` or `HPUB`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Publish<'a> {
    pub subject: &'a str,
    /// The reply-to subject.
    pub reply: Option<&'a str>,
    /// The header block of an `HPUB`.
    pub headers: Option<&'a [u8]>,
    pub payload: &'a [u8],
}

/// Decodes the first operation in `bytes` and returns it with its length, or `None` if it is
/// incomplete.
///
/// Errors are fatal, because the start of the next operation cannot be found.
#[inline]
pub(super) fn decode(
    bytes: &[u8],
    max_payload: usize,
) -> Result<Option<(Op<'_>, usize)>, ProtocolError> {
    match decode_simple_pub(bytes, max_payload) {
        None => decode_general(bytes, max_payload),
        found => Ok(found),
    }
}

/// Fast path for a complete, canonically formatted `PUB` without a reply subject. About twice as
/// fast as [`decode_general`].
#[inline]
fn decode_simple_pub(bytes: &[u8], max_payload: usize) -> Option<(Op<'_>, usize)> {
    let line = bytes.strip_prefix(b"PUB ")?;
    let (subject, rest) = line.split_at(
        line.iter()
            .position(|byte| *byte <= b' ')
            .filter(|at| (1..MAX_LINE_BYTES / 2).contains(at))?,
    );
    let mut rest = rest.strip_prefix(b" ")?;
    let mut length = 0;
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        length = Some(10 * length + usize::from(digit - b'0'))
            .filter(|length| (1..=max_payload).contains(length))?;
        rest = after;
    }
    if length == 0 {
        return None;
    }
    let (payload, rest) = rest.strip_prefix(b"\r\n")?.split_at_checked(length)?;
    let publish = Publish {
        subject: std::str::from_utf8(subject).ok()?,
        reply: None,
        headers: None,
        payload,
    };
    Some((
        Op::Publish(publish),
        bytes.len() - rest.strip_prefix(b"\r\n")?.len(),
    ))
}

fn decode_general(
    bytes: &[u8],
    max_payload: usize,
) -> Result<Option<(Op<'_>, usize)>, ProtocolError> {
    let Some((kind, start)) = decode_op_kind(bytes)? else {
        return Ok(None);
    };
    let too_long = || violation("maximum control line exceeded");
    let Some(end) = memchr::memchr(b'\n', &bytes[..bytes.len().min(MAX_LINE_BYTES)]) else {
        return if bytes.len() < MAX_LINE_BYTES {
            Ok(None)
        } else {
            Err(too_long())
        };
    };

    let line = &bytes[start..end];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let arguments = &line[line
        .iter()
        .take_while(|byte| matches!(byte, b' ' | b'\t'))
        .count()..];
    if arguments.len() > MAX_ARGUMENT_BYTES {
        return Err(too_long());
    }

    let text =
        || str::from_utf8(arguments).map_err(|_| violation("Parser Error: a line must be UTF-8"));
    let op = match kind {
        OpKind::Pub | OpKind::Hpub => {
            let rest = &bytes[end + 1..];
            let publish = decode_publish(text()?, kind == OpKind::Hpub, rest, max_payload)?;
            return Ok(publish.map(|(publish, length)| (Op::Publish(publish), end + 1 + length)));
        }
        OpKind::Sub => match first_words(text()?) {
            [Some(subject), Some(sid), None, _] => Op::Subscribe(subject, None, sid),
            [Some(subject), group, Some(sid), None] => Op::Subscribe(subject, group, sid),
            _ => {
                return Err(ProtocolError::bad_argument(
                    "expected SUB SUBJECT [GROUP] ID",
                ));
            }
        },
        OpKind::Unsub => match first_words(text()?) {
            // A non-numeric limit unsubscribes immediately.
            [Some(sid), limit, None, _] => {
                Op::Unsubscribe(sid, limit.and_then(parse_number).unwrap_or(0) as u64)
            }
            _ => return Err(ProtocolError::bad_argument("expected UNSUB ID [MESSAGES]")),
        },
        OpKind::Ping => Op::Ping,
        OpKind::Pong => Op::Pong,
        OpKind::Connect => Op::Connect(arguments),
        OpKind::Info => parse_json_object(arguments).map(|_| Op::Pong)?,
        OpKind::Err => return Err(ProtocolError::bad_argument("the client sent -ERR")),
    };
    Ok(Some((op, end + 1)))
}

/// Identifies the operation at the start of `bytes` and returns the length of its name. Fails as
/// soon as no name can match.
fn decode_op_kind(bytes: &[u8]) -> Result<Option<(OpKind, usize)>, ProtocolError> {
    let normalize = |byte: u8| match byte {
        b'\t' => b' ',
        _ => byte.to_ascii_uppercase(),
    };
    let is_match = |name: &str| {
        name.bytes()
            .zip(bytes)
            .all(|(expected, byte)| expected == normalize(*byte))
    };
    let (name, kind) = OP_NAMES
        .into_iter()
        .find(|(name, _)| is_match(name))
        .ok_or_else(unknown_operation)?;
    Ok((bytes.len() >= name.len()).then_some((kind, name.len())))
}

/// Decodes a `PUB` or `HPUB` from its `arguments` and the bytes after its control line. Also
/// returns the number of bytes consumed from `rest`.
fn decode_publish<'a>(
    arguments: &'a str,
    has_headers: bool,
    rest: &'a [u8],
    max_payload: usize,
) -> Result<Option<(Publish<'a>, usize)>, ProtocolError> {
    let usage = || {
        ProtocolError::bad_argument(
            "expected PUB SUBJECT [REPLY] BYTES or HPUB SUBJECT [REPLY] HEADER_BYTES BYTES",
        )
    };
    let mut words = arguments.split(BLANKS).filter(|word| !word.is_empty());
    let mut size = || words.next_back().and_then(parse_number).ok_or_else(usage);
    let total = size()?;
    let header_len = if has_headers { size()? } else { 0 };
    let subject = words.next().ok_or_else(usage)?;
    let reply = words.next();
    if words.next().is_some() || header_len > total {
        return Err(usage());
    }
    if total > max_payload {
        return Err(violation("Maximum Payload Violation"));
    }

    let Some((body, after)) = rest.split_at_checked(total) else {
        return Ok(None);
    };
    match after {
        [b'\r', b'\n', ..] => {}
        [] | [b'\r'] => return Ok(None),
        _ => return Err(unknown_operation()),
    }
    let (headers, payload) = body.split_at(header_len);
    Ok(Some((
        Publish {
            subject,
            reply,
            headers: has_headers.then_some(headers),
            payload,
        },
        total + 2,
    )))
}

/// Splits the arguments of `SUB` or `UNSUB`, where a carriage return also counts as whitespace.
fn first_words(arguments: &str) -> [Option<&str>; 4] {
    let mut words = arguments
        .split([' ', '\t', '\r'])
        .filter(|word| !word.is_empty());
    [(); 4].map(|()| words.next())
}

fn parse_number(word: &str) -> Option<usize> {
    let is_valid = word.len() <= MAX_DIGITS && word.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { word.parse().ok() } else { None }
}

/// Returns an error that is sent in an `-ERR` before the connection is closed.
pub(super) fn violation(text: &'static str) -> ProtocolError {
    ProtocolError::new(Code::BadCommand, text)
}

fn unknown_operation() -> ProtocolError {
    violation("Unknown Protocol Operation")
}

/// Parses the argument of `CONNECT` or `INFO`. As in nats-server, `null` counts as an empty object,
/// and invalid UTF-8 is replaced with U+FFFD.
pub(super) fn parse_json_object(json: &[u8]) -> Result<Map<String, Value>, ProtocolError> {
    match tree::parse(String::from_utf8_lossy(json).as_bytes()) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(Value::Null) => Ok(Map::new()),
        _ => Err(ProtocolError::bad_argument("expected a JSON object")),
    }
}

/// The name of the hub header that stores a NATS status, such as the `503` in `NATS/1.0 503`.
pub(super) const STATUS_HEADER: &str = "nats-status";

/// Parses the header block of an `HPUB`.
#[inline]
pub(super) fn parse_headers(block: &[u8]) -> Result<Headers<'_>, ProtocolError> {
    if block.is_empty() {
        return Ok(Headers::default());
    }

    let malformed = || {
        ProtocolError::bad_argument(
            "invalid headers: expected UTF-8 with NATS/1.0 followed by NAME: VALUE lines",
        )
    };
    let text = std::str::from_utf8(block)
        .ok()
        .and_then(|text| text.strip_prefix("NATS/1.0"))
        .ok_or_else(malformed)?;

    let mut lines = text.lines();
    let mut builder = HeadersBuilder::default();
    if let Some(status) = lines
        .next()
        .map(str::trim)
        .filter(|status| !status.is_empty())
    {
        builder.append_protocol_header(STATUS_HEADER, status);
    }
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or_else(malformed)?;
        builder.append_user_header(name, value.trim_ascii())?;
    }
    Ok(builder.headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn connect_cannot_hide_json_in_a_string() {
        assert!(parse_json_object(br#"{"a":{"$serde_json::private::RawValue":"1"}}"#).is_err());
    }

    proptest! {
        #[test]
        fn fast_path_matches_general_decoder(text in "PUB [aü\t]{0,2} [0-2]{0,2}\r\nx{0,2}\r\n") {
            prop_assert_eq!(decode(text.as_bytes(), 3), decode_general(text.as_bytes(), 3));
        }

        #[test]
        fn partial_input_is_incomplete_or_decodes_identically(
            text in "(PUB|HPUB|sub|UNSUB|PING|CONNECT|INFO|-ERR|PU|ü|)\
                     ( (a|[0-4]|-1|99999999999999999999)){0,4}\r?\n[x\r\n]{0,6}"
        ) {
            let bytes = text.as_bytes();
            let whole = decode(text.as_bytes(), 3);
            for len in 0..bytes.len() {
                let partial = decode(&bytes[..len], 3);
                prop_assert!(partial == Ok(None) || partial == whole);
            }
        }
    }
}
