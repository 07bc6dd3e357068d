//! Reads pages of stored messages. Authorization is the caller's responsibility.
//!
//! The `server` argument is the number that identifies this server in message IDs.

use super::page::{HistoryPage, RetentionWindow};
use hubbub_broker::ReadStart;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::names::{Pattern, is_server_local};
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::HistoryReply;
use hubbub_store::messages::channels;
use hubbub_store::messages::convert::to_message;
use hubbub_store::messages::history::{self, HistoryQuery};
use hubbub_store::{Error, HlcRange, Page, Reader, Record, snapshot};

/// The maximum number of messages and bytes in a page of a [`ForwardRead`]. Reading a full page takes
/// roughly a millisecond.
const PAGE_MESSAGES: usize = 1_000;
const PAGE_BYTES: usize = 512 << 10;
/// The maximum size of the result of [`read_latest`], in bytes.
const LATEST_BYTES: usize = 4 << 20;
/// The approximate maximum size of the result of [`read_before`], in bytes.
const BACKWARD_PAGE_BYTES: usize = 2 << 20;

/// A read of the next messages in the channels that match some patterns.
#[derive(Clone)]
pub struct ForwardRead {
    pub patterns: Vec<Pattern>,
    /// The HLC value after which non-durable messages are read.
    pub hlc: Hlc,
    /// The position after which durable messages are read.
    pub position: Position,
    /// The HLC value at which the read ends, if later messages are of no interest.
    pub end: Option<Hlc>,
    /// Whether to look for messages that retention has already deleted.
    pub finds_gaps: bool,
}

impl ForwardRead {
    /// Starts all messages of `pattern` after the same HLC value, and ignores gaps.
    pub fn new(pattern: Pattern, hlc: Hlc) -> ForwardRead {
        ForwardRead {
            patterns: vec![pattern],
            hlc,
            position: Position::from_hlc(hlc),
            end: None,
            finds_gaps: false,
        }
    }

    /// Returns the stored records. Gaps are added to [`Page::expired`]. An empty page is not
    /// necessarily the last.
    pub fn records(&self, reader: &mut dyn Reader) -> Result<Page, Error> {
        let patterns = &self.patterns;
        let names: Vec<_> = patterns.iter().map(Pattern::as_str).collect();
        let prefixes: Vec<_> = patterns.iter().map(Pattern::literal_prefix).collect();
        let query = HistoryQuery {
            after: Some(self.hlc),
            position: self.position,
            names: (!patterns.iter().any(Pattern::has_wildcards)).then_some(&names[..]),
            prefixes: &prefixes,
            accept: &|channel| patterns.iter().any(|pattern| pattern.matches(channel)),
            max_messages: PAGE_MESSAGES,
            max_bytes: PAGE_BYTES,
        };
        let mut page = history::read_until(reader, &query, self.end)?;
        if self.finds_gaps {
            page.expired.extend(history::evictions(reader, &query)?);
            // This comes last, to account for channels that were deleted during the other queries.
            let possible = history::possible_evictions(reader, names.into_iter(), self.hlc)?;
            page.expired.extend(possible);
        }
        Ok(page)
    }

    /// Like [`ForwardRead::records`], but returns the messages as clients see them.
    pub fn messages(&self, reader: &mut dyn Reader, server: u16) -> Result<HistoryPage, Error> {
        let head = history::last_position(reader)?;
        let page = self.records(reader)?;
        Ok(HistoryPage {
            messages: to_messages(page.iter(), server),
            until: page.resume_after().map(MessageId::last_with),
            head: Some(head),
            evicted: page.expired,
            ..HistoryPage::default()
        })
    }
}

/// Returns the last `limit` messages of a channel after `since`. With a `window`, the result is within
/// the channel's retention, and has gaps only after typed messages. It may repeat those, out of order.
pub fn read_latest(
    reader: &mut dyn Reader,
    channel: &str,
    since: ReadStart,
    requested: usize,
    mut window: Option<RetentionWindow>,
    server: u16,
) -> Result<HistoryPage, Error> {
    // Another server may have just made the channel durable.
    if window.is_some() && channels::get(reader, channel)?.metadata.retention.is_some() {
        window = None;
    }
    let mut limit = requested;
    if let Some(window) = &window {
        limit = limit.min(window.limits.messages);
    }
    let after = match since {
        ReadStart::Start | ReadStart::AfterSeq(_) => Hlc::ZERO,
        ReadStart::Time(at) => MessageId::last_before(at).hlc,
        ReadStart::AfterId(id) => id.hlc,
    };
    let range = HlcRange {
        after,
        ..HlcRange::ALL
    };
    let page = snapshot(reader, |reader| {
        history::newest(reader, channel, range, limit, LATEST_BYTES)
    })?;
    let mut truncated = page.has_more() && page.len() < limit;
    let selected = page
        .iter()
        .filter(|(_, record)| since.includes(record.seq, record.hlc, record.at));
    let mut messages = to_messages(selected, server);

    if let Some(window) = window {
        let sizes = page
            .iter()
            .map(|(_, record)| (record.id(), record.bytes() as usize));
        let retained = window.retained(sizes);
        messages.retain(|message| message.id.is_some_and(|id| retained.contains(&id)));

        // Drop everything up to the last lost message. Look it up after the page, so that it
        // reflects every write that the page includes.
        let lost = history::evicted_hlc(reader, channel)?.max(window.evicted_hlc);
        let count = messages.partition_point(|message| message.id.is_some_and(|id| id.hlc <= lost));
        truncated |= count > 0 && retained.iter().filter(|id| id.hlc > lost).count() < limit;
        messages.drain(..count);

        // Neither the window nor a loss of other messages applies to what people have typed.
        let has_dropped = page.has_more() || messages.len() < page.len();
        if has_dropped && messages.len() < requested {
            let typed =
                history::newest_typed(reader, channel, after, requested.min(MAX_LIST_ROWS))?;
            let selected = (typed.iter())
                .filter(|(_, record)| since.includes(record.seq, record.hlc, record.at));
            messages.extend(to_messages(selected, server));
        }
    }
    Ok(HistoryPage {
        messages,
        truncated,
        ..HistoryPage::default()
    })
}

/// Returns about `limit` messages of a channel that directly precede `id`, oldest first.
pub fn read_before(
    reader: &mut dyn Reader,
    channel: &str,
    id: MessageId,
    limit: usize,
    server: u16,
) -> Result<HistoryReply, Error> {
    let before = id.hlc.saturating_add(u64::from(id.server > 0));
    let range = HlcRange {
        after: Hlc::ZERO,
        before,
    };
    // Without a snapshot, a message that is committed meanwhile would look like an expired one.
    snapshot(reader, |reader| {
        let mut page = history::newest(reader, channel, range, limit, BACKWARD_PAGE_BYTES)?;
        let oldest = |page: &Page| Some(page.iter().next()?.1.id());
        let mut older = None;
        if page.has_more()
            && let Some(MessageId { hlc, .. }) = oldest(&page)
        {
            // The limit may have split the messages that share an HLC value. Include all of them.
            let after = hlc.saturating_sub(1);
            let range = HlcRange { after, before };
            page = history::newest(reader, channel, range, usize::MAX, usize::MAX)?;
            // If the page holds nothing before `id`, the next one must skip this HLC value.
            let earlier = oldest(&page).filter(|oldest| *oldest < id);
            older = earlier.or(Some(MessageId { hlc, server: 0 }));
        }
        let mut messages = to_messages(page.iter(), server);
        messages.retain(|message| message.id < Some(id));
        let end = oldest(&page).unwrap_or(id).hlc;
        Ok(HistoryReply {
            messages,
            older,
            expired: older.is_none() && history::had_messages_before(reader, channel, end)?,
            ..HistoryReply::default()
        })
    })
}

/// Converts records to the messages that this server's clients see.
fn to_messages<'a>(
    records: impl Iterator<Item = (&'a str, Record<'a>)>,
    server: u16,
) -> Vec<Message> {
    // Each server stores its own copy of the events about its peers.
    records
        .filter(|(channel, record)| record.server == Some(server) || !is_server_local(channel))
        .filter_map(|(channel, record)| to_message(channel, &record))
        .collect()
}
