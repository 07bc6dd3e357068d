//! A contiguous buffer of one channel's records. Used for replies, for database writes, and for
//! records that are copied out of the shared history log.

use super::record::{self, CachedRecord, RawRecord, RecordParts};
use crate::message::Item;
use crate::outbox::buffers::SharedSlice;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};

/// Consecutive messages of one channel.
#[derive(Debug, Clone, Default)]
pub struct RecordBuffer {
    bytes: Vec<u8>,
    count: usize,
    last_seq: Seq,
    /// Payloads stored by reference, oldest first.
    shared: Vec<SharedSlice>,
    /// Total content length of the records, in bytes.
    content_len: usize,
    /// Set if some of the requested messages are missing, because they exceeded the channel's
    /// limits or were dropped before being saved. Holds an upper bound on their IDs, as a hybrid
    /// logical clock (HLC) value.
    pub evicted_hlc: Option<Hlc>,
}

impl RecordBuffer {
    /// Serializes a batch of messages.
    pub fn pack(from: &str, items: &[Item<'_>], first: MessageId, at: Timestamp) -> RecordBuffer {
        let mut buffer = RecordBuffer {
            count: items.len(),
            last_seq: Seq::new(items.len() as u64),
            ..RecordBuffer::default()
        };
        for (n, item) in items.iter().enumerate() {
            let parts = RecordParts::new(first.offset_by(n).hlc, at, from, item, false);
            buffer.content_len += parts.content_len();
            buffer.bytes.reserve(parts.len());
            parts.append_to(&mut buffer.bytes);
        }
        buffer
    }

    /// Copies records into a new buffer. `last_seq` is the sequence number of the newest.
    pub(super) fn new(newest_first: &[RawRecord<'_>], last_seq: Seq) -> RecordBuffer {
        let length = newest_first.iter().map(|record| record.bytes.len()).sum();
        let mut buffer = RecordBuffer {
            bytes: Vec::with_capacity(length),
            ..RecordBuffer::default()
        };
        buffer.append(newest_first, last_seq);
        buffer
    }

    /// Appends records that directly follow the existing ones.
    pub(super) fn append(&mut self, newest_first: &[RawRecord<'_>], last_seq: Seq) {
        for record in newest_first.iter().rev() {
            self.bytes.extend_from_slice(record.bytes);
            self.content_len += record.content_len();
            self.shared.extend(record.shared.cloned());
        }
        self.count += newest_first.len();
        self.last_seq = last_seq;
    }

    /// Drops the oldest messages until both limits are met.
    pub(super) fn trim(&mut self, max_messages: usize, max_bytes: usize) {
        let mut dropped_bytes = 0;
        let mut dropped = 0;
        let mut dropped_shared = 0;
        let mut content_len = self.content_len;
        for record in self.raw_records() {
            if self.count - dropped <= max_messages && content_len <= max_bytes {
                break;
            }
            dropped_bytes += record.bytes.len();
            dropped += 1;
            dropped_shared += usize::from(record.shared.is_some());
            content_len -= record.content_len();
        }
        self.bytes.drain(..dropped_bytes);
        self.shared.drain(..dropped_shared);
        (self.count, self.content_len) = (self.count - dropped, content_len);
    }

    /// Drops the messages up to and including `seq`.
    pub(super) fn drop_until(&mut self, seq: Seq) {
        self.trim(self.last_seq.distance_from(seq) as usize, usize::MAX);
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the total length of the payloads, headers, senders and reply channels, in bytes.
    pub fn content_len(&self) -> usize {
        self.content_len
    }

    pub fn last_seq(&self) -> Seq {
        self.last_seq
    }

    /// Returns the sequence number of the first message, or `last_seq + 1` if the buffer is empty.
    pub fn first_seq(&self) -> Seq {
        self.last_seq + 1 - self.count as u64
    }

    /// Returns the memory used, in bytes.
    pub fn memory(&self) -> usize {
        let pinned: usize = self.shared.iter().map(|shared| shared.pinned).sum();
        self.bytes.capacity() + pinned
    }

    pub(super) fn raw_records(&self) -> impl Iterator<Item = RawRecord<'_>> {
        let mut rest = self.bytes.as_slice();
        let mut shared = self.shared.iter();
        std::iter::from_fn(move || {
            let length = (!rest.is_empty()).then(|| record::length(rest))?;
            let bytes;
            (bytes, rest) = rest.split_at(length);
            let shared = if record::is_shared(bytes) {
                shared.next()
            } else {
                None
            };
            Some(RawRecord { bytes, shared })
        })
    }

    /// Returns the messages with their sequence numbers, oldest first. Skips the placeholders of
    /// messages that were too large to cache.
    pub fn iter(&self) -> impl Iterator<Item = (Seq, CachedRecord<'_>)> {
        let numbered = (self.first_seq().get()..)
            .map(Seq::new)
            .zip(self.raw_records());
        numbered
            .filter(|(_, record)| !record.is_placeholder())
            .map(|(seq, record)| (seq, record.decode()))
    }
}
