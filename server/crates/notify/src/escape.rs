//! Escapes what a chat service would take for markup.

/// Separates two characters without being visible.
pub(crate) const ZERO_WIDTH_SPACE: char = '\u{200b}';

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

#[cfg(test)]
mod tests {
    use super::*;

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
