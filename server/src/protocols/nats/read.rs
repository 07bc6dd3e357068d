//! Finds the operations in the bytes of a NATS client. Pure; nothing is copied.
//!
//! It accepts and rejects what nats-server does (`tests/clients/compare_nats.py`). Either error closes the connection: the message
//! of a `bad-command` is sent in `-ERR`, and that of a `bad-argument` is only recorded.

use crate::translate::HeadersBuilder;
use hubbub_shared::message::Headers;
use hubbub_shared::refusal::{Code, ProtocolError};
use serde_json::{Map, Value};

/// Bytes of an operation's arguments. nats-server's default for `max_control_line`.
const MAX_ARGUMENT_BYTES: usize = 4096;
/// Bytes of a control line, with room for the operation's name and white space.
const MAX_LINE_BYTES: usize = MAX_ARGUMENT_BYTES + 64;
/// Digits of a number, as in nats-server.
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

/// The names of operations. A space stands for any blank; a name without one may be followed by anything.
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

/// What a client says.
#[derive(Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Its options, as JSON.
    Connect(&'a [u8]),
    /// `PUB` and `HPUB`.
    Publish(Publish<'a>),
    /// The subject, the queue group, and the subscription's id.
    Subscribe(&'a str, Option<&'a str>, &'a str),
    /// The subscription's id, and after how many messages in all.
    Unsubscribe(&'a str, u64),
    /// It wants a `PONG`.
    Ping,
    /// Something that needs no answer.
    Pong,
}

/// A message.
#[derive(Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// Where it goes.
    pub subject: &'a str,
    /// Where replies go.
    pub reply: Option<&'a str>,
    /// The header block of an `HPUB`.
    pub headers: Option<&'a [u8]>,
    /// The payload.
    pub payload: &'a [u8],
}

/// Reads the first operation, and returns it with its length; `None` if it is not complete. After an error, the next one
/// cannot be found.
#[inline]
pub fn decode(bytes: &[u8], max_payload: usize) -> Result<Option<(Op<'_>, usize)>, ProtocolError> {
    match decode_simple_pub(bytes, max_payload) {
        None => decode_general(bytes, max_payload),
        found => Ok(found),
    }
}

/// The same for a complete `PUB` without a reply, as libraries write it. This takes half as long.
#[inline]
fn decode_simple_pub(bytes: &[u8], max_payload: usize) -> Option<(Op<'_>, usize)> {
    let line = bytes.strip_prefix(b"PUB ")?;
    let (subject, rest) = line
        .split_at(line.iter().position(|byte| *byte <= b' ').filter(|at| (1..MAX_LINE_BYTES / 2).contains(at))?);
    let (mut rest, mut length) = (rest.strip_prefix(b" ")?, 0);
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        length = Some(10 * length + usize::from(digit - b'0'))
            .filter(|length| (1..=max_payload).contains(length))?;
        rest = after;
    }
    let (payload, rest) = rest.strip_prefix(b"\r\n").filter(|_| length > 0)?.split_at_checked(length)?;
    let publish =
        Publish { subject: std::str::from_utf8(subject).ok()?, reply: None, headers: None, payload };
    Some((Op::Publish(publish), bytes.len() - rest.strip_prefix(b"\r\n")?.len()))
}

fn decode_general(bytes: &[u8], max_payload: usize) -> Result<Option<(Op<'_>, usize)>, ProtocolError> {
    let Some((kind, start)) = decode_op_kind(bytes)? else { return Ok(None) };
    let too_long = || ProtocolError::new(Code::BadCommand, "maximum control line exceeded");
    let Some(end) = memchr::memchr(b'\n', &bytes[..bytes.len().min(MAX_LINE_BYTES)]) else {
        return if bytes.len() < MAX_LINE_BYTES { Ok(None) } else { Err(too_long()) };
    };
    let line = &bytes[start..end];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let arguments = &line[line.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()..];
    if arguments.len() > MAX_ARGUMENT_BYTES {
        return Err(too_long());
    }

    let text = || {
        let not_utf8 = |_| ProtocolError::new(Code::BadCommand, "Parser Error: a line must be UTF-8");
        std::str::from_utf8(arguments).map_err(not_utf8)
    };
    let op = match kind {
        OpKind::Pub | OpKind::Hpub => {
            let publish = decode_publish(text()?, kind == OpKind::Hpub, &bytes[end + 1..], max_payload)?;
            return Ok(publish.map(|(publish, length)| (Op::Publish(publish), end + 1 + length)));
        }
        OpKind::Sub => match first_words(text()?) {
            [Some(subject), Some(sid), None, _] => Op::Subscribe(subject, None, sid),
            [Some(subject), group, Some(sid), None] => Op::Subscribe(subject, group, sid),
            _ => return Err(ProtocolError::bad_argument("expected SUB SUBJECT [GROUP] ID")),
        },
        OpKind::Unsub => match first_words(text()?) {
            // A limit that is not a number ends the subscription at once.
            [Some(sid), limit, None, _] => Op::Unsubscribe(sid, limit.and_then(parse_number).unwrap_or(0) as u64),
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

/// Returns the operation that `bytes` start with, and the length of its name. Fails at the first byte that fits none.
fn decode_op_kind(bytes: &[u8]) -> Result<Option<(OpKind, usize)>, ProtocolError> {
    let normalize = |byte: u8| if byte == b'\t' { b' ' } else { byte.to_ascii_uppercase() };
    let is_match = |name: &str| name.bytes().zip(bytes).all(|(expected, byte)| expected == normalize(*byte));
    let (name, kind) = OP_NAMES.into_iter().find(|(name, _)| is_match(name)).ok_or_else(unknown_operation)?;
    Ok((bytes.len() >= name.len()).then_some((kind, name.len())))
}

/// Reads a `PUB` or `HPUB`. Returns it with the number of bytes that it takes of `rest`, which follows its control line.
fn decode_publish<'a>(
    arguments: &'a str,
    has_headers: bool,
    rest: &'a [u8],
    max_payload: usize,
) -> Result<Option<(Publish<'a>, usize)>, ProtocolError> {
    let usage = || {
        ProtocolError::bad_argument("expected PUB SUBJECT [REPLY] BYTES or HPUB SUBJECT [REPLY] HEADER_BYTES BYTES")
    };
    let mut words = arguments.split(BLANKS).filter(|word| !word.is_empty());
    let mut size = || words.next_back().and_then(parse_number).ok_or_else(usage);
    let (total, header_len) = (size()?, if has_headers { size()? } else { 0 });
    let (Some(subject), reply, None, true) = (words.next(), words.next(), words.next(), header_len <= total) else {
        return Err(usage());
    };
    if total > max_payload {
        return Err(ProtocolError::new(Code::BadCommand, "Maximum Payload Violation"));
    }

    let Some((body, after)) = rest.split_at_checked(total) else { return Ok(None) };
    match after {
        [b'\r', b'\n', ..] => {}
        [] | [b'\r'] => return Ok(None),
        _ => return Err(unknown_operation()),
    }
    let (headers, payload) = body.split_at(header_len);
    Ok(Some((Publish { subject, reply, headers: has_headers.then_some(headers), payload }, total + 2)))
}

/// Splits the arguments of `SUB` or `UNSUB`, in which a carriage return is a blank too.
fn first_words(arguments: &str) -> [Option<&str>; 4] {
    let mut words = arguments.split([' ', '\t', '\r']).filter(|word| !word.is_empty());
    [(); 4].map(|()| words.next())
}

fn parse_number(word: &str) -> Option<usize> {
    let is_valid = word.len() <= MAX_DIGITS && word.bytes().all(|byte| byte.is_ascii_digit());
    word.parse().ok().filter(|_| is_valid)
}

fn unknown_operation() -> ProtocolError {
    ProtocolError::new(Code::BadCommand, "Unknown Protocol Operation")
}

/// Parses the argument of `CONNECT` or `INFO`. As in Go, `null` is an empty object, and invalid UTF-8 is replaced.
pub fn parse_json_object(json: &[u8]) -> Result<Map<String, Value>, ProtocolError> {
    let object: Result<Option<_>, _> = serde_json::from_str(&String::from_utf8_lossy(json));
    object.map(Option::unwrap_or_default).map_err(|_| ProtocolError::bad_argument("expected a JSON object"))
}

/// The header for what follows `NATS/1.0` in the first line.
pub const STATUS_HEADER: &str = "nats-status";

/// Reads a block of headers.
#[inline]
pub fn parse_headers(block: &[u8]) -> Result<Headers<'_>, ProtocolError> {
    if block.is_empty() {
        return Ok(Headers::default());
    }
    let malformed = || ProtocolError::bad_argument("headers are UTF-8: NATS/1.0, and lines of the form NAME: VALUE");
    let text =
        std::str::from_utf8(block).ok().and_then(|text| text.strip_prefix("NATS/1.0")).ok_or_else(malformed)?;
    let (mut lines, mut builder) = (text.lines(), HeadersBuilder::default());
    if let Some(status) = lines.next().map(str::trim).filter(|status| !status.is_empty()) {
        builder.set(STATUS_HEADER, status);
    }
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or_else(malformed)?;
        builder.add(name, value.trim_ascii())?;
    }
    Ok(builder.headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fast_path_matches_general_decoder(text in "PUB [aü\t]{0,2} [0-2]{0,2}\r\nx{0,2}\r\n") {
            prop_assert_eq!(decode(text.as_bytes(), 3), decode_general(text.as_bytes(), 3));
        }

        #[test]
        fn partial_input_is_incomplete_or_decodes_identically(
            text in "(PUB|HPUB|sub|UNSUB|PING|CONNECT|INFO|-ERR|PU|ü|)( (a|[0-4]|-1|99999999999999999999)){0,4}\r?\n[x\r\n]{0,6}"
        ) {
            let (bytes, whole) = (text.as_bytes(), decode(text.as_bytes(), 3));
            for len in 0..bytes.len() {
                let partial = decode(&bytes[..len], 3);
                prop_assert!(partial == Ok(None) || partial == whole);
            }
        }
    }
}
