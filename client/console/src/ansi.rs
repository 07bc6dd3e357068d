//! Removal of the color sequences and carriage returns that programs write to terminals.

use std::borrow::Cow;

/// Converts a program's output to plain text. Removes [colors](strip_colors), and keeps only the
/// last non-empty part of each line that carriage returns divide, such as the final state of a
/// progress bar.
///
/// All other control characters remain, so the result must still be escaped.
pub fn plain_text(text: &str) -> Cow<'_, str> {
    let text = strip_colors(text);
    if !text.contains('\r') {
        return text;
    }

    let lines: Vec<&str> = text
        .split('\n')
        .map(|line| line.rsplit('\r').find(|part| !part.is_empty()))
        .map(Option::unwrap_or_default)
        .collect();
    Cow::Owned(lines.join("\n"))
}

/// Removes SGR sequences (`ESC [ … m`, ECMA-48 §8.3.117), and the two sequences that commonly
/// accompany them: `ESC [ … K` from GCC, grep and progress bars, and `ESC ( B` from `tput sgr0`.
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
    if let Some(rest) = text.strip_prefix("(B") {
        return Some(rest);
    }
    text.strip_prefix('[')?
        .trim_start_matches(|c| matches!(c, '0'..='9' | ';' | ':'))
        .strip_prefix(['m', 'K'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carriage_returns_affect_only_their_own_line() {
        for (text, plain) in [
            (
                "get\r\n 10%\r\x1b[2K100%\r\x1b[0m\r\ndone\r",
                "get\n100%\ndone",
            ),
            ("one\n\r\rtwo\n\r", "one\ntwo\n"),
            ("x\r\x1b[1Aup", "\x1b[1Aup"),
        ] {
            assert_eq!(plain_text(text), plain);
        }
    }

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
