//! Makes a publisher's text inert: removes what it meant for a terminal, and escapes what a chat
//! service would take for markup.

const ESC: char = '\x1b';

/// Separates two characters without being visible.
pub(crate) const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Removes the escape sequences of ECMA-48, such as colors, cursor movements, window titles and
/// hyperlinks. A carriage return becomes a line feed, unless it is next to one.
pub(crate) fn strip_terminal_sequences(mut text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    while let Some(c) = text.chars().next() {
        text = &text[c.len_utf8()..];
        match c {
            ESC => text = after_escape(text),
            // The one-character forms of `ESC [`, and of the sequences that start a string.
            '\u{9b}' => text = after_control_sequence(text),
            '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}' => text = after_control_string(text),
            '\r' if text.starts_with('\n') || plain.ends_with('\n') => {}
            '\r' => plain.push('\n'),
            _ => plain.push(c),
        }
    }
    plain
}

/// Breaks up each `@NAME`, with which a publisher could notify a person or a whole chat. Mail
/// addresses are unchanged, and URLs keep their meaning.
pub(crate) fn mentions(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for word in text.split_inclusive(char::is_whitespace) {
        let url_start = word.find("://").unwrap_or(word.len());
        for (at, c) in word.char_indices() {
            let is_mention = c == '@'
                && !word[..at].ends_with(|c: char| c.is_ascii_alphanumeric())
                && word[at + 1..].starts_with(|c: char| !c.is_whitespace());
            if !is_mention {
                escaped.push(c);
            } else if at > url_start {
                escaped.push_str("%40");
            } else {
                escaped.extend(['@', ZERO_WIDTH_SPACE]);
            }
        }
    }
    escaped
}

/// Escapes Markdown with backslashes, and the characters in `entities` with their replacements. URLs
/// are unchanged, because a backslash would become part of the link.
pub(crate) fn markdown(text: &str, entities: &[(char, &str)]) -> String {
    let is_url_part = |c: char| c.is_alphanumeric() || "-._~:/?#@!$&+,;=%".contains(c);
    let mut escaped = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let marker = block_marker(line);
        let mut is_url = false;
        for (at, c) in line.char_indices() {
            let starts_url = (line[at..].starts_with("https://")
                || line[at..].starts_with("http://"))
                && !line[..at].ends_with(char::is_alphanumeric);
            is_url = starts_url || is_url && is_url_part(c);
            match entities.iter().find(|(special, _)| *special == c) {
                _ if is_url => escaped.push(c),
                Some((_, entity)) => escaped.push_str(entity),
                None if r"\*_~`|[<".contains(c) || marker == Some(at) => escaped.extend(['\\', c]),
                None => escaped.push(c),
            }
        }
    }
    escaped
}

/// Returns the offset of the character that would make `line` a heading, a quote or a list item.
fn block_marker(line: &str) -> Option<usize> {
    let content = line.trim_start();
    let rest = content.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_marker = if rest.len() < content.len() {
        rest.starts_with(". ") || rest.starts_with(") ")
    } else {
        rest.starts_with(['#', '>', '-', '+'])
    };
    is_marker.then_some(line.len() - rest.len())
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
            assert_eq!(strip_terminal_sequences(text), plain, "{text:?}");
        }
    }

    #[test]
    fn mentions_are_broken_up_but_addresses_are_not() {
        assert_eq!(
            mentions("@all (@ann) <@&1> a@b.org 3 @ 5 https://x/@bob"),
            "@\u{200b}all (@\u{200b}ann) <@\u{200b}&1> a@b.org 3 @ 5 https://x/%40bob"
        );
    }

    #[test]
    fn markdown_is_escaped_outside_urls() {
        for (text, escaped) in [
            (
                r"*a* __b__ ~~c~~ ||d|| `e` C:\",
                r"\*a\* \_\_b\_\_ \~\~c\~\~ \|\|d\|\| \`e\` C:\\",
            ),
            (
                "[bank](https://evil/a_b) <#1>",
                r"\[bank](https://evil/a_b) \<#1>",
            ),
            ("https://a/~b[c](d) e_f", r"https://a/~b\[c](d) e\_f"),
            (
                "# a\n > b\n-# c\n7. d\n7.5 - e",
                "\\# a\n \\> b\n\\-# c\n7\\. d\n7.5 - e",
            ),
        ] {
            assert_eq!(markdown(text, &[]), escaped);
        }
    }
}
