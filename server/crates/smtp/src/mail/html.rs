//! Converts HTML to plain text, without a tree.

use base64::prelude::{BASE64_STANDARD, Engine};
use html5gum::{DefaultEmitter, Token, Tokenizer};

/// Returns the visible text, with a line for each block or table row, and the targets of links.
pub(super) fn to_text(html: &str) -> String {
    let text = convert(html, true);
    if text.is_empty() {
        // An element such as `<title/>` may never end.
        return convert(html, false);
    }
    text
}

/// Returns the images that are embedded as `data:` URLs (RFC 2397).
pub(super) fn images(html: &str) -> impl Iterator<Item = Vec<u8>> {
    html.split("data:image/").skip(1).filter_map(|rest| {
        let url = rest.split(['"', '\'', '>']).next()?;
        let (_, encoded) = url.split_once(";base64,")?;
        BASE64_STANDARD.decode(encoded.replace('\n', "")).ok()
    })
}

/// If `is_strict`, only its end tag ends a script, a style or a title. Otherwise, any tag does.
fn convert(html: &str, is_strict: bool) -> String {
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(is_strict);
    let mut text = String::new();
    let mut is_hidden = false;
    let mut is_preformatted = false;
    let mut link = None;

    for Ok(token) in Tokenizer::new_with_emitter(html, emitter) {
        let (name, is_start) = match &token {
            Token::StartTag(tag) => (tag.name.as_slice(), is_strict || !tag.self_closing),
            Token::EndTag(tag) => (tag.name.as_slice(), false),
            Token::String(string) if !is_hidden => {
                push_text(&mut text, &String::from_utf8_lossy(string), is_preformatted);
                continue;
            }
            _ => continue,
        };
        let attribute = |name: &[u8]| match &token {
            Token::StartTag(tag) => Some(String::from_utf8_lossy(tag.attributes.get(name)?)),
            _ => None,
        };

        is_hidden = is_start && matches!(name, b"script" | b"style" | b"title");
        match name {
            b"a" if is_start => {
                let url = attribute(b"href").filter(|url| url.starts_with("http"));
                link = url.map(|url| url.into_owned());
            }
            b"a" => {
                if let Some(url) = link.take().filter(|url| !text.ends_with(url)) {
                    push_text(&mut text, &format!(" ({url})"), false);
                }
            }
            b"img" => push_text(&mut text, &attribute(b"alt").unwrap_or_default(), false),
            b"td" | b"th" => push_text(&mut text, " ", false),
            b"br" if text.ends_with('\n') => end_line(&mut text, "\n\n"),
            b"li" if is_start => {
                end_line(&mut text, "\n");
                text.push_str("- ");
            }
            b"br" | b"dd" | b"div" | b"dt" | b"li" | b"tr" => end_line(&mut text, "\n"),
            b"pre" => {
                is_preformatted = is_start;
                end_line(&mut text, "\n\n");
            }
            b"blockquote" | b"hr" | b"p" | b"table" | [b'h', b'1'..=b'6'] => {
                end_line(&mut text, "\n\n");
            }
            _ => {}
        }
    }
    text
}

/// Appends `string`, and collapses its whitespace unless it `is_preformatted`.
fn push_text(text: &mut String, string: &str, is_preformatted: bool) {
    for c in string.chars() {
        if is_preformatted || !c.is_whitespace() {
            text.push(c);
        } else if text.ends_with(|last: char| !last.is_whitespace()) {
            text.push(' ');
        }
    }
}

/// Makes `text` end with the line breaks in `ending`.
fn end_line(text: &mut String, ending: &str) {
    text.truncate(text.trim_end_matches(' ').len());
    while !text.is_empty() && !text.ends_with(ending) {
        text.push('\n');
    }
}
