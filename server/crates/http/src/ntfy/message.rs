//! Encodes messages and stream events in ntfy's JSON format, in which a channel is called a
//! *topic*.

use super::publication::Publication;
use hubbub_broker::HttpReply;
use hubbub_notify::TOPIC_HEADER;
use hubbub_shared::Rfc3339;
use hubbub_shared::clock;
use hubbub_shared::encoding::{MessageRef, Payload, json};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::{Action, Attachment, Notification};
use hubbub_shared::message::update::control_event;
use hubbub_shared::message::{BASE64, Headers};
use hubbub_shared::names::direct::TOPIC_CHANNEL_PREFIX;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// A message or other stream event in ntfy's format.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Event")]
pub(crate) struct JsonEvent<'a> {
    /// Pass this as `since` to resume a stream after this event. The id of a `gap` or `error` event
    /// sorts before all message ids.
    id: MessageId,
    /// When the message was or will be published, or when the event occurred, in Unix seconds.
    time: i64,
    #[serde(flatten)]
    content: Content<'a>,
}

impl<'a> JsonEvent<'a> {
    /// Returns the response to a publish, which echoes the message.
    pub(crate) fn echo(reply: &HttpReply, message: &'a Publication<'_>) -> Self {
        let (id, time) = id_and_time(reply);
        let payload = Payload::Text(&message.text);
        let content = Content {
            warning: message.warning,
            ..Content::from_message(&message.channel, &message.headers, payload)
        };
        JsonEvent { id, time, content }
    }

    /// Creates an `open` or `keepalive` event, after whose `cursor` a client can resume the stream.
    /// `topics` are the stream's channels, separated by commas.
    pub(super) fn with_cursor(cursor: MessageId, name: &'a str, topics: &'a str) -> Self {
        JsonEvent {
            id: cursor,
            time: clock::timestamp().unix_ms() / 1000,
            content: Content {
                event: name,
                topic: topics.into(),
                ..Content::default()
            },
        }
    }

    /// Creates a `gap` or `error` event. It has the lowest possible id, so a client that resumes
    /// from it skips no messages.
    pub(super) fn warning(name: &'a str, text: &'a str) -> Self {
        let mut event = JsonEvent::with_cursor(MessageId::default(), name, "");
        event.content.message = Some(text.into());
        event
    }

    /// Returns the type of the event, such as `open`.
    pub(super) fn name(&self) -> &str {
        self.content.event
    }

    /// Returns the id after which a client can resume the stream, or `None` for a warning.
    pub(super) fn cursor(&self) -> Option<MessageId> {
        (!matches!(self.name(), "gap" | "error")).then_some(self.id)
    }

    pub(super) fn push(&self, out: &mut Vec<u8>) {
        let start = out.len();
        serde_json::to_writer(&mut *out, self).expect("plain fields serialize to JSON");
        json::escape_line_breaks(out, start);
    }
}

/// The response of the Matrix push gateway to a notification that it has published.
#[derive(Serialize)]
pub(crate) struct MatrixResponse {
    id: MessageId,
    time: i64,
    /// The push keys that are invalid.
    rejected: [String; 0],
}

impl MatrixResponse {
    pub(crate) fn new(reply: &HttpReply) -> Self {
        let (id, time) = id_and_time(reply);
        let rejected = [];
        MatrixResponse { id, time, rejected }
    }
}

/// The fields of an event besides its id and time.
#[derive(Default, Serialize, JsonSchema)]
struct Content<'a> {
    /// The type of the event. `gap` means that messages may be missing, and `error` means that the
    /// stream is ending early.
    #[schemars(extend("enum" = [
        "message", "message_delete", "message_clear", "open", "keepalive", "gap", "error"
    ]))]
    event: &'a str,
    /// The channel. In `open` and `keepalive` events, it lists the stream's channels, separated by
    /// commas. In `gap` and `error` events, it is empty.
    topic: Cow<'a, str>,
    /// A publisher-assigned notification id. A later message with the same id replaces, deletes or
    /// clears the notification.
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_id: Option<Cow<'a, str>>,
    /// The notification's title.
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<Cow<'a, str>>,
    /// The URL to open when the notification is clicked.
    #[serde(skip_serializing_if = "Option::is_none")]
    click: Option<Cow<'a, str>>,
    /// The URL of the notification's icon.
    #[serde(skip_serializing_if = "Option::is_none")]
    icon: Option<Cow<'a, str>>,
    /// The payload of a `message`, or the reason for a `gap` or an `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<Cow<'a, str>>,
    /// `base64` if the payload is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Cow<'a, str>>,
    /// `text/markdown` if the payload is Markdown.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    /// The priority, from 1 (min) to 5 (max). The default is 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    priority: Option<u8>,
    /// Tags, some of which clients show as emojis.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    /// The action buttons.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Action>")]
    actions: Option<Box<RawValue>>,
    /// The attached file.
    #[serde(skip_serializing_if = "Option::is_none")]
    attachment: Option<Attachment>,
    /// Only in the response to a publish: which of its options had no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
}

impl<'a> Content<'a> {
    fn from_message(channel: &'a str, headers: &'a Headers<'_>, payload: Payload<'a>) -> Self {
        let notification = Notification::from_headers(headers);
        let topic = if channel.starts_with(TOPIC_CHANNEL_PREFIX) {
            headers.get(TOPIC_HEADER).unwrap_or_default()
        } else {
            channel.into()
        };
        let common = Content {
            topic,
            sequence_id: notification.sequence,
            ..Content::default()
        };
        if let Some(event) = control_event(headers) {
            return Content { event, ..common };
        }

        Content {
            event: "message",
            title: notification.title,
            click: notification.click,
            icon: notification.icon,
            message: Some(payload.to_text()),
            encoding: headers.get(BASE64.0),
            content_type: notification.is_markdown.then_some("text/markdown"),
            priority: notification.priority,
            tags: notification.tags,
            actions: notification.actions,
            attachment: notification.attachment,
            ..common
        }
    }
}

/// Appends a message as a JSON object.
pub(crate) fn push_message(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    let headers = Headers::trusted(message.headers);
    let event = JsonEvent {
        id: message.id.unwrap_or_default(),
        time: unix_seconds(message.at),
        content: Content::from_message(message.channel, &headers, message.payload),
    };
    event.push(out);
}

/// Returns the id of the message that `reply` confirms, and when it was or will be published, in
/// Unix seconds.
fn id_and_time(reply: &HttpReply) -> (MessageId, i64) {
    let now = clock::timestamp();
    match reply {
        // The clock that generates ids may run ahead of the system clock.
        HttpReply::Published(reply) => (reply.id, reply.id.timestamp().min(now).unix_ms() / 1000),
        HttpReply::Scheduled(reply) => (reply.id, reply.at.unix_ms() / 1000),
        // A scheduled message was canceled, and nothing was published.
        HttpReply::Json(_) => (MessageId::last_before(now), now.unix_ms() / 1000),
    }
}

/// Converts an RFC 3339 time to Unix seconds, or to 0 if it is invalid.
fn unix_seconds(time: &str) -> i64 {
    Rfc3339::parse(time).unwrap_or_default().unix_ms() / 1000
}
