//! Slack's incoming webhooks, which Mattermost and Rocket.Chat also accept. A payload becomes an
//! ordinary plain-text message.

use super::lenient::{self, to_text};
use super::{Converted, InboundMessage};
use crate::error::HttpError;
use crate::ntfy::template::webhooks::{first_non_empty, list, text};
use crate::response::{self, TEXT};
use bytes::Bytes;
use serde_json::Value;
use std::borrow::Cow;

/// The fields that a form can have.
const FIELDS: [&str; 5] = ["payload", "title", "text", "blocks", "attachments"];
/// The members of a block that hold its content, in the order in which they are shown.
const CONTENT_MEMBERS: &str = "title text description fields rows elements accessory video_url";

/// Converts a JSON body, or a form with the JSON in `payload` or the text in `text`. The payloads of
/// an array become one message. Fails with 400 if the body is malformed or contains no text.
pub(super) fn convert(body: &Bytes, content_type: &str) -> Result<Converted, HttpError> {
    let (fields, files) = lenient::parse(body, content_type, &FIELDS)?;
    let inner = match fields["payload"].as_str() {
        Some(json) if !lenient::is_json(body) => lenient::parse_json(json.as_bytes())?,
        _ => Value::Null,
    };

    let mut message = InboundMessage::default();
    for payload in [&fields, &inner].into_iter().flat_map(one_or_many) {
        push_payload(payload, &mut message);
    }
    if message.text.is_empty() {
        message.text = message.image.clone();
    }
    if message.title.is_empty() && message.text.is_empty() {
        let example = r#"{"text":"disk full"}"#;
        let reason = format!("the payload has no text, blocks or attachments; send {example}");
        return Err(HttpError::bad_request(reason));
    }
    message.push_line(text(&fields[lenient::OTHER_FIELDS]));

    Ok(Converted {
        message: Some(InboundMessage { files, ..message }),
        // Alertmanager treats any other body as a failure.
        response: Some(response::ok(TEXT, "ok")),
    })
}

/// Returns the elements of an array, or else the value itself.
fn one_or_many(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the value that a string contains as JSON, or else the value itself.
fn unquote(value: &Value) -> Cow<'_, Value> {
    let parsed = value
        .as_str()
        .and_then(|json| lenient::parse_json(json.as_bytes()).ok());
    parsed.map_or(Cow::Borrowed(value), Cow::Owned)
}

fn push_payload(payload: &Value, message: &mut InboundMessage) {
    push_heading(text(&payload["title"]), message);
    let start = message.text.len();
    push_block(&unquote(&payload["blocks"]), message);
    for attachment in one_or_many(&unquote(&payload["attachments"])) {
        push_attachment(attachment, message);
    }

    // `text` often repeats the rest, but it may be all that says what has happened.
    let fallback = to_plain_text(to_text(&payload["text"]).trim());
    let rest = message.text.split_off(start);
    let shown = format!("{:.1000} {rest}", message.title);
    let mut shown = words(&shown);
    if rest.is_empty() || !words(&fallback).all(|word| shown.any(|it| it == word)) {
        message.push_line(&fallback);
    }
    message.text += &rest;
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || c.is_ascii_punctuation())
        .filter(|word| !word.is_empty())
}

fn push_attachment(attachment: &Value, message: &mut InboundMessage) {
    let length = |message: &InboundMessage| message.title.len() + message.text.len();
    let length_before = length(message);

    push_line(text(&attachment["pretext"]), message);
    push_heading(text(&attachment["title"]), message);
    push_line(&to_text(&attachment["text"]), message);
    for field in list(&attachment["fields"]) {
        let value = to_text(&field["value"]);
        match text(&field["title"]) {
            "" => push_line(&value, message),
            title => push_line(&format!("{title}: {value}"), message),
        }
    }
    push_block(&attachment["blocks"], message);
    if length(message) == length_before {
        push_line(text(&attachment["fallback"]), message);
    }
    push_line(text(&attachment["author_name"]), message);
    // Grafana signs every notification with its version.
    if !text(&attachment["footer"]).starts_with("Grafana v") {
        push_line(text(&attachment["footer"]), message);
    }
    push_block(&attachment["actions"], message);
    message.add_image(text(&attachment["image_url"]));

    let link = text(&attachment["title_link"]);
    if message.click.is_empty() {
        message.click = link.to_owned();
    } else if message.click != link {
        message.push_line(link);
    }
}

/// Appends the text, links and images of Block Kit blocks or elements of any type. Icons and
/// controls are skipped. The JSON parser's nesting limit bounds the recursion.
fn push_block(block: &Value, message: &mut InboundMessage) {
    let label = first_non_empty([&block["text"], &block["text"]["text"]]);
    match (block, text(&block["type"])) {
        (Value::String(markup), _) => push_line(markup, message),
        (Value::Array(blocks), _) => {
            for block in blocks {
                push_block(block, message);
            }
        }
        (_, "header") => push_heading(label, message),
        (_, "rich_text") => push_rich_text(block, &mut message.text),
        (_, "context") => {
            for element in list(&block["elements"]) {
                push_line(text(&element["text"]), message);
            }
        }
        (_, "button") => {
            if let Some(url) = block["url"].as_str() {
                push_line(&format!("{label}: {url}"), message);
            }
        }
        (Value::Object(_), _) => {
            for name in CONTENT_MEMBERS.split(' ') {
                push_block(&block[name], message);
            }
            message.add_image(text(&block["image_url"]));
        }
        _ => {}
    }
}

/// Appends the text of a rich text element and its descendants, which is not escaped. The JSON
/// parser's nesting limit bounds the recursion.
fn push_rich_text(element: &Value, out: &mut String) {
    match text(&element["type"]) {
        "text" => out.push_str(text(&element["text"])),
        "link" => push_link(text(&element["url"]), text(&element["text"]), out),
        "emoji" => out.extend([":", text(&element["name"]), ":"]),
        _ => {
            let children = list(&element["elements"]);
            for child in children {
                push_rich_text(child, out);
            }
            if !children.is_empty() && !out.is_empty() && !out.ends_with('\n') {
                out.push('\n');
            }
        }
    }
}

/// Uses the first heading as the title, and appends later ones to the text.
fn push_heading(markup: &str, message: &mut InboundMessage) {
    if message.title.is_empty() {
        message.title = to_plain_text(markup.trim());
    } else {
        push_line(markup, message);
    }
}

fn push_line(markup: &str, message: &mut InboundMessage) {
    message.push_line(&to_plain_text(markup));
}

/// Replaces Slack's `<target|label>` sequences and its three HTML entities. Angle brackets around
/// anything else are kept, because many senders do not escape them.
fn to_plain_text(markup: &str) -> String {
    let mut pieces = markup.split('<');
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('>') {
            Some((sequence, rest)) if push_sequence(sequence, &mut out) => out.push_str(rest),
            _ => out.extend(["<", piece]),
        }
    }
    out.replace("&lt;", "<")
        .replace("&gt;", ">")
        .replace("&amp;", "&")
}

/// Appends a link, mention or date. Returns `false` if `sequence` is none of these.
fn push_sequence(sequence: &str, out: &mut String) -> bool {
    let (target, label) = sequence.split_once('|').unwrap_or((sequence, ""));
    match target.split_at_checked(1) {
        Some(("!", name)) if label.is_empty() => out.extend(["@", name]),
        Some(("!", _)) => out.push_str(label),
        Some(("@" | "#", _)) if label.is_empty() => out.push_str(target),
        Some((sigil @ ("@" | "#"), _)) => out.extend([sigil, label]),
        _ if target.contains("://") || target.starts_with("mailto:") => {
            push_link(target, label, out);
        }
        _ => return false,
    }
    true
}

fn push_link(url: &str, label: &str, out: &mut String) {
    if label.is_empty() || label == url {
        out.push_str(url);
    } else {
        out.extend([label, " (", url, ")"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_plain_text() {
        for (markup, expected) in [
            ("<https://ci/?a=1&amp;b=2|#7>", "#7 (https://ci/?a=1&b=2)"),
            ("<https://ci> <!here> <#C1|ops>", "https://ci @here #ops"),
            ("<!date^1^{date}|today> <@U1>", "today @U1"),
            ("&lt;https://x|y&gt; &amp;lt;", "<https://x|y> &lt;"),
            ("1 < 2, Vec<é> <", "1 < 2, Vec<é> <"),
        ] {
            assert_eq!(to_plain_text(markup), expected);
        }
    }
}
