//! Pages of history, and reads of the messages in this server's cache.

use hubbub_broker::{
    Broker, CachedRecord, Channel, ENTRY_COST, HistoryLimits, ReadStart, TurnContext,
};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::protocol::event::Message;
use hubbub_store::count_fitting;
use hubbub_store::messages::convert::to_message;
use hubbub_store::to_stored_record;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A page of messages, ordered by ID.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct HistoryPage {
    pub messages: Vec<Message>,
    /// The last ID covered by this page, or `None` if no messages follow.
    pub until: Option<MessageId>,
    /// Whether at least one of the requested channels exists on some server or in the database,
    /// even if it has no messages.
    pub is_known: bool,
    /// Whether a read of the latest messages has left out older ones that were requested.
    pub truncated: bool,
    /// The position of the newest durable message, or `None` if the database was not read.
    pub head: Option<Position>,
    /// The channels that have a gap, because retention removed messages that come after the start
    /// of the page. Each is paired with the ID of its last removed message.
    pub evicted: Vec<(String, MessageId)>,
    /// The start of a network partition that was in progress at the start of the page.
    pub partition_start: Option<Hlc>,
}

impl HistoryPage {
    /// Truncates the page to the given limits, retaining at least one message, and updates `until`.
    ///
    /// Messages whose IDs have the same HLC timestamp stay on one page, because the next page
    /// starts after that timestamp.
    pub fn truncate(&mut self, limit: usize, max_bytes: usize) {
        let sizes = self.messages.iter().map(message_bytes);
        let mut count = count_fitting(sizes, limit, max_bytes).max(1);
        let hlc = |index: usize| self.messages.get(index)?.id.map(|id| id.hlc);
        while hlc(count).is_some() && hlc(count) == hlc(count - 1) {
            count += 1;
        }
        if count < self.messages.len() {
            self.messages.truncate(count);
            self.until = self.messages.last().and_then(|last| last.id);
        }
    }

    /// Merges pages from several sources, limited to the range that all of them cover.
    pub fn merge(pages: impl IntoIterator<Item = HistoryPage>) -> HistoryPage {
        let mut merged = HistoryPage::default();
        for page in pages {
            merged.is_known |= page.is_known;
            merged.truncated |= page.truncated;
            merged.head = merged.head.max(page.head);
            merged.until = [merged.until, page.until].into_iter().flatten().min();
            let starts = [merged.partition_start, page.partition_start];
            merged.partition_start = starts.into_iter().flatten().min();
            merged.messages.extend(page.messages);
            merged.evicted.extend(page.evicted);
        }
        merged
            .messages
            .retain(|message| merged.until.is_none_or(|until| message.id <= Some(until)));
        merged.messages.sort_by_key(|message| message.id);
        merged.messages.dedup_by_key(|message| message.id);
        merged
    }
}

/// Returns the approximate size of a message in a reply, in bytes.
pub(crate) fn message_bytes(message: &Message) -> usize {
    250 + message.channel.len() + message.data.get().len() + message.headers.byte_len()
}

/// The retention limits of a non-durable channel, which apply to its messages in memory and in the
/// database combined.
///
/// Old messages are deleted from the database lazily. A read uses this window to skip those that
/// are already outside the limits.
#[derive(Debug, Clone)]
pub struct RetentionWindow {
    /// The maximum number of messages, and their maximum total size.
    pub limits: HistoryLimits,
    /// The IDs and sizes in bytes of the messages in memory.
    in_memory: Vec<(MessageId, usize)>,
    /// The HLC timestamp of the newest message that this server evicted from memory, or 0 if there
    /// is none. Messages up to that timestamp may never have been written to the database.
    pub evicted_hlc: Hlc,
}

impl RetentionWindow {
    /// Returns the IDs of the newest messages that fit the limits, given the IDs and sizes of the
    /// stored messages.
    ///
    /// A message that exceeds the size limit on its own is skipped without evicting others.
    pub fn retained(
        &self,
        stored: impl Iterator<Item = (MessageId, usize)>,
    ) -> BTreeSet<MessageId> {
        let sizes: BTreeMap<MessageId, usize> =
            stored.chain(self.in_memory.iter().copied()).collect();
        let mut total = 0;
        sizes
            .into_iter()
            .rev()
            .filter(|(_, bytes)| *bytes <= self.limits.bytes)
            .take(self.limits.messages)
            .take_while(|(_, bytes)| {
                total += bytes;
                total <= self.limits.bytes
            })
            .map(|(id, _)| id)
            .collect()
    }
}

/// Returns the latest messages that were published to a channel through this server and are still
/// cached. Unless the channel is durable, also returns the window for its stored messages.
pub(crate) fn latest_cached(
    broker: &Broker,
    name: &str,
    limit: usize,
    since: ReadStart,
    turn: &mut TurnContext,
) -> (HistoryPage, Option<RetentionWindow>) {
    let history = &broker.channels.history;
    let mut page = HistoryPage::default();
    let mut window = RetentionWindow {
        limits: history.limits,
        in_memory: Vec::new(),
        evicted_hlc: Hlc::ZERO,
    };
    let Some(channel) = broker.channels.find(name) else {
        let is_durable = broker.channels.retention(name).is_some();
        return (page, (!is_durable).then_some(window));
    };

    let cached = channel.read_history(since, limit, history);
    page.is_known = true;
    page.messages = to_messages(broker, &channel, cached.iter(), usize::MAX, turn).0;
    let size =
        |(_, record): (Seq, CachedRecord<'_>)| (history.id(record.hlc), record.content_len());
    window.in_memory = cached.iter().map(size).collect();
    window.evicted_hlc = cached.evicted_hlc.unwrap_or_default();
    (page, (!channel.is_durable()).then_some(window))
}

/// Converts `id` to an HLC timestamp for this server. A local message sorts after `id` if and only
/// if its timestamp is greater than the result.
pub(crate) fn resume_hlc(id: MessageId, broker: &Broker) -> Hlc {
    // IDs with equal timestamps are ordered by server number.
    id.hlc
        .saturating_sub(u64::from(broker.channels.history.server() > id.server))
}

/// Converts up to `limit` unexpired records to messages. Also returns the hybrid logical clock
/// (HLC) timestamp of the last expired record that was skipped.
pub(crate) fn to_messages<'a>(
    broker: &Broker,
    channel: &Channel,
    records: impl Iterator<Item = (Seq, CachedRecord<'a>)>,
    limit: usize,
    turn: &mut TurnContext,
) -> (Vec<Message>, Option<Hlc>) {
    let mut records = records.peekable();
    if records.peek().is_none() {
        return (Vec::new(), None);
    }
    let expired_before = broker.expired_before(&channel.name, turn.now);
    let mut expired = None;
    let mut bytes = 0;
    let message = |(seq, record): (Seq, CachedRecord<'_>)| {
        if record.at < expired_before {
            expired = Some(record.hlc);
            return None;
        }
        bytes += record.item.payload.len() + record.item.headers.map_or(0, str::len);
        let mut record = to_stored_record(seq, &broker.origin, &record);
        record.server = Some(broker.channels.history.server());
        to_message(&channel.name, &record)
    };
    let messages: Vec<_> = records.filter_map(message).take(limit).collect();
    turn.consume_budget(ENTRY_COST * messages.len() + bytes);
    (messages, expired)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_equal_clock_values_together() {
        let id = |hlc, server| MessageId {
            hlc: Hlc::new(hlc),
            server,
        };
        let message = |(hlc, server)| {
            let json = r#"{"channel":"a","from":"ann","seq":1,"origin":"o","at":"now","data":1}"#;
            Message {
                id: Some(id(hlc, server)),
                ..serde_json::from_str(json).expect("a message")
            }
        };
        let messages = [(1, 1), (2, 1), (2, 2), (3, 1)].map(message).into();
        let mut page = HistoryPage {
            messages,
            ..HistoryPage::default()
        };

        page.truncate(2, usize::MAX);
        assert_eq!((page.messages.len(), page.until), (3, Some(id(2, 2))));
    }
}
