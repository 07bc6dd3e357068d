//! Enforces the message size limit.
//!
//! The limit applies to the encoded size, because a message that does not fit into a receiver's
//! outbox (its output queue) would disconnect that receiver.

use crate::quota::memory;
use hubbub_shared::encoding::Payload;
use hubbub_shared::encoding::escape::{is_printable_ascii, needs_escape};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::Limits;

/// Worst-case expansion factor of escaping: a control character becomes `\u0001`.
const MAX_EXPANSION: usize = 6;
/// Worst-case expansion factor for printable ASCII: JSON's `\b` may be re-encoded as `\u0008`.
const MAX_PLAIN_EXPANSION: usize = 3;
/// Free memory is not checked for messages whose encoded size is at most this. An outbox likewise
/// checks free memory only each time it grows by this much.
const MAX_UNCHECKED_BYTES: usize = 16 << 10;

/// Checks that a payload and its headers fit into a receiver's outbox in every format.
///
/// # Errors
///
/// `too-large` above [`Limits::max_message`] or [`Limits::max_binary_message`], and `too-many` if
/// there is not enough free memory to queue the message.
#[inline]
pub fn check_size(
    payload: Payload<'_>,
    headers: Option<&str>,
    limits: &Limits,
) -> Result<(), ProtocolError> {
    let headers = headers.unwrap_or_default();
    let max = limits.max_message();
    if (payload.len() + headers.len()) * MAX_EXPANSION <= max.min(MAX_UNCHECKED_BYTES) {
        return Ok(());
    }
    match payload {
        Payload::Text(text) | Payload::Json(text) => check_large([text, headers], 0, max),
        Payload::Bytes(bytes) => {
            let base64_len = bytes.len().div_ceil(3) * 4;
            check_large(["", headers], base64_len, limits.max_binary_message())
        }
    }
}

/// Slow path of [`check_size`]. `extra_bytes` is the size of additional data that needs no
/// escaping.
fn check_large(parts: [&str; 2], extra_bytes: usize, max: usize) -> Result<(), ProtocolError> {
    // Leave a margin of 50%, because encoding the message also allocates memory.
    let fits = |bytes: usize| {
        bytes <= max && (bytes <= MAX_UNCHECKED_BYTES || memory::may_hold(bytes + bytes / 2))
    };
    let length = parts[0].len() + parts[1].len();
    if fits(extra_bytes + length * MAX_EXPANSION)
        || fits(extra_bytes + length * MAX_PLAIN_EXPANSION)
            && parts.iter().all(|part| is_printable_ascii(part.as_bytes()))
    {
        return Ok(());
    }

    let bytes = extra_bytes + parts.into_iter().map(escaped_len).sum::<usize>();
    if bytes > max {
        let message = format!(
            "message too large: with its headers and escapes, it exceeds the limit of {}",
            bytesize::ByteSize(max as u64)
        );
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    if fits(bytes) {
        Ok(())
    } else {
        Err(memory::exhausted_error())
    }
}

/// Returns an upper bound on the length of `text` when escaped for a JSON string or a text line.
pub fn escaped_len(text: &str) -> usize {
    let mut bytes = 0;
    let mut previous = ' ';
    for c in text.chars() {
        bytes += match c {
            '"' | '\\' | '\t' => 2,
            // A short JSON escape such as `\b` may be re-encoded in six bytes.
            'b' | 'f' | 'r' if previous == '\\' => 4,
            ' '..='~' => 1,
            '\n' => 3,
            c if needs_escape(c) => 5 + c.len_utf8(),
            c => c.len_utf8(),
        };
        previous = c;
    }
    bytes
}
