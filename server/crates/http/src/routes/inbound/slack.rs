//! Slack's incoming webhooks, which Mattermost and Rocket.Chat also accept. A payload becomes an
//! ordinary plain-text message.

use super::lenient::{self, to_text};
use super::{Converted, InboundMessage};
use crate::error::HttpError;
use crate::ntfy::template::webhooks::{list, text};
use crate::response::{self, TEXT};
use bytes::Bytes;
use serde_json::Value;
use std::borrow::Cow;

/// Converts a JSON body, or a form with the JSON in `payload` or the text in `text`. The payloads of
/// an array become one message. Fails with 400 if the body is malformed or contains no text.
pub(super) fn convert(body: &Bytes, content_type: &str) -> Result<Converted, HttpError> {
    let mut payload = lenient::parse(body, content_type, &["payload", "text"])?;
    if let Some(json) = payload["payload"].as_str()
        && !lenient::is_json(body)
    {
        payload = lenient::parse_json(json.as_bytes())?;
    }

    let mut message = InboundMessage::default();
    for payload in one_or_many(&payload) {
        push_payload(payload, &mut message);
    }
    if message.title.is_empty() && message.text.is_empty() {
        let example = r#"{"text":"disk full"}"#;
        let reason = format!("the payload has no text, blocks or attachments; send {example}");
        return Err(HttpError::new(40000, reason));
    }

    Ok(Converted {
        message: Some(message),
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
    let blocks = unquote(&payload["blocks"]);
    let attachments = unquote(&payload["attachments"]);
    let length_before = message.text.len();
    push_blocks(&blocks, message);
    // Next to blocks, `text` is only a fallback.
    if message.text.len() == length_before {
        push_line(&to_text(&payload["text"]), message);
    }
    for attachment in one_or_many(&attachments) {
        push_attachment(attachment, message);
    }
    // A payload may consist of nothing but images.
    if message.text.len() == length_before {
        for part in list(&blocks).iter().chain(one_or_many(&attachments)) {
            push_line(text(&part["image_url"]), message);
        }
    }
}

fn push_attachment(attachment: &Value, message: &mut InboundMessage) {
    let length = |message: &InboundMessage| message.title.len() + message.text.len();
    let length_before = length(message);

    push_line(text(&attachment["pretext"]), message);
    push_heading(text(&attachment["title"]), message);
    push_line(text(&attachment["text"]), message);
    for field in list(&attachment["fields"]) {
        let value = to_text(&field["value"]);
        match text(&field["title"]) {
            "" => push_line(&value, message),
            title => push_line(&format!("{title}: {value}"), message),
        }
    }
    push_blocks(&attachment["blocks"], message);
    if length(message) == length_before {
        push_line(text(&attachment["fallback"]), message);
    }
    push_line(text(&attachment["footer"]), message);

    if message.click.is_empty() {
        message.click = text(&attachment["title_link"]).to_owned();
    }
}

/// Appends the text of Block Kit blocks. Images and interactive elements are skipped, except for
/// buttons that open a URL.
fn push_blocks(blocks: &Value, message: &mut InboundMessage) {
    for block in list(blocks) {
        match text(&block["type"]) {
            "header" => push_heading(text(&block["text"]["text"]), message),
            "markdown" => push_line(text(&block["text"]), message),
            "section" => {
                for object in [&block["text"]].into_iter().chain(list(&block["fields"])) {
                    push_line(text(&object["text"]), message);
                }
                push_button(&block["accessory"], message);
            }
            "context" => {
                for element in list(&block["elements"]) {
                    push_line(text(&element["text"]), message);
                }
            }
            "actions" => {
                for element in list(&block["elements"]) {
                    push_button(element, message);
                }
            }
            "rich_text" => push_rich_text(block, &mut message.text),
            _ => {}
        }
    }
}

fn push_button(element: &Value, message: &mut InboundMessage) {
    if let Some(url) = element["url"].as_str() {
        let label = text(&element["text"]["text"]);
        push_line(&format!("{label}: {url}"), message);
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
    if !markup.trim().is_empty() {
        message.text += &to_plain_text(markup.trim());
        message.text.push('\n');
    }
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
