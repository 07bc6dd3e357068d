//! Reads the cached messages of many channels in the order of their ids, a page at a time.
//!
//! A scan first has to find the channels. Either of two indexes finds them all: the one by name,
//! under the patterns' prefixes, and the [`ActivityIndex`]. The scan advances through both in turn
//! and stops when one is exhausted. The pages are then a k-way merge of the channels that it found.

use super::page::{HistoryPage, message_bytes, to_messages};
use hubbub_broker::quota::memory;
use hubbub_broker::{
    ActivityIndex, Broker, Channel, ENTRY_COST, ReadStart, RecordBuffer, TurnContext,
};
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::names::Pattern;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum number of messages per channel in a page, roughly a millisecond of work.
pub(crate) const PAGE_MESSAGES: usize = 1_000;
/// The approximate maximum size of a page, in bytes. The requester holds one page per server.
const PAGE_BYTES: usize = 2 << 20;
/// A page ends at the first message of this many new channels.
pub(crate) const PAGE_CHANNELS: usize = 4_096;
/// The number of channels that are fetched from an index at a time.
const SCAN_CHUNK: usize = 64;
/// The activity index is used only if the prefixes cover more channels than this.
const MAX_FOUND_BY_NAME: usize = 1_024;
/// The approximate memory per remembered channel, in bytes.
const BACKLOG_ENTRY_BYTES: usize = 48;

/// Channel names, each with a lower bound on the hybrid logical clock (HLC) value of its next
/// message.
type ScanBacklog = BTreeSet<(Hlc, Arc<str>)>;

/// A scan of the messages that this server has accepted on the channels that match some patterns.
pub(crate) struct CacheScan {
    patterns: Vec<Pattern>,
    /// The search for channels, or `None` once it is complete.
    search: Option<ChannelSearch>,
    /// The channels that the current page has not read yet.
    backlog: ScanBacklog,
    max_backlog: usize,
    /// The channels that it has read. They return to `backlog` when the page is complete.
    visited: Vec<(Hlc, Arc<str>)>,
    /// The HLC value up to which these channels account for all messages.
    complete_until: Hlc,
    /// Whether they account for all messages that were published before the page was requested.
    is_current: bool,
    /// The page in progress, and whether its end has been chosen.
    page: HistoryPage,
    is_page_planned: bool,
    page_bytes: usize,
}

impl CacheScan {
    /// Starts a scan of the messages after `hlc`. It remembers up to `max_channels` channels, as
    /// memory allows, and ends before the first message of any other.
    pub(crate) fn new(
        patterns: Vec<Pattern>,
        hlc: Hlc,
        max_channels: usize,
        broker: &Broker,
        turn: &TurnContext,
    ) -> CacheScan {
        let affordable = memory::fair_share() / 4 / BACKLOG_ENTRY_BYTES;
        CacheScan {
            patterns,
            search: Some(ChannelSearch {
                activity_key: ActivityIndex::first_key(hlc),
                ..ChannelSearch::default()
            }),
            backlog: ScanBacklog::new(),
            max_backlog: max_channels.min(affordable.max(PAGE_MESSAGES)),
            visited: Vec::new(),
            complete_until: broker.channels.history.next_id(turn.now.wall, 1).hlc,
            is_current: true,
            page: HistoryPage::default(),
            is_page_planned: false,
            page_bytes: 0,
        }
    }

    /// Makes the scan ignore the messages after `end`.
    pub(crate) fn end_at(&mut self, end: Hlc) {
        self.complete_until = self.complete_until.min(end);
    }

    /// Returns the HLC value at which the scan ends. Later messages need a new scan.
    pub(crate) fn end(&self) -> Hlc {
        self.complete_until
    }

    /// Returns the page after `hlc`, which must not precede the start of an earlier page. Only the
    /// first page can be the last one, without an `until`.
    ///
    /// Returns `None` if the turn must yield. In that case, call this again with the same `hlc`.
    pub(crate) fn next_page(
        &mut self,
        hlc: Hlc,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> Option<HistoryPage> {
        while let Some(search) = &mut self.search {
            if turn.should_yield() {
                return None;
            }
            turn.consume_budget(ENTRY_COST);
            if let Some(channel) = search.found.pop() {
                self.add_channel(&channel, hlc, broker, turn);
            } else if !search.advance(&self.patterns, broker, turn) {
                self.search = None;
            }
        }

        if !std::mem::replace(&mut self.is_page_planned, true) {
            let mut unread = self.backlog.range((hlc.saturating_add(1), Arc::from(""))..);
            let end = unread.nth(PAGE_CHANNELS).map(|(next, _)| *next);
            let end = end.or((!self.is_current).then_some(self.complete_until));
            self.page.until = end.map(MessageId::last_with);
        }

        while let Some((next, _)) = self.backlog.first()
            && *next <= self.until()
        {
            if turn.should_yield() {
                return None;
            }
            turn.consume_budget(ENTRY_COST);
            let next = self.backlog.pop_first();
            if let Some(channel) = next.and_then(|(_, name)| broker.channels.find(&name)) {
                self.read_channel(&channel, hlc, broker, turn);
            }
        }

        self.backlog.extend(self.visited.drain(..));
        Some(self.take_page(hlc, broker))
    }

    /// Adds a channel to the backlog if it has messages after `hlc`. If there are then too many,
    /// forgets the one whose messages come last.
    fn add_channel(
        &mut self,
        channel: &Channel,
        hlc: Hlc,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        self.page.is_known = true;
        let cached = self.read_cache(channel, hlc, broker, turn);
        let first = cached.iter().next().map(|(_, record)| record.hlc);
        if let Some(first) = first.filter(|first| *first <= self.complete_until) {
            self.backlog.insert((first, channel.name.clone()));
        }
        if self.backlog.len() > self.max_backlog
            && let Some((forgotten, _)) = self.backlog.pop_last()
        {
            (self.complete_until, self.is_current) = (forgotten - 1, false);
        }
    }

    /// Copies a channel's messages after `hlc`, and notes in the page if some have been lost.
    fn read_cache(
        &mut self,
        channel: &Channel,
        hlc: Hlc,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> RecordBuffer {
        let history = &broker.channels.history;
        let since = ReadStart::AfterId(MessageId { hlc, server: 0 });
        let cached = channel.read_history(since, usize::MAX, history);
        turn.consume_budget(ENTRY_COST / 4 * cached.len());
        if let Some(lost) = cached.evicted_hlc {
            let gap = (channel.name.to_string(), history.id(lost));
            self.page.evicted.push(gap);
        }
        cached
    }

    /// Adds a channel's messages after `hlc` to the page.
    fn read_channel(
        &mut self,
        channel: &Channel,
        hlc: Hlc,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        // A later message could overtake one of a channel that the search has already passed.
        let until = self.until().min(self.complete_until);
        let history = &broker.channels.history;
        let cached = self.read_cache(channel, hlc, broker, turn);
        if let Some((_, first)) = cached.iter().next() {
            self.visited.push((first.hlc, channel.name.clone()));
        }

        let records = cached.iter().take_while(|(_, record)| record.hlc <= until);
        let (mut messages, expired) =
            to_messages(broker, channel, records, PAGE_MESSAGES + 1, turn);
        let page = &mut self.page;
        if let Some(hlc) = expired {
            page.evicted
                .push((channel.name.to_string(), history.id(hlc)));
        }
        if messages.len() > PAGE_MESSAGES {
            messages.truncate(PAGE_MESSAGES);
            page.until = messages[PAGE_MESSAGES - 1].id;
        }

        self.page_bytes += messages.iter().map(message_bytes).sum::<usize>();
        page.messages.extend(messages);
        if self.page_bytes > 2 * PAGE_BYTES {
            *page = HistoryPage::merge([std::mem::take(page)]);
            page.truncate(usize::MAX, PAGE_BYTES);
            self.page_bytes = page.messages.iter().map(message_bytes).sum();
        }
    }

    fn take_page(&mut self, hlc: Hlc, broker: &Broker) -> HistoryPage {
        let history = &broker.channels.history;
        (self.is_current, self.is_page_planned, self.page_bytes) = (false, false, 0);
        if let Some(until) = &mut self.page.until {
            *until = MessageId::last_with(self.complete_until).min(*until);
        }
        let mut page = HistoryPage::merge([std::mem::take(&mut self.page)]);
        page.is_known |= self.patterns.iter().any(Pattern::has_wildcards);

        // Check for evictions after the scan, so that channels evicted while it ran are included.
        for pattern in &self.patterns {
            let lost = history.newest_unsaved_loss(pattern, pattern.literal_prefix());
            if let Some(lost) = lost.filter(|lost| *lost > hlc) {
                page.evicted.push((pattern.to_string(), history.id(lost)));
            }
        }
        page
    }

    /// Returns the HLC value at which the page ends so far.
    fn until(&self) -> Hlc {
        self.page.until.map_or(Hlc::MAX, |until| until.hlc)
    }
}

/// The progress through the two indexes. A channel may be found in both.
#[derive(Default)]
struct ChannelSearch {
    /// The matching channels that have not been read yet.
    found: Vec<Arc<Channel>>,
    /// The index of the pattern that is being looked up by name.
    pattern: usize,
    /// The last name under that pattern's prefix so far.
    last_name: Option<Arc<str>>,
    /// The number of channels under all prefixes so far.
    listed_by_name: usize,
    /// The next key in the activity index.
    activity_key: Hlc,
}

impl ChannelSearch {
    /// Examines a few more channels. Returns `false` if all have been found already.
    fn advance(&mut self, patterns: &[Pattern], broker: &Broker, turn: &mut TurnContext) -> bool {
        let Some(pattern) = patterns.get(self.pattern) else {
            return false;
        };

        if self.listed_by_name > MAX_FOUND_BY_NAME {
            let activity = &broker.channels.history.activity;
            let active = activity.list_from(self.activity_key, SCAN_CHUNK.div_ceil(patterns.len()));
            let Some((last_key, _)) = active.last() else {
                return false;
            };
            self.activity_key = *last_key + 1;
            turn.consume_budget(active.len().saturating_mul(ENTRY_COST * patterns.len()));
            for (_, channel) in active {
                if patterns.iter().any(|it| it.matches(&channel.name)) {
                    self.found.push(channel);
                }
            }
        }

        if !pattern.has_wildcards() {
            self.found.extend(broker.channels.find(pattern.as_str()));
            self.pattern += 1;
            return true;
        }

        let prefix = pattern.literal_prefix();
        let start = Bound::Excluded(self.last_name.as_deref().unwrap_or(prefix));
        let mut listed = broker.channels.list_from(start, SCAN_CHUNK);
        turn.consume_budget(ENTRY_COST * listed.len());
        listed.retain(|channel| channel.name.starts_with(prefix));
        self.listed_by_name += listed.len();
        self.last_name = listed.last().map(|channel| channel.name.clone());
        self.pattern += usize::from(listed.is_empty());
        listed.retain(|channel| pattern.matches(&channel.name));
        self.found.extend(listed);
        true
    }
}
