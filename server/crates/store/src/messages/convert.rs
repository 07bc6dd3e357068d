//! Converts between stored records and the messages that clients see.

use super::{history, retention};
use crate::threads::flush::history_limits;
use crate::{BatchSize, Error, Record, Transaction};
use hubbub_broker::{Broker, Rfc3339};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::{MessageRef, Payload, json};
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::event::Message;
use std::collections::BTreeSet;

/// Returns a message's timestamp and the hybrid logical clock (HLC) value of its ID, or `None` if
/// the timestamp is invalid. If the message has no ID, the HLC value is derived from the
/// timestamp.
pub fn timestamp_and_hlc(message: &Message) -> Option<(Timestamp, Hlc)> {
    let datetime = chrono::DateTime::parse_from_rfc3339(&message.at).ok()?;
    let at = Timestamp::from_unix_ms(datetime.timestamp_millis());
    Some((at, message.id.map_or(Hlc::at(at), |id| id.hlc)))
}

/// Imports historical messages into `channels` and returns how many were new.
pub fn import(
    transaction: &mut dyn Transaction,
    channels: &BTreeSet<String>,
    messages: &[Message],
    broker: &Broker,
) -> Result<u64, Error> {
    let server = broker.channels.history.server();
    let limits = |channel: &str| {
        let is_durable = broker.channels.retention(channel).is_some();
        (!is_durable).then(|| history_limits(broker))
    };
    for channel in channels {
        transaction.flush_channel(channel)?;
    }

    let mut added = 0;
    for message in messages {
        // The caller has already validated the timestamps.
        let Some((at, hlc)) = timestamp_and_hlc(message) else {
            continue;
        };
        if at < broker.expired_before(&message.channel, hubbub_broker::Now::read()) {
            continue;
        }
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
        let channel = &message.channel;
        let is_new = history::import(transaction, channel, record, limits(channel))?;
        added += u64::from(is_new);
    }
    for channel in channels {
        if let Some(limits) = limits(channel) {
            retention::trim(transaction, channel, limits, BatchSize::Large)?;
        }
    }
    Ok(added)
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
