//! The format of the journal's rows: a concatenation of entries in the
//! [postcard](https://postcard.jamesmunns.com/wire-format) encoding.
//!
//! A crash can leave rows for a later release to recover, so the format is frozen like a migration.

use crate::{Error, Payload, Record};
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt, PublishedKeys};
use hubbub_broker::{Channel, Item, PublishOutcome, Publisher};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};
use serde::{Deserialize, Serialize, Serializer};
use std::sync::Arc;

/// An upper estimate of the bytes that the encoding adds to a message, and to an entry's names.
const MESSAGE_OVERHEAD: usize = 8;
const ENTRY_OVERHEAD: usize = 128;

/// A delivered batch of messages, encoded for the journal.
pub struct JournalEntry {
    pub(crate) channel: Arc<Channel>,
    pub(crate) first_seq: Seq,
    pub(crate) len: usize,
    pub(crate) has_keys: bool,
    pub(crate) bytes: Vec<u8>,
}

impl JournalEntry {
    /// Encodes `items`, which were published `at` this time with the outcome `published`.
    pub fn new(
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        published: PublishOutcome,
        at: Timestamp,
    ) -> JournalEntry {
        let keys = publisher.idempotency_keys;
        let entry = Entry {
            channel: &channel.name,
            epoch: channel.epoch(),
            message_count: channel.message_count(),
            first_seq: published.first_seq.get(),
            first_hlc: published.first_id.hlc.get(),
            at_ms: at.unix_ms(),
            from: publisher.name,
            keys: keys.iter().map(KeyRange::new).collect(),
            messages: items.iter().map(Message::new).collect(),
        };

        let sizes = items.iter().map(|item| item.byte_len() + MESSAGE_OVERHEAD);
        let capacity = ENTRY_OVERHEAD + channel.name.len() + sizes.sum::<usize>();
        let mut bytes = Vec::with_capacity(capacity);
        postcard::to_extend(&entry, &mut bytes).expect("an entry serializes to a vector");
        JournalEntry {
            channel: channel.clone(),
            first_seq: published.first_seq,
            len: items.len(),
            has_keys: !keys.is_empty(),
            bytes,
        }
    }

    /// Returns the encoded size in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// Consecutive messages from one publisher to one channel.
#[derive(Serialize, Deserialize)]
pub(super) struct Entry<'a> {
    pub channel: &'a str,
    /// See [`Channel::epoch`].
    pub epoch: i64,
    /// See [`Channel::message_count`].
    pub message_count: u64,
    first_seq: u64,
    first_hlc: u64,
    at_ms: i64,
    from: &'a str,
    keys: Vec<KeyRange<'a>>,
    messages: Vec<Message<'a>>,
}

impl<'a> Entry<'a> {
    /// Decodes the entries of a row. Fails with [`crate::ErrorKind::Corrupt`].
    pub(super) fn decode_all(mut bytes: &'a [u8]) -> Result<Vec<Entry<'a>>, Error> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let (entry, rest) = postcard::take_from_bytes(bytes)
                .map_err(|error| Error::corrupt(format!("invalid journal entry: {error}")))?;
            entries.push(entry);
            bytes = rest;
        }
        Ok(entries)
    }

    /// Returns the messages. `origin` and `server` identify the server that wrote the entry.
    pub(super) fn records(&self, origin: &'a str, server: u16) -> impl Iterator<Item = Record<'a>> {
        (0..)
            .zip(&self.messages)
            .map(move |(index, message)| Record {
                hlc: Hlc::new(self.first_hlc + index),
                seq: Seq::new(self.first_seq + index),
                origin,
                server: Some(server),
                at: Timestamp::from_unix_ms(self.at_ms),
                from: self.from,
                payload: match message.body {
                    Body::Text(text) => Payload::Text(text),
                    Body::Json(raw) => Payload::Json(raw),
                    Body::Bytes(bytes) => Payload::Bytes(bytes),
                },
                headers: message.headers,
                reply: message.reply,
            })
    }

    /// Returns the idempotency keys. The arguments are those of [`Entry::records`].
    pub(super) fn keys(&self, origin: &str, server: u16) -> impl Iterator<Item = PublishedKeys> {
        let published = PublishOutcome {
            first_seq: Seq::new(self.first_seq),
            first_id: MessageId {
                hlc: Hlc::new(self.first_hlc),
                server,
            },
            receivers: 0,
        };
        self.keys.iter().map(move |range| PublishedKeys {
            channel: self.channel.into(),
            keys: IdempotencyKeys {
                index: 0,
                count: range.count,
                prefix: range.prefix.to_owned().into(),
                number: range.number,
            },
            receipt: PublishReceipt {
                origin: Some(origin.into()),
                published: published.advanced_by(range.index),
            },
        })
    }
}

/// The stored form of [`IdempotencyKeys`].
#[derive(Serialize, Deserialize)]
struct KeyRange<'a> {
    index: usize,
    count: usize,
    prefix: &'a str,
    number: u64,
}

impl<'a> KeyRange<'a> {
    fn new(keys: &'a IdempotencyKeys<'_>) -> KeyRange<'a> {
        KeyRange {
            index: keys.index,
            count: keys.count,
            prefix: &keys.prefix,
            number: keys.number,
        }
    }
}

/// The stored form of [`Item`].
#[derive(Serialize, Deserialize)]
struct Message<'a> {
    body: Body<'a>,
    headers: Option<&'a str>,
    reply: Option<&'a str>,
}

impl<'a> Message<'a> {
    fn new(item: &'a Item<'_>) -> Message<'a> {
        Message {
            body: match item.payload {
                Payload::Text(text) => Body::Text(text),
                Payload::Json(raw) => Body::Json(raw),
                Payload::Bytes(bytes) => Body::Bytes(bytes),
            },
            headers: item.headers,
            reply: item.reply.as_deref(),
        }
    }
}

/// The stored form of [`Payload`].
#[derive(Serialize, Deserialize)]
enum Body<'a> {
    Text(&'a str),
    Json(&'a str),
    Bytes(#[serde(serialize_with = "serialize_bytes")] &'a [u8]),
}

/// Serializes a slice with one copy, where serde would visit each byte.
fn serialize_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// An entry as version 0.6.0 writes it.
    const STORED: &[u8] = b"\x03ops\x0e\x09\x07\x64\xd0\x0f\x03ann\x01\x01\x02\x02k-\x05\x03\
        \x00\x02hi\x01\x02{}\x00\x01\x011\x00\x01\x04back\x02\x01\xff\x00\x00";

    #[test]
    fn stored_format_is_frozen() {
        let row = STORED.repeat(2);
        let entries = Entry::decode_all(&row).unwrap();
        assert_eq!(entries.len(), 2);
        let entry = &entries[1];
        let mut encoded = Vec::new();
        postcard::to_extend(entry, &mut encoded).unwrap();
        assert_eq!(encoded, STORED);
        assert_eq!((entry.channel, entry.epoch), ("ops", 7));
        assert_eq!(entry.message_count, 9);

        let records = Vec::from_iter(entry.records("alpha-1", 4));
        let first = Record {
            hlc: Hlc::new(100),
            seq: Seq::new(7),
            origin: "alpha-1",
            server: Some(4),
            at: Timestamp::from_unix_ms(1_000),
            from: "ann",
            payload: Payload::Text("hi"),
            headers: Some("{}"),
            reply: None,
        };
        assert_eq!(records[0], first);
        assert_eq!(records[1].payload, Payload::Json("1"));
        assert_eq!(records[1].reply, Some("back"));
        assert_eq!(records[2].payload, Payload::Bytes(b"\xff"));

        let keys = entry.keys("alpha-1", 4).next().unwrap();
        assert_eq!((keys.keys.number, keys.keys.count), (5, 2));
        assert_eq!(keys.receipt.published.first_id, records[1].id());
    }

    #[test]
    fn truncated_row_is_corrupt() {
        for length in 1..STORED.len() {
            assert!(Entry::decode_all(&STORED[..length]).is_err(), "{length}");
        }
    }
}
