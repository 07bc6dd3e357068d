//! How a message looks to clients of ntfy: one JSON object.

use hubbub_shared::encoding::escape::push_json_string;
use hubbub_shared::encoding::{MessageRef, Payload};
use hubbub_shared::message::{Headers, BASE64};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::notification::Notification;

/// The header of a message that says something about an earlier one: it was deleted, or was read.
pub const EVENT: &str = "event";

/// Returns `message_delete` or `message_clear` if the headers make a message such an event. Any other value of [`EVENT`]
/// is the publisher's own.
pub fn control_event(headers: &Headers<'_>) -> Option<&'static str> {
    let event = headers.get(EVENT)?;
    ["message_delete", "message_clear"].into_iter().find(|known| *known == event)
}

/// Appends a message.
pub fn push_message(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    let at = chrono::DateTime::parse_from_rfc3339(message.at).unwrap_or_default();
    push_id(message.id.unwrap_or_default(), at.timestamp_millis(), out);
    push_about(message.channel, &Headers::trusted(message.headers), message.payload, out);
}

/// Returns the time of an id, in milliseconds since the Unix epoch. The id clock may be ahead of the wall clock.
pub fn wall_ms(id: MessageId) -> i64 {
    id.unix_ms().min(hubbub_hub::Now::read().unix_ms)
}

/// Appends an event of a stream, such as `open`. Its id is a cursor, which may be older than the event.
pub fn push_event(id: MessageId, event: &str, topic: &str, out: &mut Vec<u8>) {
    push_id(id, hubbub_hub::Now::read().unix_ms, out);
    push_topic(event, topic, out);
    out.push(b'}');
}

/// Appends an event that reports missing messages. Its id precedes all others, so a client that resumes from it skips nothing.
pub fn push_warning(event: &str, text: &str, out: &mut Vec<u8>) {
    push_id(MessageId::default(), hubbub_hub::Now::read().unix_ms, out);
    push_topic(event, "", out);
    out.extend_from_slice(br#","message":"#);
    push_json_string(text, out);
    out.push(b'}');
}

/// Appends the start of a message: its id, and when it was or will be published.
pub fn push_id(id: MessageId, at_ms: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(br#"{"id":""#);
    out.extend_from_slice(&id.to_text());
    out.extend_from_slice(br#"","time":"#);
    out.extend_from_slice(itoa::Buffer::new().format(at_ms / 1000).as_bytes());
}

fn push_topic(event: &str, topic: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(br#","event":"#);
    push_json_string(event, out);
    out.extend_from_slice(br#","topic":"#);
    push_json_string(topic, out);
}

/// Appends all that follows the time. Fields that a message does not have are left out.
pub fn push_about(topic: &str, headers: &Headers<'_>, payload: Payload<'_>, out: &mut Vec<u8>) {
    let event = control_event(headers);
    push_topic(event.unwrap_or("message"), topic, out);
    let mut field = |name: &str, value: &str| {
        [",\"", name, "\":"].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        push_json_string(value, out);
    };
    if headers.is_none() {
        field("message", &payload.to_text());
        out.push(b'}');
        return;
    }
    let about = Notification::read(headers);
    if let Some(sequence) = &about.sequence {
        field("sequence_id", sequence);
    }
    // It is about another message, and has no text of its own.
    if event.is_some() {
        out.push(b'}');
        return;
    }
    let texts = [("title", &about.title), ("click", &about.click), ("icon", &about.icon)];
    for (name, value) in texts.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?))) {
        field(name, value);
    }
    field("message", &payload.to_text());
    if let Some(encoding) = headers.get(BASE64.0) {
        field("encoding", &encoding);
    }
    if about.is_markdown {
        field("content_type", "text/markdown");
    }
    let mut json = |name: &str, value: &str| {
        out.extend_from_slice(format!(",\"{name}\":{value}").as_bytes());
    };
    if let Some(priority) = about.priority {
        json("priority", itoa::Buffer::new().format(priority));
    }
    if !about.tags.is_empty() {
        json("tags", &serde_json::to_string(&about.tags).unwrap_or_default());
    }
    if let Some(actions) = &about.actions {
        json("actions", actions.get());
    }
    if let Some(file) = &about.attachment {
        json("attachment", &serde_json::to_string(file).unwrap_or_default());
    }
    out.push(b'}');
}
