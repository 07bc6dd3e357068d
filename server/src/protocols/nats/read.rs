//! Finds the operations in the bytes of a NATS client. Pure; nothing is copied.

use crate::translate::HeadersBuilder;
use hubbub_shared::message::Headers;
use hubbub_shared::refusal::Refusal;

/// Bytes of a line before its payload. nats-server's default.
const MAX_LINE: usize = 4096;

/// What a client says.
#[derive(Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Its options, as JSON.
    Connect(&'a str),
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
    /// The block of headers, or nothing.
    pub headers: &'a [u8],
    /// The payload.
    pub payload: &'a [u8],
}

/// Reads the first operation, and returns it with its length; `None` if it is not complete. After an error, the next one
/// cannot be found. Errors begin with nats-server's words, because libraries look for them.
#[inline]
pub fn read(bytes: &[u8], max_payload: usize) -> Result<Option<(Op<'_>, usize)>, &'static str> {
    match read_plain(bytes, max_payload) {
        None => read_any(bytes, max_payload),
        found => Ok(found),
    }
}

/// The same for a complete `PUB` without a reply, as libraries write it. This takes half as long.
#[inline]
fn read_plain(bytes: &[u8], max_payload: usize) -> Option<(Op<'_>, usize)> {
    let line = bytes.strip_prefix(b"PUB ")?;
    let (subject, rest) = line
        .split_at(line.iter().position(|byte| *byte <= b' ').filter(|at| (1..MAX_LINE / 2).contains(at))?);
    let (mut rest, mut length) = (rest.strip_prefix(b" ")?, 0);
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        length = Some(10 * length + usize::from(digit - b'0'))
            .filter(|length| (1..=max_payload).contains(length))?;
        rest = after;
    }
    let (payload, rest) = rest.strip_prefix(b"\r\n").filter(|_| length > 0)?.split_at_checked(length)?;
    let publish = Publish { subject: std::str::from_utf8(subject).ok()?, reply: None, headers: &[], payload };
    Some((Op::Publish(publish), bytes.len() - rest.strip_prefix(b"\r\n")?.len()))
}

fn read_any(bytes: &[u8], max_payload: usize) -> Result<Option<(Op<'_>, usize)>, &'static str> {
    let Some(end) = memchr::memchr(b'\n', &bytes[..bytes.len().min(MAX_LINE)]) else {
        return if bytes.len() < MAX_LINE { Ok(None) } else { Err("Maximum Control Line Exceeded") };
    };
    let line = std::str::from_utf8(&bytes[..end]).map_err(|_| "Parser Error: a line must be UTF-8")?;
    let mut words = line.split_ascii_whitespace();
    let verb = words.next().unwrap_or("PONG");
    let is = |name: &str| verb.eq_ignore_ascii_case(name);
    if is("PUB") || is("HPUB") {
        const USAGE: &str =
            "Parser Error: expected PUB SUBJECT [REPLY] BYTES or HPUB SUBJECT [REPLY] HEADER_BYTES BYTES";
        let mut size = || words.next_back().and_then(|word| word.parse::<usize>().ok()).ok_or(USAGE);
        let (total, head) = (size()?, if is("HPUB") { size()? } else { 0 });
        let (Some(subject), reply, None, true) = (words.next(), words.next(), words.next(), head <= total)
        else {
            return Err(USAGE);
        };
        if total > max_payload {
            return Err("Maximum Payload Violation");
        }
        let Some((body, rest)) = bytes[end + 1..].split_at_checked(total) else { return Ok(None) };
        let after = match rest {
            [b'\r', b'\n', ..] => 2,
            [b'\n', ..] => 1,
            [] | [b'\r'] => return Ok(None),
            _ => {
                return Err("Parser Error: a payload must have the announced length, and a line end after it")
            }
        };
        let (headers, payload) = body.split_at(head);
        return Ok(Some((
            Op::Publish(Publish { subject, reply, headers, payload }),
            end + 1 + total + after,
        )));
    }
    const UNSUB: &str = "Parser Error: expected UNSUB ID [MESSAGES]";
    let op = match [(); 4].map(|()| words.next()) {
        _ if is("PING") => Op::Ping,
        _ if is("PONG") || is("+OK") => Op::Pong,
        [Some(subject), Some(sid), None, _] if is("SUB") => Op::Subscribe(subject, None, sid),
        [Some(subject), group, Some(sid), None] if is("SUB") => Op::Subscribe(subject, group, sid),
        _ if is("SUB") => return Err("Parser Error: expected SUB SUBJECT [GROUP] ID"),
        [Some(sid), most, None, _] if is("UNSUB") => {
            Op::Unsubscribe(sid, most.map_or(Ok(0), str::parse).map_err(|_| UNSUB)?)
        }
        _ if is("UNSUB") => return Err(UNSUB),
        _ => match line.split_at_checked("CONNECT".len()) {
            Some((verb, options)) if verb.eq_ignore_ascii_case("CONNECT") => Op::Connect(options),
            _ => return Err("Unknown Protocol Operation"),
        },
    };
    Ok(Some((op, end + 1)))
}

/// The header for what follows `NATS/1.0` in the first line.
pub const STATUS: &str = "nats-status";

/// Reads a block of headers.
#[inline]
pub fn headers(block: &[u8]) -> Result<Headers<'_>, Refusal> {
    if block.is_empty() {
        return Ok(Headers::default());
    }
    let wrong = || Refusal::bad_argument("headers are UTF-8: NATS/1.0, and lines of the form NAME: VALUE");
    let text =
        std::str::from_utf8(block).ok().and_then(|text| text.strip_prefix("NATS/1.0")).ok_or_else(wrong)?;
    let (mut lines, mut builder) = (text.lines(), HeadersBuilder::default());
    if let Some(status) = lines.next().map(str::trim).filter(|status| !status.is_empty()) {
        builder.set(STATUS, status);
    }
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or_else(wrong)?;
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
        fn the_short_way_reads_the_same(text in "PUB [aü\t]{0,2} [0-2]{0,2}\r\nx{0,2}\r\n") {
            prop_assert_eq!(read(text.as_bytes(), 3), read_any(text.as_bytes(), 3));
        }

        #[test]
        fn an_operation_does_not_depend_on_how_its_bytes_arrive(
            text in "(PUB|HPUB|sub|UNSUB|PING|CONNECT|ü)( (a|[0-4]|-1|99999999999999999999)){0,4}\r?\n[x\r\n]{0,6}"
        ) {
            let (bytes, whole) = (text.as_bytes(), read(text.as_bytes(), 3));
            for cut in 0..bytes.len() {
                let part = read(&bytes[..cut], 3);
                prop_assert!(part == Ok(None) || part == whole);
            }
        }
    }
}
