//! Messages of one channel, one after the other: copied out of the log for a reply or for the disk, or kept for the
//! channel because the log goes on without them.

use super::record::{self, New, Record, Stored};
use crate::buffers::Shared;
use crate::message::Item;
use hubbub_shared::message_id::MessageId;

/// Consecutive messages of one channel.
#[derive(Debug, Clone, Default)]
pub struct Past {
    bytes: Vec<u8>,
    count: usize,
    /// The number of the last message.
    last_seq: u64,
    /// Payloads that are kept by reference, the oldest first.
    shared: Vec<Shared>,
    /// Bytes of all texts.
    texts: usize,
    /// A place up to which requested messages are lost: they are beyond the limits of the channel, or were dropped unsaved.
    pub evicted_place: Option<u64>,
}

impl Past {
    /// Packs a run of messages.
    pub fn pack(from: &str, items: &[Item<'_>], first: MessageId, at_ms: i64) -> Past {
        let mut past = Past { count: items.len(), last_seq: items.len() as u64, ..Past::default() };
        for (n, item) in items.iter().enumerate() {
            let new = New::of(first.after(n).place, at_ms, from, item, false);
            past.texts += new.texts();
            new.append_to(&mut past.bytes);
        }
        past
    }

    /// Copies records that end with the message with this number. They are given the newest first.
    pub(super) fn new(newest_first: &[Stored<'_>], last_seq: u64) -> Past {
        let length = newest_first.iter().map(|record| record.bytes.len()).sum();
        let mut past = Past { bytes: Vec::with_capacity(length), ..Past::default() };
        past.append(newest_first, last_seq);
        past
    }

    /// Adds records that follow, given the newest first.
    pub(super) fn append(&mut self, newest_first: &[Stored<'_>], last_seq: u64) {
        for record in newest_first.iter().rev() {
            self.bytes.extend_from_slice(record.bytes);
            self.texts += record.texts();
            self.shared.extend(record.shared.cloned());
        }
        self.count += newest_first.len();
        self.last_seq = last_seq;
    }

    /// Drops the oldest messages beyond the limits.
    pub(super) fn trim(&mut self, max_messages: usize, max_bytes: usize) {
        let (mut cut, mut dropped, mut dropped_shared, mut texts) = (0, 0, 0, self.texts);
        for record in self.stored() {
            if self.count - dropped <= max_messages && texts <= max_bytes {
                break;
            }
            cut += record.bytes.len();
            dropped += 1;
            dropped_shared += usize::from(record.shared.is_some());
            texts -= record.texts();
        }
        self.bytes.drain(..cut);
        self.shared.drain(..dropped_shared);
        (self.count, self.texts) = (self.count - dropped, texts);
    }

    /// Drops the messages up to this number.
    pub(super) fn drop_until(&mut self, seq: u64) {
        self.trim(self.last_seq.saturating_sub(seq) as usize, usize::MAX);
    }

    /// How many messages there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The number of the last message.
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// The number of the first message, or of the next one if there are none.
    pub fn first_seq(&self) -> u64 {
        self.last_seq + 1 - self.count as u64
    }

    /// Memory used, in bytes.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.shared.iter().map(|shared| shared.pinned).sum::<usize>()
    }

    pub(super) fn stored(&self) -> impl Iterator<Item = Stored<'_>> {
        let (mut rest, mut shared) = (self.bytes.as_slice(), self.shared.iter());
        std::iter::from_fn(move || {
            let length = (!rest.is_empty()).then(|| record::length(rest))?;
            let bytes;
            (bytes, rest) = rest.split_at(length);
            let shared = if record::is_shared(bytes) { shared.next() } else { None };
            Some(Stored { bytes, shared })
        })
    }

    /// The messages with their numbers, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, Record<'_>)> {
        let all = (self.first_seq()..).zip(self.stored());
        all.filter(|(_, stored)| !stored.is_missing()).map(|(seq, stored)| (seq, stored.read()))
    }
}
