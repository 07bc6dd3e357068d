//! Encodes messages and stream events in ntfy's JSON format, in which a channel is called a
//! *topic*.

use hubbub_shared::clock;
use hubbub_shared::encoding::{MessageRef, Payload};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::{Action, Attachment, Notification};
use hubbub_shared::message::{BASE64, Headers};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// The header that marks a message as a control event, which deletes or clears an earlier
/// notification.
pub(crate) const EVENT: &str = "event";

/// Returns `message_delete` or `message_clear` if the headers mark a control event. Other values of
/// [`EVENT`] are application-defined.
pub(crate) fn control_event(headers: &Headers<'_>) -> Option<&'static str> {
    let event = headers.get(EVENT)?;
    ["message_delete", "message_clear"]
        .into_iter()
        .find(|name| *name == event)
}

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

/// The event fields that are known before publishing.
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
    topic: &'a str,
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
    fn from_message(topic: &'a str, headers: &'a Headers<'_>, payload: Payload<'a>) -> Self {
        let notification = Notification::from_headers(headers);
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
    let at = chrono::DateTime::parse_from_rfc3339(message.at).unwrap_or_default();
    push_id_and_time(message.id.unwrap_or_default(), at.timestamp_millis(), out);
    let headers = Headers::trusted(message.headers);
    push_remaining_fields(message.channel, &headers, message.payload, None, out);
}

/// Returns the timestamp embedded in `id`, in Unix milliseconds. It is capped at the current time,
/// because the clock that generates ids may run ahead of the system clock.
pub(crate) fn published_at_ms(id: MessageId) -> i64 {
    id.unix_ms().min(clock::unix_ms())
}

/// A stream event other than a message.
#[derive(Clone, Copy)]
pub(crate) struct NtfyEvent<'a> {
    /// The event type, such as `open`.
    pub name: &'a str,
    /// The message id after which a client can resume the stream. It may be older than the event.
    pub cursor: Option<MessageId>,
    /// The stream's topics, separated by commas.
    pub topics: &'a str,
    /// The explanation for a `gap` or `error` event.
    pub warning: Option<&'a str>,
}

impl<'a> NtfyEvent<'a> {
    /// Creates an event that carries a cursor, from which a client can resume the stream.
    pub(crate) fn with_cursor(cursor: MessageId, name: &'a str, topics: &'a str) -> NtfyEvent<'a> {
        NtfyEvent {
            name,
            cursor: Some(cursor),
            topics,
            warning: None,
        }
    }

    /// Creates a `gap` or `error` event with an explanation.
    pub(crate) fn warning(name: &'a str, text: &'a str) -> NtfyEvent<'a> {
        NtfyEvent {
            name,
            cursor: None,
            topics: "",
            warning: Some(text),
        }
    }

    /// Appends the event as JSON. An event without a cursor gets the lowest possible id, so a
    /// client that resumes from it skips no messages.
    pub(crate) fn push(self, out: &mut Vec<u8>) {
        let content = Content {
            event: self.name,
            topic: self.topics,
            message: self.warning.map(Into::into),
            ..Content::default()
        };
        let id = self.cursor.unwrap_or_default();
        let time = clock::unix_ms() / 1000;
        push_json(&JsonEvent { id, time, content }, out);
    }
}

/// Appends the start of a message object, with the `id` and `time` fields. `at_ms` is when the
/// message was or will be published.
pub(crate) fn push_id_and_time(id: MessageId, at_ms: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"id":""#);
    out.extend_from_slice(&id.to_text());
    out.extend_from_slice(br#"","time":"#);
    out.extend_from_slice(itoa::Buffer::new().format(at_ms / 1000).as_bytes());
}

/// Appends the remainder of a message object started by [`push_id_and_time`].
pub(crate) fn push_remaining_fields(
    topic: &str,
    headers: &Headers<'_>,
    payload: Payload<'_>,
    warning: Option<&str>,
    out: &mut Vec<u8>,
) {
    let opening_brace = out.len();
    let mut content = Content::from_message(topic, headers, payload);
    content.warning = warning;
    push_json(&content, out);
    out[opening_brace] = b',';
}

fn push_json(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("plain fields serialize to JSON");
}
