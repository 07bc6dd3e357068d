//! Removal of terminal escape sequences from a program's output.

use std::borrow::Cow;

/// Removes the escape sequences of ECMA-48, such as colors, cursor movements, window titles and
/// hyperlinks. A carriage return becomes a line feed, unless it is next to one.
pub fn strip_sequences(mut text: &str) -> Cow<'_, str> {
    // 0xc2 is the first byte of the C1 controls.
    if memchr::memchr3(0x1b, b'\r', 0xc2, text.as_bytes()).is_none() {
        return text.into();
    }

    let mut plain = String::with_capacity(text.len());
    while let Some(c) = text.chars().next() {
        text = &text[c.len_utf8()..];
        match c {
            '\x1b' => text = after_escape(text),
            // The one-character forms of `ESC [`, and of the sequences that start a string.
            '\u{9b}' => text = after_control_sequence(text),
            '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}' => text = after_control_string(text),
            '\r' if text.starts_with('\n') || plain.ends_with('\n') => {}
            '\r' => plain.push('\n'),
            _ => plain.push(c),
        }
    }
    plain.into()
}

/// Skips the rest of the sequence that an ESC before `text` has started.
fn after_escape(text: &str) -> &str {
    if let Some(rest) = text.strip_prefix('[') {
        after_control_sequence(rest)
    } else if let Some(rest) = text.strip_prefix([']', 'P', 'X', '^', '_', 'k']) {
        // OSC, DCS, SOS, PM, APC, and the window title of GNU Screen.
        after_control_string(rest)
    } else {
        // Intermediate bytes and a final byte (ECMA-35, section 13.1).
        let rest = text.trim_start_matches(|c| matches!(c, ' '..='/'));
        rest.strip_prefix(|c| matches!(c, '0'..='~'))
            .unwrap_or(rest)
    }
}

/// Skips parameter bytes, intermediate bytes and a final byte (ECMA-48, section 5.4).
fn after_control_sequence(text: &str) -> &str {
    let rest = text
        .trim_start_matches(|c| matches!(c, '0'..='?'))
        .trim_start_matches(|c| matches!(c, ' '..='/'));
    rest.strip_prefix(|c| matches!(c, '@'..='~'))
        .unwrap_or(rest)
}

/// Skips a string and its terminator. Without one, skips nothing: unlike a terminal, the hub must
/// not let a stray byte swallow the message.
fn after_control_string(text: &str) -> &str {
    let end = text.trim_start_matches(|c: char| !c.is_control());
    ["\x07", "\x1b\\", "\u{9c}"]
        .into_iter()
        .find_map(|terminator| end.strip_prefix(terminator))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_terminal_sequences_are_removed() {
        for (text, plain) in [
            ("\x1b[1;38:5:9mü\x1b(B\x1b[m\x1b[K", "ü"),
            ("\x1b[?25l\x1b[2 q\x1b7a\x1b8\x1b=\x1bc", "a"),
            ("\x1b]0;tïtle\x07a\x1bP1$r\x1b\\b\x1b_G\x1b\\", "ab"),
            ("\x1b]8;;https://x\x1b\\label\x1b]8;;\x1b\\", "label"),
            ("\u{9b}31ma\u{9d}0;title\u{9c}b", "ab"),
            ("\x1b]disk full\nnow\x07", "disk full\nnow\x07"),
            ("\x1b\x1b[0mé\x1bé\x1b[3", "éé"),
            ("10%\r100%\r\n\rdone [31m", "10%\n100%\ndone [31m"),
        ] {
            assert_eq!(strip_sequences(text), plain, "{text:?}");
        }
    }
}
