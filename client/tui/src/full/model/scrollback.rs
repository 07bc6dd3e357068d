//! The scrollback buffer of a conversation: a contiguous window of its history, interleaved with
//! local notices. It limits the number and total size of its entries.

use super::entry::{ChatMessage, Entry, EntryKind, id_after};
use hubbub_client::MessageId;
use hubbub_shared::message::alert::AlertState;
use std::collections::{HashMap, HashSet, VecDeque};

/// The label of the marker above the oldest message that the hub still has.
const EXPIRED_LABEL: &str = "older messages have expired";

/// Size limit of one scrollback: about ten thousand typical messages, or a few messages of the
/// maximum size.
const MAX_BYTES: usize = 8 << 20;

/// The entries of one conversation, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Scrollback {
    entries: VecDeque<Entry>,
    bytes: usize,
    next_id: u64,
    max_entries: usize,
    /// The id before which the history has messages that are not in the window.
    pub older: Option<MessageId>,
    /// The id after which the history has messages that are not in the window. While it is set,
    /// live messages cannot be appended.
    pub newer: Option<MessageId>,
    /// The greatest id fetched from history. A live message up to this id may be a duplicate.
    max_fetched: Option<MessageId>,
}

/// The end of a scrollback from which entries are removed when it is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evict {
    Oldest,
    Newest,
}

impl Scrollback {
    pub(crate) fn new(max_entries: usize) -> Self {
        Scrollback {
            next_id: 1,
            max_entries: max_entries.max(1),
            ..Scrollback::default()
        }
    }

    /// Appends an entry and returns its ID.
    pub(crate) fn push(&mut self, timestamp: i64, kind: EntryKind) -> u64 {
        let entry = self.new_entry(timestamp, kind);
        let id = entry.id;
        self.entries.push_back(entry);
        self.trim_to(MAX_BYTES);
        id
    }

    /// Adds a live message. Returns `false` if it duplicates a message fetched from history.
    pub(crate) fn push_live(&mut self, timestamp: i64, message: ChatMessage) -> bool {
        if let Some(id) = message.id
            && message.id <= self.max_fetched
            && self.find_message(id).is_some()
        {
            return false;
        }
        if let Some((id, state)) = message.alert {
            self.set_alert_state(id, state);
        }
        match self.first_successor(&message) {
            Some(index) => {
                let entry = self.new_entry(timestamp, EntryKind::Message(message));
                self.entries.insert(index, entry);
                self.trim_to(MAX_BYTES);
            }
            None => drop(self.push(timestamp, EntryKind::Message(message))),
        }
        true
    }

    /// Returns the index of the first later message from the same channel and origin. There is one
    /// if the history could not be read when `late` was missed.
    fn first_successor(&self, late: &ChatMessage) -> Option<usize> {
        let (origin, _) = late.origin_seq.as_ref()?;
        let mut successor = None;
        for (index, entry) in self.entries.iter().enumerate().rev() {
            let Some(other) = entry.message() else {
                continue;
            };
            if other.id <= late.id {
                break;
            }
            let other_origin = other.origin_seq.as_ref().map(|(origin, _)| origin);
            if other.channel == late.channel && other_origin == Some(origin) {
                successor = Some(index);
            }
        }
        successor
    }

    /// Makes the messages about the alert `id` show `state`.
    fn set_alert_state(&mut self, id: u64, state: AlertState) {
        for message in self.messages_mut() {
            if let Some((_, old)) = message.alert.filter(|it| it.0 == id && it.1 != state) {
                let [from, to] = [old, state].map(|state| format!(" {state}] "));
                message.prefix = message.prefix.replacen(&from, &to, 1).into();
                message.alert = Some((id, state));
            }
        }
        self.bytes = self.entries.iter().map(Entry::size).sum();
    }

    fn new_entry(&mut self, timestamp: i64, kind: EntryKind) -> Entry {
        let entry = Entry {
            id: self.next_id,
            timestamp,
            kind,
            expanded: false,
        };
        self.next_id += 1;
        self.bytes += entry.size();
        entry
    }

    fn exceeds(&self, max_bytes: usize) -> bool {
        self.entries.len() > self.max_entries || (self.bytes > max_bytes && self.entries.len() > 1)
    }

    /// Evicts the oldest entries until the rest fit in `max_bytes`. Always retains the newest
    /// entry.
    pub(crate) fn trim_to(&mut self, max_bytes: usize) {
        while self.exceeds(max_bytes)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.size();
            self.older = self.older.max(oldest.message_id().map(id_after));
        }
    }

    /// Evicts the newest entries until the rest fit.
    fn trim_newest(&mut self) {
        while self.exceeds(MAX_BYTES)
            && let Some(newest) = self.entries.pop_back()
        {
            self.bytes -= newest.size();
            if newest.message_id().is_some() {
                self.newer = self.entries.iter().rev().find_map(Entry::message_id);
            }
        }
    }

    /// Inserts messages fetched from history, with their timestamps, in the order of their ids.
    /// Skips duplicates, and marks the gaps between the messages.
    pub(crate) fn merge_history(&mut self, history: Vec<(i64, ChatMessage)>, evict: Evict) {
        let mut ids: HashSet<MessageId> = self.iter().filter_map(Entry::message_id).collect();
        for (timestamp, message) in history {
            let Some(id) = message.id.filter(|id| ids.insert(*id)) else {
                continue;
            };
            if let Some((alert, state)) = message.alert
                && self.iter().rev().find_map(Entry::message_id) < Some(id)
            {
                self.set_alert_state(alert, state);
            }
            self.max_fetched = self.max_fetched.max(Some(id));

            let is_earlier = |entry: &Entry| entry.message_id().is_some_and(|other| other < id);
            let previous = self.entries.iter().rposition(is_earlier);
            let start = previous.map_or(0, |index| index + 1);
            // Entries without an id, such as notices, can be ordered only by time.
            let notices = self
                .entries
                .range(start..)
                .take_while(|entry| entry.message_id().is_none() && entry.timestamp < timestamp);
            let index = start + notices.count();
            let entry = self.new_entry(timestamp, EntryKind::Message(message));
            self.entries.insert(index, entry);
        }

        match evict {
            Evict::Oldest => self.trim_to(MAX_BYTES),
            Evict::Newest => self.trim_newest(),
        }
        self.mark_gaps();
    }

    /// Records in each message how many sequence numbers of its channel and origin are missing
    /// directly before it.
    fn mark_gaps(&mut self) {
        let mut previous_seq = HashMap::new();
        for entry in &mut self.entries {
            match &mut entry.kind {
                EntryKind::Message(ChatMessage {
                    channel,
                    origin_seq: Some((origin, seq)),
                    missing_before,
                    ..
                }) => {
                    let previous = previous_seq.insert((&*channel, &*origin), *seq);
                    *missing_before =
                        previous.map_or(0, |previous| seq.distance_from(previous + 1));
                }
                // A gap in the live messages has its own entry.
                EntryKind::Gap(_) => previous_seq.clear(),
                _ => {}
            }
        }
    }

    /// Adds a marker for expired messages above all entries, unless it is already there. `now`
    /// dates it if there is no entry.
    pub(crate) fn mark_expired(&mut self, now: i64) {
        let first = self.entries.front();
        if self.older.is_some() || first.is_some_and(|e| e.plain_text().ends_with(EXPIRED_LABEL)) {
            return;
        }
        let timestamp = self.entries.front().map_or(now, |entry| entry.timestamp);
        let entry = self.new_entry(timestamp, EntryKind::Gap(EXPIRED_LABEL.into()));
        self.entries.push_front(entry);
    }

    /// Replaces the message that has the id of `amended`, if it is in the window.
    pub(crate) fn amend(&mut self, amended: ChatMessage) {
        let has_id = |entry: &&mut Entry| amended.id.is_some() && entry.message_id() == amended.id;
        let Some(entry) = self.entries.iter_mut().rev().find(has_id) else {
            return;
        };
        self.bytes -= entry.size();
        if let Some(message) = entry.message_mut() {
            *message = ChatMessage {
                channel: message.channel.take(),
                missing_before: message.missing_before,
                unread: message.unread && !amended.deleted,
                ..amended
            };
        }
        self.bytes += entry.size();
    }

    /// Removes the message with the hub's id `id`. Returns the ID and the index that its entry had.
    pub(crate) fn remove_message(&mut self, id: MessageId) -> Option<(u64, usize)> {
        let has_id = |entry: &Entry| entry.message_id() == Some(id);
        let index = self.entries.iter().rposition(has_id)?;
        let entry = self.entries.remove(index)?;
        self.bytes -= entry.size();
        Some((entry.id, index))
    }

    /// Removes the rows of command output for which `is_obsolete` returns `true`.
    pub(crate) fn remove_reply_rows(&mut self, is_obsolete: impl Fn(&str) -> bool) {
        for entry in &mut self.entries {
            if let EntryKind::Reply { text, .. } = &mut entry.kind
                && text.lines().any(&is_obsolete)
            {
                let kept: Vec<&str> = text.lines().filter(|row| !is_obsolete(row)).collect();
                let kept = kept.join("\n");
                self.bytes -= text.len() - kept.len();
                *text = kept.into();
            }
        }
    }

    /// Removes the command output that contains the text of stored messages.
    pub(crate) fn drop_message_lists(&mut self) {
        self.entries.retain(|entry| match entry.kind {
            EntryKind::Reply { lists_messages, .. } => !lists_messages,
            _ => true,
        });
        self.bytes = self.entries.iter().map(Entry::size).sum();
    }

    /// Removes the messages that can be fetched again, and the markers between them.
    pub(crate) fn drop_stored(&mut self) {
        self.entries.retain(|entry| match &entry.kind {
            EntryKind::Message(message) => message.id.is_none(),
            EntryKind::Gap(_) => false,
            _ => true,
        });
        self.bytes = self.entries.iter().map(Entry::size).sum();
        (self.older, self.newer, self.max_fetched) = (None, None, None);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.drop_stored();
    }

    /// Returns the entry of the message with the hub's id `id`.
    pub(crate) fn find_message(&self, id: MessageId) -> Option<&Entry> {
        self.iter().rev().find(|e| e.message_id() == Some(id))
    }

    /// Returns the hub's id of the oldest message in the window.
    pub(crate) fn first_message_id(&self) -> Option<MessageId> {
        self.iter().find_map(Entry::message_id)
    }

    /// Iterates mutably over the messages. Callers must not change their size.
    pub(crate) fn messages_mut(&mut self) -> impl Iterator<Item = &mut ChatMessage> {
        self.entries.iter_mut().filter_map(Entry::message_mut)
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, index: usize) -> Option<&Entry> {
        self.entries.get(index)
    }

    /// Returns the index of the entry with this ID, unless it was evicted.
    pub(crate) fn index_of(&self, id: u64) -> Option<usize> {
        // Most lookups are for recent entries.
        self.entries.iter().rposition(|entry| entry.id == id)
    }

    pub(crate) fn by_id_mut(&mut self, id: u64) -> Option<&mut Entry> {
        self.entries.iter_mut().rev().find(|entry| entry.id == id)
    }

    /// Iterates over the entries, oldest first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> + ExactSizeIterator {
        self.entries.iter()
    }

    /// Iterates mutably over the entries. Callers must not change [`Entry::size`], because the
    /// total is cached.
    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Entry> {
        self.entries.iter_mut()
    }

    /// Returns the newest entry.
    pub(crate) fn last(&self) -> Option<&Entry> {
        self.entries.back()
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::{ChatMessage, text_payload};
    use super::*;
    use hubbub_shared::message::Seq;
    use hubbub_shared::message::id::Hlc;

    fn entry_kind(origin: &str, seq: u64) -> EntryKind {
        EntryKind::Message(message(origin, seq))
    }

    fn id(hlc: u64, server: u16) -> MessageId {
        MessageId {
            hlc: Hlc::new(hlc),
            server,
        }
    }

    fn page(seqs: impl IntoIterator<Item = u64>) -> Vec<(i64, ChatMessage)> {
        seqs.into_iter().map(|seq| (5, message("a", seq))).collect()
    }

    fn message(origin: &str, seq: u64) -> ChatMessage {
        ChatMessage {
            id: Some(id(seq, u16::from(origin != "a"))),
            origin_seq: Some((origin.into(), Seq::new(seq))),
            ..ChatMessage::new("eve", text_payload(&format!("{origin} {seq}")))
        }
    }

    fn texts(scrollback: &Scrollback) -> Vec<String> {
        scrollback
            .iter()
            .map(|entry| entry.plain_text().into_owned())
            .collect()
    }

    #[test]
    fn oldest_entries_are_evicted_by_count_and_size() {
        let mut scrollback = Scrollback::new(3);
        for seq in 1..=5 {
            scrollback.push(0, entry_kind("a", seq));
        }
        assert_eq!(texts(&scrollback), ["eve: a 3", "eve: a 4", "eve: a 5"]);
        let large = |n: usize| EntryKind::Notice("x".repeat(n).into());
        scrollback.push(0, large(MAX_BYTES / 2));
        scrollback.push(0, large(MAX_BYTES / 2));
        assert_eq!(scrollback.len(), 1, "the newest entry is retained");
        scrollback.push(0, large(MAX_BYTES * 2));
        assert_eq!((scrollback.len(), scrollback.bytes > MAX_BYTES), (1, true));
        scrollback.push(0, entry_kind("a", 6));
        assert_eq!(texts(&scrollback), ["eve: a 6"]);
        assert_eq!(
            scrollback.bytes,
            scrollback.iter().map(Entry::size).sum::<usize>()
        );
    }

    #[test]
    fn history_is_merged_in_order_without_duplicates() {
        let mut scrollback = Scrollback::new(100);
        scrollback.push(50, EntryKind::Notice("joined".into()));
        scrollback.push(30, entry_kind("a", 3));
        scrollback.push(60, entry_kind("a", 6));
        let history = vec![
            (10, message("a", 1)),
            (20, message("b", 1)),
            (30, message("a", 3)),
            (40, message("a", 4)),
        ];
        scrollback.merge_history(history, Evict::Oldest);
        assert_eq!(
            texts(&scrollback),
            [
                "eve: a 1", "eve: b 1", "* joined", "eve: a 3", "eve: a 4", "eve: a 6"
            ]
        );
        let missing: Vec<u64> = scrollback
            .messages_mut()
            .map(|m| m.missing_before)
            .collect();
        assert_eq!(missing, [0, 0, 1, 0, 1]);
    }

    #[test]
    fn live_duplicate_of_fetched_message_is_dropped() {
        let mut scrollback = Scrollback::new(100);
        scrollback.push_live(10, message("a", 50));
        scrollback.merge_history(page(1..=51), Evict::Oldest);
        assert!(
            !scrollback.push_live(20, message("a", 51)),
            "duplicate of a fetched message"
        );
        assert!(scrollback.push_live(30, message("a", 52)));
        scrollback.clear();
        assert!(
            scrollback.push_live(40, message("a", 40)),
            "no longer a duplicate after clear"
        );
    }

    #[test]
    fn full_window_slides_in_both_directions() {
        let mut scrollback = Scrollback::new(3);
        scrollback.merge_history(page(4..=6), Evict::Oldest);
        scrollback.merge_history(page(2..=3), Evict::Newest);
        assert_eq!(texts(&scrollback), ["eve: a 2", "eve: a 3", "eve: a 4"]);
        assert_eq!(scrollback.newer, Some(id(4, 0)));
        scrollback.merge_history(page([5]), Evict::Oldest);
        assert_eq!(scrollback.older, Some(id(3, 0)));
    }
}
