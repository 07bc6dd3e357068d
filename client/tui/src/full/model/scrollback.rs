//! The scrollback buffer of a conversation. It limits the number and total size of its entries by
//! evicting the oldest.

use super::entry::{ChatMessage, Entry, EntryKind};
use std::collections::{HashMap, HashSet, VecDeque};

/// Size limit of one scrollback: about ten thousand typical messages, or a few messages of the
/// maximum size.
const MAX_BYTES: usize = 8 << 20;

/// The entries of one conversation, oldest first.
#[derive(Debug)]
pub(crate) struct Scrollback {
    entries: VecDeque<Entry>,
    bytes: usize,
    next_id: u64,
    max_entries: usize,
    /// The highest sequence number fetched from history, per origin (the server or database that
    /// numbered the messages). A live message with this or a lower number may be a duplicate.
    max_fetched_seq: HashMap<Box<str>, u64>,
}

/// Maximum number of origins in `max_fetched_seq`, well above any cluster size. On overflow the map
/// is cleared, so a fetched message may be displayed twice.
const MAX_ORIGINS: usize = 256;

impl Scrollback {
    pub(crate) fn new(max_entries: usize) -> Self {
        Scrollback {
            entries: VecDeque::new(),
            bytes: 0,
            next_id: 1,
            max_entries: max_entries.max(1),
            max_fetched_seq: HashMap::new(),
        }
    }

    /// Appends an entry and returns its ID.
    pub(crate) fn push(&mut self, timestamp: i64, kind: EntryKind) -> u64 {
        let entry = self.new_entry(timestamp, kind);
        let id = entry.id;
        self.entries.push_back(entry);
        self.trim();
        id
    }

    /// Appends a live message. Returns `false` if it duplicates a message fetched from history.
    pub(crate) fn push_live(&mut self, timestamp: i64, message: ChatMessage) -> bool {
        if let Some((origin, seq)) = &message.origin_seq {
            let is_same =
                |entry: &Entry| origin_seq(entry).is_some_and(|(o, s)| o == origin && s == seq);
            let may_be_duplicate = self
                .max_fetched_seq
                .get(origin)
                .is_some_and(|max_seq| seq <= max_seq);
            if may_be_duplicate && self.entries.iter().rev().any(is_same) {
                return false;
            }
        }
        self.push(timestamp, EntryKind::Message(message));
        true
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

    fn trim(&mut self) {
        self.trim_to(MAX_BYTES);
    }

    /// Evicts the oldest entries until the rest fit in `max_bytes`. Always retains the newest
    /// entry.
    pub(crate) fn trim_to(&mut self, max_bytes: usize) {
        while self.entries.len() > self.max_entries
            || (self.bytes > max_bytes && self.entries.len() > 1)
        {
            let Some(oldest) = self.entries.pop_front() else {
                break;
            };
            self.bytes -= oldest.size();
        }
    }

    /// Inserts messages fetched from history in chronological order, skipping duplicates. Returns
    /// the number inserted.
    pub(crate) fn merge_history(&mut self, history: Vec<(i64, EntryKind)>) -> usize {
        let existing: HashSet<(Box<str>, u64)> = self
            .entries
            .iter()
            .filter_map(origin_seq)
            .cloned()
            .collect();
        let mut count = 0;
        for (timestamp, kind) in history {
            let EntryKind::Message(message) = &kind else {
                continue;
            };
            let Some(key) = message
                .origin_seq
                .clone()
                .filter(|key| !existing.contains(key))
            else {
                continue;
            };
            if self.max_fetched_seq.len() >= MAX_ORIGINS
                && !self.max_fetched_seq.contains_key(&key.0)
            {
                self.max_fetched_seq.clear();
            }
            let max_seq = self.max_fetched_seq.entry(key.0.clone()).or_default();
            *max_seq = key.1.max(*max_seq);

            let entry = self.new_entry(timestamp, kind);
            // Compare only with messages, because notices use the local clock rather than the
            // hub's.
            let is_earlier =
                |e: &Entry| matches!(e.kind, EntryKind::Message(_)) && e.timestamp <= timestamp;
            let index = self
                .entries
                .iter()
                .rposition(is_earlier)
                .map_or(0, |before| before + 1);
            // Order messages from the same origin by sequence number, because several can have the
            // same timestamp.
            let has_later_seq =
                |e: &Entry| self::origin_seq(e).is_some_and(|(o, s)| *o == key.0 && *s > key.1);
            let index = self
                .entries
                .iter()
                .position(has_later_seq)
                .map_or(index, |after| index.min(after));
            self.entries.insert(index, entry);
            count += 1;
        }
        self.trim();
        count
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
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

fn origin_seq(entry: &Entry) -> Option<&(Box<str>, u64)> {
    match &entry.kind {
        EntryKind::Message(message) => message.origin_seq.as_ref(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::{ChatMessage, text_payload};
    use super::*;

    fn entry_kind(origin: &str, seq: u64) -> EntryKind {
        EntryKind::Message(message(origin, seq))
    }

    fn message(origin: &str, seq: u64) -> ChatMessage {
        ChatMessage {
            origin_seq: Some((origin.into(), seq)),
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
            (10, entry_kind("a", 1)),
            (20, entry_kind("b", 1)),
            (30, entry_kind("a", 3)),
            (40, entry_kind("a", 4)),
        ];
        assert_eq!(scrollback.merge_history(history), 3);
        assert_eq!(
            texts(&scrollback),
            [
                "eve: a 1", "eve: b 1", "* joined", "eve: a 3", "eve: a 4", "eve: a 6"
            ]
        );
    }

    #[test]
    fn live_duplicate_of_fetched_message_is_dropped() {
        let mut scrollback = Scrollback::new(100);
        scrollback.push_live(10, message("a", 50));
        scrollback.merge_history(
            (1..=51)
                .map(|seq| (seq as i64, entry_kind("a", seq)))
                .collect(),
        );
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
    fn equal_timestamps_are_ordered_by_sequence_number() {
        let mut scrollback = Scrollback::new(100);
        scrollback.push_live(5, message("a", 3));
        scrollback.merge_history(vec![
            (5, entry_kind("a", 1)),
            (5, entry_kind("a", 2)),
            (5, entry_kind("b", 9)),
        ]);
        assert_eq!(
            texts(&scrollback),
            ["eve: a 1", "eve: a 2", "eve: a 3", "eve: b 9"]
        );
    }
}
