//! Parsing of JSON commands and encoding of JSON replies and events.
//!
//! [`super::Encoding`] adds the framing: a newline or a length prefix.

use super::escape::push_json_string;
use super::scan::Scanner;
pub use super::scan::parse_string;
use super::{DirectRef, MessageRef, Outgoing, Payload, PublishedRef, Revocation};
use crate::names::quote;
use crate::protocol::command::{Command, CommandSpec, Encodings, MAX_ARGS, Value};
use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::event::StoredDirect;
use crate::protocol::limits::{MAX_COMMAND_KEYS, MAX_ID_BYTES};
use crate::protocol::reply::Reply;
use std::borrow::Cow;
use std::fmt::NumBuffer;
use std::ops::Range;

/// An error from parsing a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError<'a> {
    /// The error to send to the client.
    pub error: ProtocolError,
    /// The command's raw `id`, if a valid one was found, so that the reply can refer to it.
    pub id: Option<&'a str>,
}

// A command can have all its arguments, besides `op` and `id`.
const _: () = assert!(MAX_ARGS + 2 <= MAX_COMMAND_KEYS);

/// Parses a command object.
pub fn parse(text: &str) -> Result<Command<'_>, ParseError<'_>> {
    let mut members = [("", ""); MAX_COMMAND_KEYS];
    let mut count = 0;
    let mut key_error = None;
    let scanned = Scanner::new(text).object(|key, value| {
        if key.contains('\\') {
            key_error.get_or_insert_with(|| "command keys must not contain escapes".to_owned());
        } else if members[..count].iter().any(|(k, _)| *k == key) {
            key_error.get_or_insert_with(|| format!("duplicate key {}", quote(key)));
        } else if count == MAX_COMMAND_KEYS {
            key_error.get_or_insert_with(|| {
                format!("a command may have at most {MAX_COMMAND_KEYS} keys")
            });
        } else {
            members[count] = (key, value);
            count += 1;
        }
    });

    let members = &members[..count];
    let find = |name: &str| members.iter().find(|(k, _)| *k == name).map(|(_, v)| *v);
    let id = find("id").filter(|raw| *raw != "null");
    // An id must be a string or a number, not an object, an array or a boolean.
    let valid_id =
        id.filter(|raw| raw.len() <= MAX_ID_BYTES && !raw.starts_with(['{', '[', 't', 'f']));
    let with_id = |error| ParseError {
        error,
        id: valid_id,
    };
    scanned.map_err(|error| with_id(error.into_protocol_error()))?;
    if let Some(message) = key_error {
        return Err(with_id(ProtocolError::new(Code::BadJson, message)));
    }
    if id.is_some() && valid_id.is_none() {
        let message = format!("id must be a string or a number of at most {MAX_ID_BYTES} bytes");
        return Err(with_id(ProtocolError::bad_argument(message)));
    }

    let op = find("op").ok_or_else(|| {
        with_id(ProtocolError::new(
            Code::BadCommand,
            r#"a command must be an object with an "op" key, such as {"op":"help"}"#,
        ))
    })?;
    let op = parse_string(op)
        .ok_or_else(|| with_id(ProtocolError::new(Code::BadCommand, "op must be a string")))?;
    let spec =
        CommandSpec::find(&op).ok_or_else(|| with_id(CommandSpec::unknown_command_error(&op)))?;
    if spec.encodings == Encodings::TextOnly {
        let message = format!(
            "{} is available only to text clients; omit the id to suppress a reply",
            spec.name
        );
        return Err(with_id(ProtocolError::new(Code::BadCommand, message)));
    }

    let mut values = [None; MAX_ARGS];
    for (slot, arg) in values.iter_mut().zip(spec.args) {
        *slot = find(arg.name).map(Value::Json);
        if arg.required && slot.is_none() {
            let keys: Vec<_> = spec.args.iter().map(|a| a.name).collect();
            let message = format!(
                "{} requires {}; valid arguments: {}",
                spec.name,
                quote(arg.name),
                keys.join(", ")
            );
            return Err(with_id(ProtocolError::bad_argument(message)));
        }
    }
    let command = Command { spec, id, values };
    // Aliases such as `get name` and `set name` need an extra check. They are always longer than
    // the canonical name, so the length test skips the check for most commands.
    if op.len() > spec.name.len() {
        command.check_alias(&op).map_err(with_id)?;
    }
    Ok(command)
}

/// Parses a JSON string or an array of strings. Returns `None` for any other value.
pub(crate) fn parse_string_list(raw: &str) -> Option<Vec<Cow<'_, str>>> {
    match parse_string(raw) {
        Some(single) => Some(vec![single]),
        None => serde_json::from_str(raw).ok(),
    }
}

/// Tracks whether each byte of a JSON text is inside a string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StringTracker {
    in_string: bool,
    is_escaped: bool,
}

impl StringTracker {
    /// Consumes the next byte and returns `true` if it is part of a string, including the quotes.
    pub fn advance(&mut self, byte: u8) -> bool {
        if !self.in_string {
            self.in_string = byte == b'"';
            return self.in_string;
        }
        self.in_string = self.is_escaped || byte != b'"';
        self.is_escaped = byte == b'\\' && !self.is_escaped;
        true
    }
}

/// Removes the whitespace between the tokens of valid JSON.
pub fn compact(raw: &str) -> Cow<'_, str> {
    let mut tracker = StringTracker::default();
    if !raw
        .bytes()
        .any(|byte| !tracker.advance(byte) && is_space(byte))
    {
        return Cow::Borrowed(raw);
    }
    let mut out = Vec::with_capacity(raw.len());
    push_reformatted(raw, b",", b":", &mut out);
    Cow::Owned(String::from_utf8(out).expect("only ASCII bytes were removed"))
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\n' | b'\r' | b'\t')
}

/// Appends valid JSON without whitespace between tokens, writing `comma` and `colon` as the
/// separators.
fn push_reformatted(raw: &str, comma: &[u8], colon: &[u8], out: &mut Vec<u8>) {
    let mut tracker = StringTracker::default();
    for &byte in raw.as_bytes() {
        match byte {
            _ if tracker.advance(byte) => out.push(byte),
            _ if is_space(byte) => {}
            b',' => out.extend_from_slice(comma),
            b':' => out.extend_from_slice(colon),
            _ => out.push(byte),
        }
    }
}

/// Appends valid JSON with a space after each comma and colon, like Python's `json.dumps`.
pub fn push_spaced(raw: &str, out: &mut Vec<u8>) {
    push_reformatted(raw, b", ", b": ", out);
}

/// Appends a payload as a JSON value on one line.
#[inline]
pub fn push_payload(payload: Payload<'_>, out: &mut Vec<u8>) {
    match payload {
        Payload::Text(text) => push_json_string(text, out),
        Payload::Bytes(_) => push_json_string(&payload.to_str(), out),
        // In valid JSON, a raw line feed can only be whitespace between tokens. A payload can
        // contain one only if it was published in a length-prefixed frame.
        Payload::Json(raw) if !raw.starts_with('"') && has_line_feed(raw) => {
            push_reformatted(raw, b",", b":", out);
        }
        Payload::Json(raw) => out.extend_from_slice(raw.as_bytes()),
    }
}

/// Appends a reply or event. A reply to a command without an id has `null` in `re`.
pub(super) fn push(item: &Outgoing<'_>, out: &mut Vec<u8>) {
    match *item {
        Outgoing::Direct(direct) => push_direct(&direct, out),
        Outgoing::Amended(message) => push_amended(&message.to_ref(), out),
        Outgoing::Request(id, service, from, data) => push_request(id, service, from, data, out),
        Outgoing::Job(message, delivery, attempt) => push_job(message, delivery, attempt, out),
        Outgoing::Notice(code, message) => push_notice(code, message, out),
        Outgoing::Deleted(channel) => push_deleted(channel, out),
        Outgoing::Revoked(revocation) => push_revocation(revocation, out),
        Outgoing::Closing(error, retry_ms, servers) => push_closing(error, retry_ms, servers, out),
        Outgoing::Ping => out.extend_from_slice(br#"{"event":"ping"}"#),
        Outgoing::Ok(id, reply) => push_ok(id, reply, out),
        Outgoing::Published(id, _, published) => push_published(id, &published, out),
        Outgoing::Response(id, _, response) => push_response(id, response, out),
        Outgoing::Error(id, error) => push_error(id, error, out),
    }
}

/// Appends a `message` event.
pub fn push_message(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    push_before_payload(message, out);
    push_payload(message.payload, out);
    push_after_payload(message, out);
}

/// Appends an `amended` event, which has the fields of a `message` event.
pub fn push_amended(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    push_message(message, out);
    let name = start..start + br#"{"event":"message""#.len();
    out.splice(name, *br#"{"event":"amended""#);
}

/// Appends a work-queue job: a `message` event that also has a delivery id and an attempt number.
fn push_job(message: &MessageRef<'_>, delivery: &str, attempt: u32, out: &mut Vec<u8>) {
    push_message(message, out);
    // Remove the closing brace.
    out.pop();
    out.extend_from_slice(format!(r#","delivery":"{delivery}","attempt":{attempt}}}"#).as_bytes());
}

/// Returns the payload if [`push_payload`] would write it unchanged.
pub fn verbatim_payload(payload: Payload<'_>) -> Option<&str> {
    match payload {
        // A JSON string never contains a raw line feed.
        Payload::Json(raw) if raw.starts_with('"') || !has_line_feed(raw) => Some(raw),
        _ => None,
    }
}

fn has_line_feed(raw: &str) -> bool {
    memchr::memchr(b'\n', raw.as_bytes()).is_some()
}

/// Rewrites the valid JSON in `out[start..]`, without changing its value, so that a line feed is
/// its only line break.
///
/// JSON allows a carriage return between tokens, and U+0085, U+2028 and U+2029 in strings. Some line
/// readers, such as Python's `str.splitlines`, end a line at each of them.
#[inline]
pub fn escape_line_breaks(out: &mut Vec<u8>, start: usize) {
    if line_breaks(&out[start..]).next().is_none() {
        return;
    }

    let json = out.split_off(start);
    let mut copied = 0;
    for (range, replacement) in line_breaks(&json) {
        out.extend_from_slice(&json[copied..range.start]);
        out.extend_from_slice(replacement.as_bytes());
        copied = range.end;
    }
    out.extend_from_slice(&json[copied..]);
}

/// Finds the characters that [`escape_line_breaks`] replaces, each with its replacement.
#[inline]
pub(super) fn line_breaks(json: &[u8]) -> impl Iterator<Item = (Range<usize>, &'static str)> {
    memchr::memchr3_iter(b'\r', 0xc2, 0xe2, json).filter_map(|at| match json[at..] {
        [b'\r', ..] => Some((at..at + 1, " ")),
        [0xc2, 0x85, ..] => Some((at..at + 2, r"\u0085")),
        [0xe2, 0x80, 0xa8, ..] => Some((at..at + 3, r"\u2028")),
        [0xe2, 0x80, 0xa9, ..] => Some((at..at + 3, r"\u2029")),
        _ => None,
    })
}

/// Encodes the prefix (everything before the payload) of each message in a batch. All prefixes must
/// be appended to the same buffer.
///
/// The prefixes differ only in `seq` and `id`, so most are copied from an earlier one and patched.
pub(crate) struct BatchPrefixes<'a> {
    first: &'a MessageRef<'a>,
    /// The range of an earlier prefix in the output buffer, and the offset of the last digit of its
    /// `seq`.
    template: Option<(Range<usize>, usize)>,
}

impl<'a> BatchPrefixes<'a> {
    pub(crate) fn new(first: &'a MessageRef<'a>) -> BatchPrefixes<'a> {
        BatchPrefixes {
            first,
            template: None,
        }
    }

    /// Appends the prefix of the message at index `n`. Calls must use consecutive indices, starting
    /// at 0.
    #[inline]
    pub(crate) fn push(&mut self, n: usize, out: &mut Vec<u8>) {
        // Only the last digit of `seq` is patched, so each multiple of 10 needs a new template.
        let start = out.len();
        let seq = self.first.seq + n as u64;
        if seq.get().is_multiple_of(10) {
            self.template = None;
        }
        let Some((template, last_digit)) = &self.template else {
            let id = self.first.id.map(|first| first.offset_by(n));
            let last_digit = push_before_payload(
                &MessageRef {
                    seq,
                    id,
                    ..*self.first
                },
                out,
            );
            self.template = Some((start..out.len(), last_digit));
            return;
        };

        out.extend_from_within(template.clone());
        out[start + (last_digit - template.start)] = b'0' + (seq.get() % 10) as u8;
        if let Some(first) = self.first.id {
            let id = first.offset_by(n).to_text();
            let end = out.len() - BEFORE_DATA.len();
            out[end - id.len()..end].copy_from_slice(&id);
        }
    }
}

const BEFORE_DATA: &[u8] = br#"","data":"#;

/// Writes the part of [`push_message`] before the payload. Returns the offset in `out` of the last
/// digit of `seq`.
pub(super) fn push_before_payload(message: &MessageRef<'_>, out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(br#"{"event":"message","channel":""#);
    out.extend_from_slice(message.channel.as_bytes());
    out.extend_from_slice(br#"","from":""#);
    out.extend_from_slice(message.from.as_bytes());
    out.extend_from_slice(br#"","seq":"#);
    write_number(out, message.seq.get());
    let last_digit = out.len() - 1;
    out.extend_from_slice(br#","origin":""#);
    out.extend_from_slice(message.origin.as_bytes());
    out.extend_from_slice(br#"","at":""#);
    out.extend_from_slice(message.at.as_bytes());
    if let Some(id) = message.id {
        out.extend_from_slice(br#"","id":""#);
        out.extend_from_slice(&id.to_text());
    }
    out.extend_from_slice(BEFORE_DATA);
    last_digit
}

/// Writes the part of [`push_message`] after the payload.
pub(super) fn push_after_payload(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    push_trailing_fields(message.via, message.headers, message.reply, out);
}

/// Writes the optional fields of a message, and the closing brace.
#[inline]
pub(crate) fn push_trailing_fields(
    via: Option<&str>,
    headers: Option<&str>,
    reply: Option<&str>,
    out: &mut Vec<u8>,
) {
    if let Some(via) = via {
        out.extend_from_slice(br#","via":""#);
        out.extend_from_slice(via.as_bytes());
        out.push(b'"');
    }
    if let Some(headers) = headers {
        out.extend_from_slice(br#","headers":"#);
        push_payload(Payload::Json(headers), out);
    }
    if let Some(reply) = reply {
        out.extend_from_slice(br#","reply":""#);
        out.extend_from_slice(reply.as_bytes());
        out.push(b'"');
    }
    out.push(b'}');
}

/// Appends a `direct` event.
fn push_direct(direct: &DirectRef<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"event":"direct","from":""#);
    out.extend_from_slice(direct.from.as_bytes());
    out.extend_from_slice(br#"","origin":""#);
    out.extend_from_slice(direct.origin.as_bytes());
    out.extend_from_slice(br#"","at":""#);
    out.extend_from_slice(direct.at.as_bytes());
    out.extend_from_slice(br#"","data":"#);
    push_payload(direct.payload, out);
    if let Some(StoredDirect { channel, id }) = direct.stored {
        out.extend_from_slice(format!(r#","channel":"{channel}","id":"{id}""#).as_bytes());
    }
    if direct.is_quiet {
        out.extend_from_slice(br#","quiet":true"#);
    }
    out.push(b'}');
}

/// Appends a `request` event.
pub fn push_request(
    request_id: &str,
    service: &str,
    from: &str,
    payload: Payload<'_>,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(br#"{"event":"request","request_id":""#);
    out.extend_from_slice(request_id.as_bytes());
    out.extend_from_slice(br#"","service":""#);
    out.extend_from_slice(service.as_bytes());
    out.extend_from_slice(br#"","from":""#);
    out.extend_from_slice(from.as_bytes());
    out.extend_from_slice(br#"","data":"#);
    push_payload(payload, out);
    out.push(b'}');
}

/// Appends a `notice` event.
pub fn push_notice(code: &str, message: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"event":"notice""#);
    push_member("code", code, out);
    push_member("message", message, out);
    out.push(b'}');
}

/// Appends an `access` notice, with the members that identify what has ended.
fn push_revocation(revocation: Revocation<'_>, out: &mut Vec<u8>) {
    push_notice("access", &revocation.to_string(), out);
    // Remove the closing brace.
    out.pop();
    match revocation {
        Revocation::Subscription(channel) => push_member("channel", channel, out),
        Revocation::Group { group, channel } => {
            push_member("channel", channel, out);
            push_member("group", group, out);
        }
        Revocation::Service(service) => push_member("service", service, out),
    }
    out.push(b'}');
}

/// Appends a `deleted` notice.
fn push_deleted(channel: &str, out: &mut Vec<u8>) {
    push_notice("deleted", &format!("{channel} was deleted"), out);
    // Remove the closing brace.
    out.pop();
    push_member("channel", channel, out);
    out.push(b'}');
}

/// Appends a `closing` event. Its `alternate_servers` field lists other servers that the client can
/// connect to.
pub(crate) fn push_closing(
    error: &ProtocolError,
    retry_ms: u64,
    servers: &[String],
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(br#"{"event":"closing","#);
    push_error_members(error, Some(retry_ms), out);
    out.extend_from_slice(br#","alternate_servers":"#);
    serde_json::to_writer(&mut *out, servers).expect("strings serialize to JSON");
    out.push(b'}');
}

/// Appends the reply to a publish. This reply is on the hot path, so it is written without serde.
fn push_published(id: Option<&str>, published: &PublishedRef<'_>, out: &mut Vec<u8>) {
    begin_reply(id, out);
    out.extend_from_slice(br#","ok":{"origin":""#);
    out.extend_from_slice(published.origin.as_bytes());
    out.extend_from_slice(br#"","seq":"#);
    write_number(out, published.seq.get());
    out.extend_from_slice(br#","id":""#);
    out.extend_from_slice(&published.id.to_text());
    out.extend_from_slice(br#"","subscribers":"#);
    write_number(out, published.subscribers);
    out.extend_from_slice(b"}}");
}

/// Appends a reply that carries a service's response.
fn push_response(id: Option<&str>, response: Payload<'_>, out: &mut Vec<u8>) {
    begin_reply(id, out);
    out.extend_from_slice(br#","ok":{"data":"#);
    push_payload(response, out);
    out.extend_from_slice(b"}}");
}

/// Appends the reply to a successful command.
fn push_ok(id: Option<&str>, reply: &Reply, out: &mut Vec<u8>) {
    begin_reply(id, out);
    out.extend_from_slice(br#","ok":"#);
    let at = out.len();
    push_reply(reply, out);
    // Payloads from other servers may contain line feeds between tokens, which a client would parse
    // as the start of a new event.
    for byte in &mut out[at..] {
        if *byte == b'\n' {
            *byte = b' ';
        }
    }
    out.push(b'}');
}

/// Appends the result of a command as a JSON object, without an envelope.
pub fn push_reply(reply: &Reply, out: &mut Vec<u8>) {
    serde_json::to_writer(out, reply).expect("replies have only string keys");
}

/// Appends an error reply.
fn push_error(id: Option<&str>, error: &ProtocolError, out: &mut Vec<u8>) {
    begin_reply(id, out);
    out.extend_from_slice(br#","error":{"#);
    push_error_members(error, error.retry_ms, out);
    out.extend_from_slice(b"}}");
}

/// Opens the object of a reply, whose member `re` echoes the command's raw `id`.
#[inline]
fn begin_reply(id: Option<&str>, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"re":"#);
    out.extend_from_slice(id.unwrap_or("null").as_bytes());
}

/// Appends the members that describe an error, without a leading comma.
fn push_error_members(error: &ProtocolError, retry_ms: Option<u64>, out: &mut Vec<u8>) {
    out.extend_from_slice(br#""code":"#);
    push_json_string(error.code.as_str(), out);
    push_member("message", &error.message, out);
    if let Some(reason) = error.reason {
        out.extend_from_slice(br#","reason":"#);
        serde_json::to_writer(&mut *out, &reason).expect("a unit variant serializes to JSON");
    }
    if let Some(setting) = error.setting {
        out.extend_from_slice(br#","setting":"#);
        serde_json::to_writer(&mut *out, &setting).expect("a unit variant serializes to JSON");
    }
    if let Some(retry_ms) = retry_ms {
        out.extend_from_slice(format!(r#","retry_ms":{retry_ms}"#).as_bytes());
    }
}

/// Appends a comma and a member whose value is a string.
fn push_member(key: &str, value: &str, out: &mut Vec<u8>) {
    out.push(b',');
    push_json_string(key, out);
    out.push(b':');
    push_json_string(value, out);
}

#[inline]
fn write_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::Op;

    fn parse_error(text: &str) -> (Code, Option<&str>) {
        let failure = parse(text).expect_err(text);
        (failure.error.code, failure.id)
    }

    #[test]
    fn arguments_borrow_raw_json() {
        let command = parse(r#" {"id":7,"channel":"ops","op":"PUB","data":{"a":[1, 2]}} "#)
            .expect("a command");
        assert_eq!((command.spec.op, command.id), (Op::Publish, Some("7")));
        assert_eq!(command.value("data"), Some(Value::Json(r#"{"a":[1, 2]}"#)));
        assert_eq!(
            command.text("channel").expect("a string").as_deref(),
            Some("ops")
        );
        assert_eq!(command.value("reply"), None);
    }

    #[test]
    fn newlines_in_peer_payloads_are_removed() {
        let history = r#"{"messages":[{"channel":"ops","from":"eve","seq":1,"origin":"b","at":"T","data":[1,
            {"event":"closing"}
        ]}]}"#;
        let mut out = Vec::new();
        push_ok(
            Some("1"),
            &Reply::History(serde_json::from_str(history).expect("a history")),
            &mut out,
        );
        assert!(
            !out.contains(&b'\n') && out.ends_with(b"]}]}}"),
            "{}",
            String::from_utf8_lossy(&out)
        );
    }

    #[test]
    fn parse_errors_carry_code_and_id() {
        assert_eq!(parse_error("{"), (Code::BadJson, None));
        assert_eq!(parse_error("[]"), (Code::BadJson, None));
        assert_eq!(
            parse_error(r#"{"op":"ping","op":"ping","id":1}"#),
            (Code::BadJson, Some("1"))
        );
        assert_eq!(
            parse_error(r#"{"id":"x","op":"nonsense"}"#),
            (Code::BadCommand, Some("\"x\""))
        );
        assert_eq!(parse_error(r#"{"id":1}"#), (Code::BadCommand, Some("1")));
        assert_eq!(
            parse_error(r#"{"id":1,"op":"publish","channel":"a"}"#),
            (Code::BadArgument, Some("1"))
        );
        assert_eq!(
            parse_error(r#"{"id":[1],"op":"ping"}"#),
            (Code::BadArgument, None)
        );
        assert_eq!(
            parse_error(r#"{"op":"quiet","state":"on"}"#),
            (Code::BadCommand, None)
        );
        assert_eq!(
            parse_error(&format!(r#"{{"op":"ping","x":{}}}"#, "[".repeat(50))),
            (Code::TooDeep, None)
        );
    }

    #[test]
    fn multiline_payload_is_compacted() {
        let mut out = Vec::new();
        push_payload(
            Payload::Json("{\n \"a b\" : [ 1,\t\"x \\\" y\" ]\r\n}"),
            &mut out,
        );
        assert_eq!(out, br#"{"a b":[1,"x \" y"]}"#);
    }
}
