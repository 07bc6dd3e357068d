//! Pages of stored messages, and the mapping between messages and columns.

use crate::{Error, FromRow, Payload, Record, Row};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};

/// Selects a channel's name, a [`StoredMessage`] and the channel's id. `$rest` follows the `FROM`.
/// `$2` and `$3` are the fields of [`crate::Expiry`].
macro_rules! select_messages {
    ($rest:literal) => {
        concat!(
            "SELECT (SELECT name FROM channel WHERE id = message.channel), ",
            is_live!(),
            " AS is_live, hlc, server, seq,
                (SELECT name FROM origin WHERE id = message.origin) AS origin_name,
                at_ms, sender, is_json, payload, payload_bytes, headers, reply, channel
            FROM ",
            $rest
        )
    };
}

/// Expands to an SQL condition that is true for unexpired rows of `message`. `$2` and `$3` are the
/// fields of [`crate::Expiry`].
macro_rules! is_live {
    () => {
        concat!(
            "coalesce(at_ms >= $2 - (SELECT CASE WHEN ",
            $crate::is_typed!(),
            " AND ",
            $crate::is_automatic!(),
            " THEN NULL WHEN is_durable THEN max_age_ms ELSE $3 END
            FROM channel WHERE id = message.channel), true)"
        )
    };
}
pub(crate) use is_live;
pub(crate) use select_messages;

/// A page of stored messages, ordered by id.
#[derive(Debug, Default, Clone)]
pub struct Page {
    rows: Vec<(String, StoredMessage)>,
    /// The HLC value at which the page ends, if the query's message or byte limit truncated it.
    pub(crate) end: Option<Hlc>,
    /// The channel and id of each message that was omitted because it has expired.
    pub expired: Vec<(String, MessageId)>,
}

impl Page {
    /// Iterates over the messages and their channel names.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, Record<'_>)> + ExactSizeIterator {
        self.rows
            .iter()
            .map(|(channel, message)| (channel.as_str(), message.record()))
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns `true` if more messages may match the query than fit in this page.
    pub fn has_more(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the HLC value after which the next page starts, or `None` for the last page. Only
    /// meaningful for forward reads.
    pub fn resume_after(&self) -> Option<Hlc> {
        self.end
    }

    /// Adds a message, or notes it in [`Page::expired`].
    pub(crate) fn push(&mut self, channel: String, message: StoredMessage) {
        if message.is_live {
            self.rows.push((channel, message));
        } else {
            self.expired.push((channel, message.id));
        }
    }

    /// Sorts the messages by id and keeps the last `limit` of them.
    pub(crate) fn sort_and_keep_last(&mut self, limit: usize) {
        self.rows.sort_by_key(|(_, message)| message.id);
        self.rows.drain(..self.rows.len().saturating_sub(limit));
    }
}

/// Returns how many items with these `sizes` fit in a page. The first may exceed `max_bytes`.
pub fn count_fitting(
    sizes: impl Iterator<Item = usize>,
    max_count: usize,
    max_bytes: usize,
) -> usize {
    let mut total = 0;
    let fitting = sizes
        .take(max_count)
        .enumerate()
        .take_while(|(index, size)| {
            total += size;
            total <= max_bytes || *index == 0
        });
    fitting.count()
}

/// A row of [`select_messages`].
#[derive(Debug, Clone)]
pub(crate) struct StoredMessage {
    pub id: MessageId,
    is_live: bool,
    seq: Seq,
    origin: String,
    at: Timestamp,
    sender: String,
    is_json: bool,
    payload: String,
    payload_bytes: Option<Vec<u8>>,
    headers: Option<String>,
    reply: Option<String>,
}

impl StoredMessage {
    fn record(&self) -> Record<'_> {
        Record {
            hlc: self.id.hlc,
            server: Some(self.id.server),
            seq: self.seq,
            origin: &self.origin,
            at: self.at,
            from: &self.sender,
            payload: from_columns(self.is_json, &self.payload, self.payload_bytes.as_deref()),
            headers: self.headers.as_deref(),
            reply: self.reply.as_deref(),
        }
    }
}

/// Restores a payload from the columns `is_json`, `payload` and `payload_bytes`.
pub(crate) fn from_columns<'a>(
    is_json: bool,
    text: &'a str,
    bytes: Option<&'a [u8]>,
) -> Payload<'a> {
    match bytes {
        Some(bytes) => Payload::Bytes(bytes),
        None if is_json => Payload::Json(text),
        None => Payload::Text(text),
    }
}

/// Splits a payload into the columns `is_json`, `payload` and `payload_bytes`.
pub(crate) fn to_columns(payload: Payload<'_>) -> (bool, &str, Option<&[u8]>) {
    match payload {
        Payload::Text(text) => (false, text, None),
        Payload::Json(raw) => (true, raw, None),
        Payload::Bytes(bytes) => (false, "", Some(bytes)),
    }
}

impl FromRow for StoredMessage {
    fn from_row(row: &mut Row) -> Result<StoredMessage, Error> {
        Ok(StoredMessage {
            is_live: row.take("is_live")?,
            id: MessageId::from_row(row)?,
            seq: row.take("seq")?,
            origin: row.take("origin_name")?,
            at: row.take("at_ms")?,
            sender: row.take("sender")?,
            is_json: row.take("is_json")?,
            payload: row.take("payload")?,
            payload_bytes: row.take("payload_bytes")?,
            headers: row.take("headers")?,
            reply: row.take("reply")?,
        })
    }
}
