//! Removal of the color sequences that programs write to terminals.

use std::borrow::Cow;

/// Removes SGR sequences (`ESC [ … m`, ECMA-48 §8.3.117), and the two sequences that commonly
/// accompany them: `ESC [ K` from GCC and grep, and `ESC ( B` from `tput sgr0`.
///
/// All other control characters remain, so the result must still be escaped.
pub fn strip_colors(text: &str) -> Cow<'_, str> {
    let Some((start, rest)) = text.split_once('\x1b') else {
        return Cow::Borrowed(text);
    };

    let mut stripped = start.to_owned();
    for part in rest.split('\x1b') {
        match after_color_sequence(part) {
            Some(text) => stripped.push_str(text),
            None => stripped.extend(["\x1b", part]),
        }
    }
    Cow::Owned(stripped)
}

/// Returns the rest of `text`, which follows an ESC, if it starts with a color sequence.
fn after_color_sequence(text: &str) -> Option<&str> {
    if let Some(rest) = text.strip_prefix("[K").or(text.strip_prefix("(B")) {
        return Some(rest);
    }
    text.strip_prefix('[')?
        .trim_start_matches(|c| matches!(c, '0'..='9' | ';' | ':'))
        .strip_prefix('m')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_color_sequences_are_removed() {
        let colored = "\x1b[01;31m\x1b[Kerror\x1b[m: \x1b[38:5:9mü\x1b(B\x1b[0m";
        assert_eq!(strip_colors(colored), "error: ü");
        for text in [
            "[31m",
            "\x1b[2Jm",
            "\x1b[>4;2m",
            "\x1b]0;x\x07",
            "\x1b\x1b[31",
        ] {
            assert_eq!(strip_colors(text), text);
        }
    }
}
