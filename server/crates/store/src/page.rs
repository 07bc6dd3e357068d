//! Pages of stored messages, and the mapping between messages and columns.

use crate::{Error, Payload, Record, Row};
use hubbub_shared::message::id::{Hlc, MessageId};

/// Expands to the start of a `SELECT` whose rows [`Page::push`] accepts. `$2` and `$3` are the
/// fields of [`crate::Expiry`].
macro_rules! select_messages {
    ($($extra_column:literal)?) => {
        concat!(
            "SELECT (SELECT name FROM channel WHERE id = message.channel), ",
            is_live!(),
            ", hlc, server, seq, (SELECT name FROM origin WHERE id = message.origin),
                at_ms, sender, is_json, payload, payload_bytes, headers, reply",
            $(", ", $extra_column,)?
            " FROM "
        )
    };
}

/// Expands to an SQL condition that is true for unexpired rows of `message`. `$2` and `$3` are the
/// fields of [`crate::Expiry`].
macro_rules! is_live {
    () => {
        "coalesce(at_ms >= $2 - (SELECT CASE WHEN is_durable THEN max_age_ms ELSE $3 END
            FROM channel \
         WHERE id = message.channel), true)"
    };
}
pub(crate) use is_live;
pub(crate) use select_messages;

/// A page of stored messages, ordered by id.
#[derive(Debug, Default, Clone)]
pub struct Page {
    rows: Vec<(MessageId, Row)>,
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
            .map(|(_, row)| decode(row).expect("rows are validated on insertion"))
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

    /// Adds a row selected by [`select_messages`]. Fails with [`crate::ErrorKind::Corrupt`] if it
    /// is not a valid message.
    pub(crate) fn push(&mut self, row: Row) -> Result<(), Error> {
        let (channel, record) = decode(&row)?;
        let id = MessageId {
            hlc: record.hlc,
            server: row.get(3)?,
        };
        let is_live: bool = row.get(1)?;
        if is_live {
            self.rows.push((id, row));
        } else {
            self.expired.push((channel.to_owned(), id));
        }
        Ok(())
    }

    /// Sorts the messages by id and keeps the last `limit` of them.
    pub(crate) fn sort_and_keep_last(&mut self, limit: usize) {
        self.rows.sort_by_key(|(id, _)| *id);
        self.rows.drain(..self.rows.len().saturating_sub(limit));
    }
}

fn decode(row: &Row) -> Result<(&str, Record<'_>), Error> {
    let record = Record {
        hlc: row.get(2)?,
        server: row.get(3)?,
        seq: row.get(4)?,
        origin: row.get(5)?,
        at_ms: row.get(6)?,
        from: row.get(7)?,
        payload: from_columns(row.get(8)?, row.get(9)?, row.get(10)?),
        headers: row.get(11)?,
        reply: row.get(12)?,
    };
    Ok((row.get(0)?, record))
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
