//! Reads stored messages in pages, forwards or backwards. Callers authorize.

use super::{Engine, Envelope};
use hubbub_shared::cursor::Cursor;
use hubbub_shared::message::Message;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::history::{self, Query};
use hubbub_store::{Error, Range, Reader};

/// The bytes at which a page ends. A guess at a few milliseconds.
const PAGE_BYTES: usize = 2 << 20;

/// Where a read starts, and its direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    /// After a cursor, oldest first.
    After(Cursor),
    /// Before an id, newest first.
    Before(MessageId),
}

impl Seek {
    /// Backwards from the newest message.
    pub const NEWEST: Seek = Seek::Before(MessageId::durable(u64::MAX));

    /// Forwards from the first message after a [`MessageId::place`].
    pub fn after_place(place: u64) -> Seek {
        Seek::After(Cursor { id: MessageId { place, server: u16::MAX }, position: Some(place) })
    }
}

/// A message in the history.
#[derive(Debug)]
pub struct Entry {
    /// Its channel.
    pub channel: String,
    /// Its id, time and publisher.
    pub envelope: Envelope,
    /// The message.
    pub message: Message<'static>,
}

/// Entries, and where the next page starts if there is one. A page may be empty without being the last.
pub type Page = (Vec<Entry>, Option<Seek>);

impl Engine {
    /// Reads about `limit` messages of the channels that match `filter`, for the tenant with this id.
    ///
    /// Paging never skips a durable message. Other messages are found only once they are saved, which takes up to two seconds.
    ///
    /// # Errors
    /// `bad-argument` for a wildcard with [`Seek::Before`], and `storage` if the database cannot be read.
    pub async fn read(
        &self,
        filter: Pattern,
        seek: Seek,
        limit: usize,
        tenant: u64,
    ) -> Result<Page, Refusal> {
        if filter.is_wild() && matches!(seek, Seek::Before(_)) {
            return Err(Refusal::bad_argument("only a single channel can be read backwards"));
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
    most: usize,
    server: u16,
) -> Result<Page, Error> {
    // Several servers may have used the cursor's place.
    let after = cursor.id.place.saturating_sub(u64::from(cursor.id.server < u16::MAX));
    let (position, name) = (cursor.position.unwrap_or(after), [filter.as_str()]);
    let (names, accept) = ((!filter.is_wild()).then_some(&name[..]), &|name: &str| filter.matches(name));
    // Read first: a durable message that is committed later may still sort before the end of the page.
    let head = history::last_position(reader)?;
    let query = Query { after: Some(after), position, names, accept, most, bytes: PAGE_BYTES };
    let page = history::read(reader, &query)?;

    let new: Vec<_> = entries(&page, server).filter(|entry| cursor.precedes(entry.envelope.id)).collect();
    let position = new.iter().filter_map(|entry| entry.envelope.id.position()).fold(position, u64::max);
    let next = page.resume_after().map(|place| Cursor {
        id: cursor.id.max(MessageId { place, server: u16::MAX }),
        position: Some(position.max(place.min(head))),
    });
    Ok((new, next.map(Seek::After)))
}

fn read_before(
    reader: &mut dyn Reader,
    channel: &str,
    id: MessageId,
    most: usize,
    server: u16,
) -> Result<Page, Error> {
    let before = id.place.saturating_add(u64::from(id.server > 0));
    let mut page = history::newest(reader, channel, Range { after: 0, before }, most, PAGE_BYTES)?;
    let oldest = page.iter().next().map(|(_, record)| record.place).filter(|_| page.has_more());
    if let Some(place) = oldest {
        // The limit may have come between the messages of several servers at that place.
        page = history::newest(
            reader,
            channel,
            Range { after: place.saturating_sub(1), before },
            usize::MAX,
            usize::MAX,
        )?;
    }

    let older = entries(&page, server).rev().filter(|entry| entry.envelope.id < id);
    Ok((older.collect(), oldest.map(|place| Seek::Before(MessageId { place, server: 0 }))))
}

fn entries(page: &hubbub_store::Page, server: u16) -> impl DoubleEndedIterator<Item = Entry> + '_ {
    page.iter().map(move |(channel, record)| Entry {
        channel: channel.to_owned(),
        envelope: Envelope::new(&record, server),
        message: record.item().to_message(),
    })
}
