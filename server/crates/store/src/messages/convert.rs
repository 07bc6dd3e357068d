//! Converts between stored records and the messages that clients see.

use super::history;
use crate::{Error, Record, Transaction};
use hubbub_broker::Rfc3339;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::{MessageRef, Payload, json};
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::event::Message;

/// Returns a message's timestamp and the hybrid logical clock (HLC) value of its ID, or `None` if
/// the timestamp is invalid. If the message has no ID, the HLC value is derived from the
/// timestamp.
pub fn timestamp_and_hlc(message: &Message) -> Option<(Timestamp, Hlc)> {
    let datetime = chrono::DateTime::parse_from_rfc3339(&message.at).ok()?;
    let at = Timestamp::from_unix_ms(datetime.timestamp_millis());
    Some((at, message.id.map_or(Hlc::at(at), |id| id.hlc)))
}

/// Imports a historical message, whose timestamp must be valid. Returns `true` if it is new. `server` is
/// the number for a message without an ID. See [`history::import`].
pub fn import(sql: &mut dyn Transaction, message: &Message, server: u16) -> Result<bool, Error> {
    let Some((at, hlc)) = timestamp_and_hlc(message) else {
        return Ok(false);
    };
    let text = json::parse_string(message.data.get());
    let record = Record {
        hlc,
        seq: message.seq,
        origin: &message.origin,
        server: Some(message.id.map_or(server, |id| id.server)),
        at,
        from: &message.from,
        payload: text
            .as_deref()
            .map_or(Payload::Json(message.data.get()), Payload::Text),
        headers: message.headers.as_json(),
        reply: message.reply.as_deref(),
    };
    history::import(sql, &message.channel, record)
}

/// Converts a record to a client message. Panics like [`Record::id`].
pub fn to_message(channel: &str, record: &Record<'_>) -> Option<Message> {
    Message::from_ref(&MessageRef {
        channel,
        from: record.from,
        seq: record.seq,
        id: Some(record.id()),
        origin: record.origin,
        at: Rfc3339::new(record.at).as_str(),
        payload: record.payload,
        via: None,
        headers: record.headers,
        reply: record.reply,
    })
}
