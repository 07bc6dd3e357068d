//! Discord's webhooks. A payload becomes an ordinary plain-text message.

use super::lenient::{self, one_or_many, to_text, unquote};
use super::markup::Markup;
use super::{Converted, InboundMessage};
use crate::error::HttpError;
use crate::ntfy::template::webhooks::{list, text};
use crate::response;
use bytes::Bytes;
use hubbub_shared::clock;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// The fields that a form can have.
const FIELDS: [&str; 6] = [
    "payload_json",
    "content",
    "embeds",
    "username",
    "avatar_url",
    "tts",
];

/// The response to a Discord webhook with `?wait=true`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DiscordMessage")]
pub(crate) struct Created<'a> {
    /// The time in Unix milliseconds, because Discord's clients expect digits.
    id: String,
    /// The text.
    content: &'a str,
}

/// Converts a JSON body, or a form with the JSON in `payload_json` or the text in `content`. The
/// response has a body only if the sender `waits` for one. Fails with 400 if the body is malformed or
/// has nothing to show.
pub(super) fn convert(
    body: &Bytes,
    content_type: &str,
    waits: bool,
) -> Result<Converted, HttpError> {
    let (fields, files) = lenient::parse(body, content_type, &FIELDS)?;
    let inner = fields["payload_json"].as_str().map(str::as_bytes);
    let inner = inner.map(lenient::parse_json).transpose()?;
    let payload = inner.as_ref().unwrap_or(&fields);

    let mut message = InboundMessage {
        tags: text(&payload["username"]).to_owned(),
        icon: text(&payload["avatar_url"]).to_owned(),
        files,
        ..InboundMessage::default()
    };
    message.push_line(&plain(&payload["content"]));
    for embed in one_or_many(&unquote(&payload["embeds"])) {
        push_embed(embed, &mut message);
    }
    push_component(&payload["components"], &mut message);
    if !message.ensure_text() {
        let example = r#"{"content":"disk full"}"#;
        let reason = format!("the payload has no content, embeds or files; send {example}");
        return Err(HttpError::bad_request(reason));
    }
    message.push_line(text(&fields[lenient::OTHER_FIELDS]));

    let response = if waits {
        response::json(&Created {
            id: clock::timestamp().unix_ms().to_string(),
            content: message.text.trim(),
        })
    } else {
        response::empty(StatusCode::NO_CONTENT)
    };
    Ok(Converted {
        message: Some(message),
        response: Some(response),
    })
}

fn push_embed(embed: &Value, message: &mut InboundMessage) {
    let title = plain(&embed["title"]);
    message.push_heading(&title);
    message.push_line(&plain(&embed["description"]));
    for field in list(&embed["fields"]) {
        message.push_field(&plain(&field["name"]), &plain(&field["value"]));
    }
    message.push_line(text(&embed["author"]["name"]));
    message.push_line(text(&embed["footer"]["text"]));

    message.add_link(&title, text(&embed["url"]));
    for url in ["image", "thumbnail"].map(|name| text(&embed[name]["url"])) {
        // This scheme refers to a file of the form.
        if !url.starts_with("attachment://") {
            message.add_image(url);
        }
    }
}

/// Adds the text, link buttons and images of components of any type. The JSON parser's nesting limit
/// bounds the recursion.
fn push_component(components: &Value, message: &mut InboundMessage) {
    for component in one_or_many(components).iter().filter(|it| it.is_object()) {
        message.push_line(&plain(&component["content"]));
        message.add_button(text(&component["label"]), text(&component["url"]));
        message.add_image(text(&component["media"]["url"]));
        for name in ["components", "items", "accessory"] {
            push_component(&component[name], message);
        }
    }
}

fn plain(markup: &Value) -> String {
    // Senders fill the fields that Discord requires with a zero-width space.
    Markup::Discord.to_plain_text(to_text(markup).trim_matches('\u{200b}'))
}
