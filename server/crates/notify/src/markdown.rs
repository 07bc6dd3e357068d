//! Converts Markdown to the plain text that a lock screen can show.

use hubbub_shared::message::Headers;
use hubbub_shared::message::notification::is_markdown;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::borrow::Cow;

/// Lists that are nested more deeply are not indented further, which bounds the size of the text.
const MAX_INDENT: usize = 3;

/// Returns the text of a message with these headers, without its markup if it is Markdown.
///
/// A link becomes `LABEL (URL)`, so its label cannot disguise it. The result is not escaped.
pub fn plain_text<'a>(text: &'a str, headers: &Headers<'_>) -> Cow<'a, str> {
    let content_type = headers.get("content-type");
    if !content_type.is_some_and(|it| is_markdown(&it)) {
        return text.into();
    }

    let options =
        Options::ENABLE_STRIKETHROUGH | Options::ENABLE_TABLES | Options::ENABLE_TASKLISTS;
    let mut writer = Writer::default();
    for event in Parser::new_ext(text, options) {
        // A reference may repeat one long URL any number of times.
        if writer.text.len() > 2 * text.len() + 100 {
            writer.text.push('…');
            break;
        }
        writer.write(event);
    }
    writer.text.trim_end().to_owned().into()
}

#[derive(Default)]
struct Writer {
    text: String,
    /// The number of the next item of each open list, or `None` for bullets.
    lists: Vec<Option<u64>>,
    /// The URL of each open link or image, and where its label starts in `text`.
    links: Vec<(String, usize)>,
}

impl Writer {
    fn write(&mut self, event: Event<'_>) {
        match event {
            // Programs write `<nil>` more often than HTML, so that stays as it is.
            Event::Text(text) | Event::Code(text) | Event::Html(text) | Event::InlineHtml(text) => {
                self.text.push_str(&text);
            }
            Event::SoftBreak | Event::HardBreak => self.text.push('\n'),
            Event::TaskListMarker(true) => self.text.push_str("☑ "),
            Event::TaskListMarker(false) => self.text.push_str("☐ "),
            Event::Start(tag) => self.start(tag),
            Event::End(tag) => self.end(tag),
            _ => {}
        }
    }

    fn start(&mut self, tag: Tag<'_>) {
        match tag {
            Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. } => {
                self.links.push((dest_url.into_string(), self.text.len()));
            }
            Tag::List(first) => self.lists.push(first),
            Tag::Item => self.start_item(),
            Tag::TableCell if !self.is_at_line_start() => self.text.push_str(" | "),
            // Without a mark, a retracted statement would read as a true one.
            Tag::Strikethrough => self.text.push('~'),
            Tag::CodeBlock(_) => self.end_line(),
            _ => {}
        }
    }

    fn end(&mut self, tag: TagEnd) {
        match tag {
            TagEnd::Link | TagEnd::Image => self.end_link(),
            TagEnd::List(_) => drop(self.lists.pop()),
            TagEnd::Strikethrough => self.text.push('~'),
            TagEnd::Emphasis | TagEnd::Strong | TagEnd::TableCell => {}
            _ => self.end_line(),
        }
    }

    fn start_item(&mut self) {
        self.end_line();
        let depth = self.lists.len().saturating_sub(1);
        self.text += &"  ".repeat(depth.min(MAX_INDENT));
        if let Some(Some(number)) = self.lists.last_mut() {
            self.text += &format!("{number}. ");
            *number += 1;
        } else {
            self.text.push_str("• ");
        }
    }

    fn end_link(&mut self) {
        let (url, start) = self.links.pop().unwrap_or_default();
        let label = &self.text[start..];
        if label.is_empty() {
            self.text += &url;
        } else if label != url && !url.is_empty() {
            self.text += &format!(" ({url})");
        }
    }

    fn end_line(&mut self) {
        if !self.is_at_line_start() {
            self.text.push('\n');
        }
    }

    fn is_at_line_start(&self) -> bool {
        self.text.is_empty() || self.text.ends_with('\n')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(markdown: &str) -> String {
        let headers = Headers::trusted(Some(r#"{"content-type":"text/markdown"}"#));
        plain_text(markdown, &headers).into_owned()
    }

    #[test]
    fn markup_is_removed() {
        for (markdown, text) in [
            (
                "# Disk\n\n**95%** of `/var`\nis _used_",
                "Disk\n95% of /var\nis used",
            ),
            ("[**bank**](https://evil.org)", "bank (https://evil.org)"),
            (
                "<https://a.org> ![](https://b.org/c.png)",
                "https://a.org https://b.org/c.png",
            ),
            ("- a\n  1. b\n  2. c\n- [x] d", "• a\n  1. b\n  2. c\n• ☑ d"),
            ("down\n```sh\n**x** &amp;\n```\n> q", "down\n**x** &amp;\nq"),
            ("|a|b|\n|-|-|\n|1|2|", "a | b\n1 | 2"),
            ("got <nil> in a_b_c, ~~up~~", "got <nil> in a_b_c, ~up~"),
        ] {
            assert_eq!(plain(markdown), text);
        }
        assert_eq!(plain_text("**a**", &Headers::default()), "**a**");
    }

    #[test]
    fn references_do_not_multiply_the_text() {
        let markdown = format!(
            "{}\n\n[a]: https://{}",
            "[a] ".repeat(2000),
            "b".repeat(8000)
        );
        assert!(plain(&markdown).len() < 4 * markdown.len());
    }
}
