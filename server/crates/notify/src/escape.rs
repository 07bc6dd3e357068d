//! Escapes text that a chat service would interpret as markup.

use crate::Link;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The characters that a parsed URL may have, and that would end a link in Markdown or in Slack.
pub(crate) const LINK_DELIMITERS: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'<')
    .add(b'>')
    .add(b'(')
    .add(b')')
    .add(b'\\')
    .add(b'`')
    .add(b'|');

/// Separates two characters without being visible.
pub(crate) const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Breaks up each `@NAME`, with which a publisher could notify a person or a whole chat. Mail
/// addresses are unchanged, and URLs keep their meaning.
pub(crate) fn mentions(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for word in text.split_inclusive(char::is_whitespace) {
        let url_start = word.find("://").unwrap_or(word.len());
        for (at, c) in word.char_indices() {
            if c != '@' || !is_mention(&word[..at], &word[at + 1..]) {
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

/// Returns `true` if a service could take an `@` between these texts for a mention. Services
/// disagree about what a letter is, and Apprise finds Discord's mentions even inside a word.
fn is_mention(before: &str, after: &str) -> bool {
    /// The fewest digits in the ID of a Discord user.
    const ID_DIGITS: usize = 17;
    let name = after.split(|c: char| !c.is_ascii_alphanumeric()).next();
    let name = name.unwrap_or_default();
    let is_address = before.ends_with(|c: char| c.is_ascii_alphanumeric())
        && !matches!(name, "" | "everyone" | "here")
        && name.bytes().take_while(u8::is_ascii_digit).count() < ID_DIGITS;
    !is_address && after.starts_with(|c: char| !c.is_whitespace())
}

/// Escapes Markdown with backslashes, and the characters in `entities` with their replacements. In a
/// URL, a backslash would become part of the link, so percent-encoding takes its place.
pub(crate) fn markdown(text: &str, entities: &[(char, &str)]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let marker = block_marker(line);
        let mut host_end = 0;
        let mut is_path = false;
        for (at, c) in line.char_indices() {
            is_path &= !c.is_whitespace();
            is_path |= at > 0 && at == host_end && "/?#".contains(c);
            if !is_path && at >= host_end && !line[..at].ends_with(char::is_alphanumeric) {
                host_end = after_host(&line[at..]).map_or(0, |rest| line.len() - rest.len());
            }
            match entities.iter().find(|(special, _)| *special == c) {
                _ if is_path && (r"\`|[<".contains(c) || starts_entity(&line[at..])) => {
                    escaped.push_str(&format!("%{:02X}", u32::from(c)));
                }
                _ if is_path || at < host_end => escaped.push(c),
                Some((_, entity)) => escaped.push_str(entity),
                None if r"\*_~`|[<".contains(c) || marker == Some(at) => escaped.extend(['\\', c]),
                None => escaped.push(c),
            }
        }
    }
    escaped
}

/// Formats a link as Markdown. `escape` escapes its caption.
pub(crate) fn markdown_link(link: &Link, escape: fn(&str) -> String) -> String {
    let url = utf8_percent_encode(link.url(), LINK_DELIMITERS);
    format!("[{}]({url})", escape(&link.caption()))
}

/// If `text` starts with a URL, returns what follows its host and port.
fn after_host(text: &str) -> Option<&str> {
    let host = text
        .strip_prefix("https://")
        .or(text.strip_prefix("http://"))?;
    let after_ipv6 = host
        .strip_prefix('[')
        .map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_hexdigit() || c == ':'))
        .and_then(|rest| rest.strip_prefix(']'))
        .filter(|rest| rest.starts_with([':', '/']));
    let rest = after_ipv6
        .unwrap_or(host)
        .trim_start_matches(|c: char| c.is_alphanumeric() || "-._:@%".contains(c));
    (rest.len() < host.len()).then_some(rest)
}

/// Returns `true` if `text` starts with an HTML entity, such as `&#64;` or `&commat;`.
fn starts_entity(text: &str) -> bool {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '#';
    text.strip_prefix('&')
        .is_some_and(|rest| rest.trim_start_matches(is_name).starts_with(';'))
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
            mentions("@all (@ann) <@&1> Ⓐ@all x@here x@&1 a@hereford.uk 3 @ 5 https://x/@bob"),
            "@\u{200b}all (@\u{200b}ann) <@\u{200b}&1> Ⓐ@\u{200b}all x@\u{200b}here x@\u{200b}&1 a@hereford.uk 3 @ 5 https://x/%40bob"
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
            ("https://a/~b[c](d) e_f", r"https://a/~b%5Bc](d) e\_f"),
            (
                "http://[::1](//evil) http://a*b*",
                r"http://\[::1](//evil) http://a\*b\*",
            ),
            (
                "http://&#64;all http://a/&commat;all<!here>",
                "http://&amp;#64;all http://a/%26commat;all%3C!here>",
            ),
            (
                "# a\n > b\n-# c\n7. d\n7.5 - e",
                "\\# a\n \\> b\n\\-# c\n7\\. d\n7.5 - e",
            ),
        ] {
            assert_eq!(markdown(text, &[('&', "&amp;")]), escaped);
        }
        for url in [
            "https://k?_g=(time:now)&_a=(x)",
            "https://w.org/A_(b_c)",
            "http://[::1]:7411/a_b",
        ] {
            assert_eq!(markdown(url, &[('&', "&amp;")]), url);
        }
    }
}
