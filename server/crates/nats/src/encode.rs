//! Encoding of NATS messages and errors.

use super::decode::STATUS_HEADER;
use hubbub_app::interop::translate::{SUBJECTS, original_header_name};
use hubbub_shared::encoding::{MessageRef, Payload};
use hubbub_shared::message::{ONLY_BASE64, unpack};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use std::fmt::NumBuffer;

/// Appends a `MSG` or `HMSG`. Headers are omitted unless the client supports them.
#[inline]
pub(super) fn push_message(
    message: &MessageRef<'_>,
    sid: &str,
    supports_headers: bool,
    out: &mut Vec<u8>,
) {
    if let Some(payload) = bare_payload(message) {
        return push_msg(|out| push_address(message, sid, out), "", payload, out);
    }

    let mut status = String::new();
    let mut lines = String::new();
    let payload = unpack(
        message.payload,
        message.headers,
        |name, value| match original_header_name(name) {
            _ if !supports_headers => {}
            Some(name) if is_header_name(name) => {
                lines.extend([name, ": ", &one_line(value), "\r\n"]);
            }
            None if name == STATUS_HEADER && is_status(value) => {
                status = format!(" {}", one_line(value))
            }
            _ => {}
        },
    );
    if !status.is_empty() || !lines.is_empty() {
        lines = format!("NATS/1.0{status}\r\n{lines}\r\n");
    }

    push_msg(|out| push_address(message, sid, out), &lines, &payload, out);
}

/// Returns the payload if the message can be sent as stored, without headers.
#[inline]
pub(super) fn bare_payload<'a>(message: &MessageRef<'a>) -> Option<&'a [u8]> {
    match (message.payload, message.headers) {
        (Payload::Text(_), None) | (Payload::Bytes(_), Some(ONLY_BASE64)) => {
            Some(message.payload.as_bytes())
        }
        _ => None,
    }
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b':')
}

/// Returns `true` if `text` starts with a three-digit status code. Client libraries fail to parse
/// any other status.
fn is_status(text: &str) -> bool {
    text.split(' ')
        .next()
        .and_then(|code| code.parse().ok())
        .is_some_and(|code: u16| (100..1000).contains(&code))
}

/// Appends a headerless `MSG` without its payload, and returns the offset at which the payload
/// belongs.
pub(super) fn push_envelope(
    message: &MessageRef<'_>,
    sid: &str,
    length: usize,
    out: &mut Vec<u8>,
) -> usize {
    push_control_line_and_headers(|out| push_address(message, sid, out), "", length, out);
    out.extend_from_slice(b"\r\n");
    out.len() - 2
}

/// Appends a message that the hub itself generates, such as a service reply. `address` has the form
/// `SUBJECT SID [REPLY]`.
pub(super) fn push_hub_message(
    address: &str,
    headers: &str,
    payload: Payload<'_>,
    out: &mut Vec<u8>,
) {
    let payload = payload.to_text();
    push_msg(
        |out| out.extend_from_slice(address.as_bytes()),
        headers,
        payload.as_bytes(),
        out,
    );
}

/// Appends a `MSG`, or an `HMSG` unless `headers` is empty.
#[inline]
fn push_msg(address: impl FnOnce(&mut Vec<u8>), headers: &str, payload: &[u8], out: &mut Vec<u8>) {
    push_control_line_and_headers(address, headers, payload.len(), out);
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn push_address(message: &MessageRef<'_>, sid: &str, out: &mut Vec<u8>) {
    SUBJECTS.push(message.channel, out);
    out.push(b' ');
    out.extend_from_slice(sid.as_bytes());
    if let Some(reply) = message.reply {
        out.push(b' ');
        SUBJECTS.push(reply.trim_start_matches('#'), out);
    }
}

#[inline]
fn push_control_line_and_headers(
    write_address: impl FnOnce(&mut Vec<u8>),
    headers: &str,
    payload_len: usize,
    out: &mut Vec<u8>,
) {
    if !headers.is_empty() {
        out.push(b'H');
    }
    out.extend_from_slice(b"MSG ");
    write_address(out);
    if !headers.is_empty() {
        push_length(headers.len(), out);
    }
    push_length(headers.len() + payload_len, out);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(headers.as_bytes());
}

#[inline]
fn push_length(length: usize, out: &mut Vec<u8>) {
    out.push(b' ');
    out.extend_from_slice(length.format_into(&mut NumBuffer::new()).as_bytes());
}

/// Replaces line breaks with spaces.
pub(super) fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// Appends an `-ERR`.
pub(super) fn push_error(text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("-ERR '{}'\r\n", one_line(text)).as_bytes());
}

/// Formats the error for a rejected `operation`, which is `Publish` or `Subscription`.
///
/// Every rejection is reported as a permissions violation, because client libraries close the
/// connection permanently after any other error.
pub(super) fn permissions_violation(
    operation: &str,
    subject: &str,
    error: Option<&ProtocolError>,
) -> String {
    let detail = error
        .filter(|error| error.code != Code::NotAllowed)
        .map(|error| format!(" ({error})"))
        .unwrap_or_default();
    format!("Permissions Violation for {operation} to \"{subject}\"{detail}")
}

/// Appends the `-ERR` that explains a disconnect.
///
/// Appends nothing if the client should reconnect, because client libraries do not reconnect after
/// an `-ERR`.
pub(super) fn push_closing(error: &ProtocolError, out: &mut Vec<u8>) {
    let text = match error.code {
        Code::BadCommand => &*error.message,
        // Client libraries look for this prefix.
        Code::NotAllowed if error.reason == Some(DenialReason::CodeRequired) => {
            &format!("Authorization Violation: {}", error.message)
        }
        Code::NotAllowed | Code::RateLimited => "Authorization Violation",
        Code::Timeout => "Stale Connection",
        Code::TooMany => "maximum connections exceeded",
        _ => return,
    };
    push_error(text, out);
}
