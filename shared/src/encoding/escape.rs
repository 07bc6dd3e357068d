//! Escaping of untrusted text for terminals, JSON and HTML, and of bytes as hexadecimal.
//!
//! Text output escapes control characters and bidirectional overrides, so that a client cannot
//! manipulate another client's terminal.

/// Returns `true` if `ch` must not reach a terminal unescaped: C0 and C1 controls, DEL,
/// bidirectional overrides and isolates, and the Unicode line and paragraph separators.
pub fn needs_escape(ch: char) -> bool {
    matches!(ch,
        '\0'..='\x1f' | '\x7f'..='\u{9f}'
        | '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        | '\u{2028}' | '\u{2029}')
}

/// Appends `text`, escaped for display on a single terminal line. Line breaks become `⏎` and tabs
/// are preserved. Any other unsafe character (see [`needs_escape`]) becomes `\xNN` or `\u{NNNN}`.
pub fn push_escaped(text: &str, out: &mut Vec<u8>) {
    if is_printable_ascii(text.as_bytes()) {
        out.extend_from_slice(text.as_bytes());
        return;
    }
    let mut chars = text.chars().peekable();
    let mut utf8 = [0u8; 4];
    while let Some(ch) = chars.next() {
        match ch {
            '\r' if chars.peek() == Some(&'\n') => {}
            '\n' => out.extend_from_slice("⏎".as_bytes()),
            '\t' => out.push(b'\t'),
            '\0'..='\x7f' if needs_escape(ch) => {
                out.extend([b'\\', b'x', hex_digit(ch as u8 >> 4), hex_digit(ch as u8)])
            }
            c if needs_escape(c) => out.extend_from_slice(escape_char(c).as_bytes()),
            c => out.extend_from_slice(c.encode_utf8(&mut utf8).as_bytes()),
        }
    }
}

/// Returns the escape sequence for `ch`: `\xNN` for ASCII, `\u{NNNN}` otherwise.
pub fn escape_char(ch: char) -> String {
    match ch {
        '\0'..='\x7f' => format!("\\x{:02x}", ch as u32),
        _ => format!("\\u{{{:x}}}", ch as u32),
    }
}

/// Escapes text for HTML or XML, in an element or a double-quoted attribute.
pub fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// Returns two lowercase hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, *byte]);
    digits.map(|digit| char::from(hex_digit(digit))).collect()
}

/// Returns the hexadecimal digit for the low four bits of `byte`.
fn hex_digit(byte: u8) -> u8 {
    b"0123456789abcdef"[usize::from(byte & 15)]
}

/// Returns `text` escaped as by [`push_escaped`].
pub fn escape_text(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    push_escaped(text, &mut out);
    String::from_utf8(out).expect("escaping preserves UTF-8")
}

/// Returns `true` if all bytes are printable ASCII. Has no early exit, so that the compiler can
/// vectorize it.
pub fn is_printable_ascii(bytes: &[u8]) -> bool {
    let (min, max) = bytes
        .iter()
        .fold((u8::MAX, 0), |(min, max), &b| (min.min(b), max.max(b)));
    min >= 0x20 && max < 0x7f
}

/// Appends `text` as a quoted JSON string.
pub fn push_json_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let bytes = text.as_bytes();
    if !needs_json_escape(bytes) {
        out.extend_from_slice(bytes);
        out.push(b'"');
        return;
    }

    let mut start = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        let escape: &[u8] = match byte {
            b'"' => b"\\\"",
            b'\\' => b"\\\\",
            b'\n' => b"\\n",
            b'\r' => b"\\r",
            b'\t' => b"\\t",
            0..=0x1f => br"\u00",
            _ => continue,
        };
        out.extend_from_slice(&bytes[start..at]);
        out.extend_from_slice(escape);
        if escape == br"\u00" {
            out.extend([hex_digit(byte >> 4), hex_digit(byte)]);
        }
        start = at + 1;
    }
    out.extend_from_slice(&bytes[start..]);
    out.push(b'"');
}

/// Returns `true` if JSON escapes any of the bytes. Has no early exit, so that the compiler can
/// vectorize it.
fn needs_json_escape(bytes: &[u8]) -> bool {
    let is_special = |byte: u8| u8::from((byte < b' ') | (byte == b'"') | (byte == b'\\'));
    bytes.iter().fold(0, |any, byte| any | is_special(*byte)) != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn control_sequences_are_escaped() {
        assert_eq!(
            escape_text("a\x1b[2Jb\u{7f}\u{9b}"),
            "a\\x1b[2Jb\\x7f\\u{9b}"
        );
        assert_eq!(
            escape_text("one\ntwo\r\nthree\rfour"),
            "one⏎two⏎three\\x0dfour"
        );
        assert_eq!(
            escape_text("\u{202e}evil\u{2066}"),
            "\\u{202e}evil\\u{2066}"
        );
        assert_eq!(escape_text("grüße\t日本"), "grüße\t日本");
    }

    proptest! {
        #[test]
        fn escaped_text_has_no_unsafe_characters(text in any::<String>()) {
            prop_assert!(escape_text(&text).chars().all(|c| c == '\t' || !needs_escape(c)));
        }

        #[test]
        fn json_string_round_trips(text in any::<String>()) {
            let mut out = Vec::new();
            push_json_string(&text, &mut out);
            prop_assert_eq!(serde_json::from_slice::<String>(&out).expect("valid JSON"), text);
        }
    }
}
