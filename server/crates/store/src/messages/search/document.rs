//! The searchable parts of a stored message.

use super::terms::Term;
use super::words::{self, FIELD_END, fold, json_text};
use crate::page::from_columns;
use crate::{Error, FromRow, Payload, Row, Sql, SqlExt};
use hubbub_shared::Timestamp;
use hubbub_shared::message::headers::Headers;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::mentions;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::protocol::limits::MAX_SEARCHED_BYTES;

/// Expands to the start of a `SELECT` for [`Document`]s. A payload is cut to
/// `$1` characters, and headers above 64 KiB are omitted.
macro_rules! select_documents {
    ($($extra_column:literal)?) => {
        concat!(
            "SELECT hlc, server, channel, at_ms, message.bytes AS size, sender, is_json,
                CASE WHEN octet_length(payload) > $1 THEN substr(payload, 1, $1) ELSE payload END
                    AS searched_payload,
                CASE WHEN octet_length(headers) <= 65536 THEN headers END AS searched_headers",
            $(", ", $extra_column,)?
            " FROM "
        )
    };
}
pub(super) use select_documents;

/// The value for `$1` in [`select_documents`] that selects whole payloads. Finding the mentions in
/// a JSON string requires all of it.
pub(super) const WHOLE_PAYLOAD: usize = i32::MAX as usize;

/// Identifies a message by its id and the id of its channel.
pub(super) type DocumentKey = (MessageId, i64);

/// Returns the messages with these HLC values, excluding staged ones.
pub(super) fn load(
    sql: &mut dyn Sql,
    hlcs: &[i64],
    max_chars: usize,
) -> Result<Vec<Document>, Error> {
    if hlcs.is_empty() {
        return Ok(Vec::new());
    }
    let select = concat!(
        select_documents!(),
        "message WHERE server = 0 AND hlc = ANY($2) UNION ALL ",
        select_documents!(),
        "message WHERE server <> 0 AND hlc = ANY($2)"
    );
    sql.query(select, &[&max_chars, &hlcs])
}

/// A stored message.
pub(super) struct Document {
    pub id: MessageId,
    pub channel: i64,
    pub at: Timestamp,
    /// The message's [`crate::Record::bytes`].
    pub bytes: usize,
    pub sender: String,
    is_json: bool,
    /// Empty for a binary payload.
    text: String,
    headers: Option<String>,
}

impl Document {
    pub(super) fn key(&self) -> DocumentKey {
        (self.id, self.channel)
    }

    fn payload(&self) -> Payload<'_> {
        from_columns(self.is_json, &self.text, None)
    }

    /// Returns the number of bytes that were loaded to search this message.
    pub(super) fn text_bytes(&self) -> usize {
        self.text.len() + self.headers.as_ref().map_or(0, String::len)
    }

    /// Appends the terms of the message's words, sender and channel.
    pub(super) fn push_terms(&self, terms: &mut Vec<Term>) {
        let previous_len = terms.len();
        for word in words::split(&self.folded_text()) {
            Term::push_word(word.text, terms);
        }
        // No query matches a message without words.
        if terms.len() > previous_len {
            terms.extend([Term::sender(&self.sender), Term::channel(self.channel)]);
        }
    }

    /// Returns the distinct, case-folded names that the message mentions.
    pub(super) fn mentions(&self) -> Vec<Box<str>> {
        let mut names = mentions::candidates(self.payload()).into_vec();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns the [folded](fold) text of the payload, the title, the tags and the attachment's name.
    pub(super) fn folded_text(&self) -> String {
        let mut folded = String::new();
        match self.payload() {
            // Protocols such as MQTT publish JSON as text.
            Payload::Text(text) if !is_json_object(text) => fold(head(text), &mut folded),
            Payload::Text(json) | Payload::Json(json) => fold(&json_text(head(json)), &mut folded),
            Payload::Bytes(_) => {}
        }

        let Some(headers) = self.headers.as_deref() else {
            return folded;
        };
        let headers = Headers::trusted(Some(headers));
        let notification = Notification::from_headers(&headers);
        let file_name = notification.attachment.as_ref().map(|file| &*file.name);
        let tags = headers.get("tags");
        for text in [notification.title.as_deref(), tags.as_deref(), file_name]
            .iter()
            .flatten()
        {
            folded.push_str(FIELD_END);
            fold(head(text), &mut folded);
        }
        folded
    }
}

fn is_json_object(text: &str) -> bool {
    text.strip_prefix('{')
        .is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Returns the part of a text that is searched.
fn head(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SEARCHED_BYTES)]
}

impl FromRow for Document {
    fn from_row(row: &mut Row) -> Result<Document, Error> {
        Ok(Document {
            id: MessageId::from_row(row)?,
            channel: row.take("channel")?,
            at: row.take("at_ms")?,
            bytes: row.take("size")?,
            sender: row.take("sender")?,
            is_json: row.take("is_json")?,
            text: row.take("searched_payload")?,
            headers: row.take("searched_headers")?,
        })
    }
}
