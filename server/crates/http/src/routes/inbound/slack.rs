//! Slack's incoming webhooks, which Mattermost and Rocket.Chat also accept. A payload becomes an
//! ordinary plain-text message.

use super::lenient::{self, one_or_many, to_text, unquote};
use super::markup::{Markup, find_emoji, push_link};
use super::{Converted, InboundMessage};
use crate::error::HttpError;
use crate::ntfy::template::webhooks::{first_non_empty, list, text};
use crate::response::{self, TEXT};
use bytes::Bytes;
use serde_json::Value;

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

    let mut message = InboundMessage {
        files,
        ..InboundMessage::default()
    };
    for payload in [&fields, &inner].into_iter().flat_map(one_or_many) {
        push_payload(payload, &mut message);
    }
    if !message.ensure_text() {
        let example = r#"{"text":"disk full"}"#;
        let reason = format!("the payload has no text, blocks or attachments; send {example}");
        return Err(HttpError::bad_request(reason));
    }
    message.push_line(text(&fields[lenient::OTHER_FIELDS]));

    Ok(Converted {
        message: Some(message),
        // Alertmanager treats any other body as a failure.
        response: Some(response::ok(TEXT, "ok")),
    })
}

fn push_payload(payload: &Value, message: &mut InboundMessage) {
    if let Some(url) = payload["icon_url"].as_str() {
        url.clone_into(&mut message.icon);
    }
    message.push_heading(&plain(text(&payload["title"])));
    let start = message.text.len();
    push_block(&unquote(&payload["blocks"]), message);
    for attachment in one_or_many(&unquote(&payload["attachments"])) {
        push_attachment(attachment, message);
    }

    // `text` often repeats the rest, but it may be all that says what has happened.
    let fallback = to_text(&payload["text"]);
    let fallback = if payload["mrkdwn"] == false {
        Markup::Slack.literal_to_plain_text(&fallback)
    } else {
        plain(&fallback)
    };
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
    let title = plain(text(&attachment["title"]));
    message.push_heading(&title);
    push_line(&to_text(&attachment["text"]), message);
    for field in list(&attachment["fields"]) {
        message.push_field(
            &plain(text(&field["title"])),
            &plain(&to_text(&field["value"])),
        );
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
    message.add_link(&title, text(&attachment["title_link"]));
    message.add_image(first_non_empty([
        &attachment["image_url"],
        &attachment["thumb_url"],
    ]));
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
        (_, "header") => message.push_heading(&plain(label)),
        (_, "rich_text") => push_rich_text(block, &mut message.text),
        (_, "context") => {
            for element in list(&block["elements"]) {
                push_line(text(&element["text"]), message);
            }
        }
        (_, "button") => message.add_button(&plain(label), text(&block["url"])),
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
        "emoji" => match find_emoji(text(&element["name"])) {
            Some(emoji) => out.push_str(emoji),
            None => out.extend([":", text(&element["name"]), ":"]),
        },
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

fn push_line(markup: &str, message: &mut InboundMessage) {
    message.push_line(&plain(markup));
}

fn plain(markup: &str) -> String {
    Markup::Slack.to_plain_text(markup.trim())
}
