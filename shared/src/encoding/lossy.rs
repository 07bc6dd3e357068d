//! Lossy decoding of text in an unknown character set, such as the output of a shell command.
//!
//! The CLI and the HTTP API use it so that an invalid byte does not cause a notification to be
//! rejected. It must not be used for names, credentials or paths.

use std::borrow::Cow;

/// Decodes `bytes` as UTF-8, falling back to Latin-1 for invalid bytes. Invalid bytes in the C1
/// control range (0x80 to 0x9F) become U+FFFD.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = simdutf8::basic::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let latin1 = |&byte: &u8| {
        if byte < 0xa0 {
            char::REPLACEMENT_CHARACTER
        } else {
            char::from(byte)
        }
    };
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(latin1));
    }
    Cow::Owned(text)
}

/// Returns whether `bytes` look like text: at most a quarter of them are invalid UTF-8, and none is
/// a control character that is unusual in terminal output.
pub fn is_mostly_text(bytes: &[u8]) -> bool {
    let invalid: usize = bytes.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    invalid <= bytes.len() / 4
        && !bytes
            .iter()
            .any(|byte| matches!(byte, 0..=6 | 0x0e..=0x1a | 0x1c..=0x1f))
}

/// Returns whether [`decode`] would corrupt `bytes`: they are not UTF-8, and they have one of the
/// first control characters, such as NUL. Neither 8-bit text nor a terminal's output has those.
pub fn is_binary(bytes: &[u8]) -> bool {
    bytes.iter().any(|byte| *byte <= 6) && str::from_utf8(bytes).is_err()
}
