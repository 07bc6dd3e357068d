//! Paginated reads of stored messages, forward or backward.
//!
//! Authorization is the caller's responsibility.

use super::{Engine, Envelope};
use hubbub_shared::message::Message;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::repository::history::{self, Query};
use hubbub_store::{Error, HlcRange, Reader};

/// Page size limit in bytes. Reading a page takes a few milliseconds.
const PAGE_BYTES: usize = 2 << 20;

/// The starting point and direction of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    /// After a cursor, oldest first.
    After(Cursor),
    /// Before a message ID, newest first.
    Before(MessageId),
}

impl Seek {
    /// Reads backward from the newest message.
    pub const NEWEST: Seek = Seek::Before(MessageId::durable(u64::MAX));

    /// Reads forward from the first message whose hybrid logical clock value ([`MessageId::hlc`])
    /// is greater than `hlc`.
    pub fn after_hlc(hlc: u64) -> Seek {
        Seek::After(Cursor {
            id: MessageId {
                hlc,
                server: u16::MAX,
            },
            position: Some(hlc),
        })
    }
}

/// A message read from the history.
#[derive(Debug)]
pub struct HistoryEntry {
    pub channel: String,
    pub envelope: Envelope,
    pub message: Message<'static>,
}

/// A page of entries and the start of the next page, if any. An empty page is not necessarily the
/// last.
pub type Page = (Vec<HistoryEntry>, Option<Seek>);

impl Engine {
    /// Reads about `limit` messages from the channels that match `filter`. The query is charged to
    /// `tenant`.
    ///
    /// Pagination never skips a durable message. Non-durable messages appear only after they are
    /// flushed, which takes up to two seconds.
    ///
    /// # Errors
    ///
    /// Fails with `bad-argument` for a wildcard with [`Seek::Before`], and with `storage` if the
    /// database cannot be read.
    pub async fn read(
        &self,
        filter: Pattern,
        seek: Seek,
        limit: usize,
        tenant: u64,
    ) -> Result<Page, ProtocolError> {
        if filter.has_wildcards() && matches!(seek, Seek::Before(_)) {
            return Err(ProtocolError::bad_argument(
                "only a single channel can be read backwards",
            ));
        }

        let server = self.store.server;
        let read = self.store.query(tenant, move |reader| match seek {
            Seek::After(cursor) => read_after(reader, &filter, cursor, limit, server),
            Seek::Before(id) => read_before(reader, filter.as_str(), id, limit, server),
        });
        read.await
    }
}

fn read_after(
    reader: &mut dyn Reader,
    filter: &Pattern,
    cursor: Cursor,
    limit: usize,
    server: u16,
) -> Result<Page, Error> {
    // Start at the cursor's own clock value, not after it, because messages from other servers may
    // have the same value.
    let after = cursor
        .id
        .hlc
        .saturating_sub(u64::from(cursor.id.server < u16::MAX));
    let position = cursor.position.unwrap_or(after);
    let name = [filter.as_str()];
    let names = (!filter.has_wildcards()).then_some(&name[..]);
    let accept = &|name: &str| filter.matches(name);

    // A position is a durable message's place in the global order. Read the last one before reading
    // the page. A message that is committed in between may still sort before the end of the page,
    // so the next cursor must not advance past `last_position`.
    let last_position = history::last_position(reader)?;
    let query = Query {
        after: Some(after),
        position,
        names,
        prefixes: &[filter.literal_prefix()],
        accept,
        max_messages: limit,
        max_bytes: PAGE_BYTES,
    };
    let page = history::read(reader, &query)?;

    let unseen: Vec<_> = entries(&page, server)
        .filter(|entry| cursor.precedes(entry.envelope.id))
        .collect();
    let position = unseen
        .iter()
        .filter_map(|entry| entry.envelope.id.position())
        .fold(position, u64::max);
    let next = page.resume_after().map(|hlc| Cursor {
        id: cursor.id.max(MessageId {
            hlc,
            server: u16::MAX,
        }),
        position: Some(position.max(hlc.min(last_position))),
    });
    Ok((unseen, next.map(Seek::After)))
}

fn read_before(
    reader: &mut dyn Reader,
    channel: &str,
    id: MessageId,
    limit: usize,
    server: u16,
) -> Result<Page, Error> {
    let before = id.hlc.saturating_add(u64::from(id.server > 0));
    let mut page = history::newest(
        reader,
        channel,
        HlcRange { after: 0, before },
        limit,
        PAGE_BYTES,
    )?;
    let oldest = page
        .iter()
        .next()
        .map(|(_, record)| record.hlc)
        .filter(|_| page.has_more());
    if let Some(hlc) = oldest {
        // The limit may have split a group of messages that share a clock value but come from
        // different servers. Read the same range again without a limit, so that the page includes
        // the whole group.
        page = history::newest(
            reader,
            channel,
            HlcRange {
                after: hlc.saturating_sub(1),
                before,
            },
            usize::MAX,
            usize::MAX,
        )?;
    }

    let older = entries(&page, server)
        .rev()
        .filter(|entry| entry.envelope.id < id);
    Ok((
        older.collect(),
        oldest.map(|hlc| Seek::Before(MessageId { hlc, server: 0 })),
    ))
}

fn entries(
    page: &hubbub_store::Page,
    server: u16,
) -> impl DoubleEndedIterator<Item = HistoryEntry> + '_ {
    page.iter().map(move |(channel, record)| HistoryEntry {
        channel: channel.to_owned(),
        envelope: Envelope::new(&record, server),
        message: record.item().to_message(),
    })
}
