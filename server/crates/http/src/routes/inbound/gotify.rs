//! Gotify's `POST /message`, and the version and health checks that senders make first. The
//! application token is a Hubbub token.

use super::lenient::{self, to_text};
use super::{Converted, InboundMessage};
use crate::error::HttpError;
use crate::ntfy::json;
use crate::ntfy::template::webhooks::text;
use crate::request::HttpRequest;
use crate::response::{self, Response};
use bytes::Bytes;
use hubbub_app::Server;
use hubbub_broker::Rfc3339;
use hubbub_shared::clock;
use hubbub_shared::message::notification::is_markdown;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

/// The fields that a form or the query string can have.
const FIELDS: [&str; 3] = ["message", "title", "priority"];

/// The priority of a message that has none. It maps to the hub's default.
const DEFAULT_PRIORITY: i64 = 5;

/// The response to a Gotify message.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "GotifyMessage")]
pub(crate) struct Created<'a> {
    /// The time in Unix milliseconds, because Gotify's clients expect a number.
    id: i64,
    /// Always 1.
    appid: u8,
    /// The text.
    message: &'a str,
    /// The title, which may be empty.
    title: &'a str,
    /// The priority on Gotify's scale.
    priority: i64,
    /// The time in the format of RFC 3339.
    date: String,
}

/// The response to a Gotify message that has failed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "GotifyError")]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failed<'a> {
    /// The name of the HTTP status.
    error: &'a str,
    /// The HTTP status.
    error_code: u32,
    /// A human-readable explanation.
    error_description: &'a str,
}

/// Answers `GET /version`.
pub(crate) fn version() -> Response {
    response::json(&json!({"version": env!("CARGO_PKG_VERSION"), "commit": "", "buildDate": ""}))
}

/// Answers `GET /health`.
pub(crate) fn health(server: &Server) -> Response {
    let is_healthy = server.is_database_healthy();
    let database = if is_healthy { "green" } else { "red" };
    response::json(&json!({"health": "green", "database": database}))
}

/// Returns an error response with the fields that Gotify's clients expect.
pub(crate) fn error_response(error: &HttpError) -> Response {
    let status = StatusCode::from_u16(error.status()).ok();
    let body = Failed {
        error: status
            .and_then(|it| it.canonical_reason())
            .unwrap_or_default(),
        error_code: error.status().into(),
        error_description: &error.message,
    };
    response::error_with_body(error, response::json(&body))
}

/// Returns an object with the fields that are in the query string.
pub(super) fn query_fields(request: &HttpRequest<'_>) -> Value {
    let field = |name: &'static str| Some((name, request.query_parameter(&[name])?));
    FIELDS.into_iter().filter_map(field).collect()
}

/// Converts a JSON body or a form, whose title and priority take precedence over those of `query`.
/// Fails with 400 if there is no text, or the priority is not an integer.
pub(super) fn convert(
    body: &Bytes,
    content_type: &str,
    query: &Value,
) -> Result<Converted, HttpError> {
    let (fields, files) = lenient::parse(body, content_type, &FIELDS)?;
    let [message, title, priority] =
        FIELDS.map(|name| to_text(fields.get(name).unwrap_or(&query[name])));
    if message.trim().is_empty() && title.trim().is_empty() {
        let reason = r#"the field message is required, as in {"message":"disk full"}"#;
        return Err(HttpError::bad_request(reason));
    }
    let priority = match priority.trim() {
        "" => DEFAULT_PRIORITY,
        number => number
            .parse()
            .map_err(|_| HttpError::new(40007, "priority must be an integer from 0 to 10"))?,
    };

    let now = clock::timestamp();
    let response = response::json(&Created {
        id: now.unix_ms(),
        appid: 1,
        message: &message,
        title: &title,
        priority,
        date: Rfc3339::new(now).to_string(),
    });
    let display = &fields["extras"]["client::display"];
    let notification = &fields["extras"]["client::notification"];
    let mut message = InboundMessage {
        title,
        text: message,
        click: text(&notification["click"]["url"]).to_owned(),
        image: text(&notification["bigimageurl"]).to_owned(),
        is_markdown: is_markdown(text(&display["contenttype"])),
        files,
        priority: to_priority(priority),
        ..InboundMessage::default()
    };
    if !message.text.contains(text(&query["message"])) {
        message.push_line(text(&query["message"]));
    }
    message.push_line(text(&fields[lenient::OTHER_FIELDS]));
    if message.text.is_empty() && fields.get("message").is_none() && lenient::is_json(body) {
        // The text is probably in a field such as `body`.
        message
            .text
            .extend(fields.as_object().map(json::describe_all));
    }
    Ok(Converted {
        message: Some(message),
        response: Some(response),
    })
}

/// Maps the ranges of Gotify's Android app to the hub's priorities, and returns `None` for the
/// default. Only 10, which Apprise calls an emergency, ignores quiet hours.
fn to_priority(priority: i64) -> Option<u8> {
    match priority {
        ..=0 => Some(1),
        1..=3 => Some(2),
        4..=7 => None,
        8..=9 => Some(4),
        10.. => Some(5),
    }
}
