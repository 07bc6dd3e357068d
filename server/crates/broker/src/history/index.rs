//! Locates one channel's cached messages.
//!
//! New messages are in the log that all channels share. Older ones may have been *spilled*: copied
//! from the log to a per-channel buffer.

use super::log::{Log, LogOffset};
use super::record::{RawRecord, RecordParts};
use super::record_buffer::RecordBuffer;
use super::{HistoryLimits, ReadStart};
use crate::message::{Item, Publisher};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use std::sync::Arc;

/// A channel's view of the history cache. Protected by the channel's lock.
#[derive(Default)]
pub(crate) struct HistoryIndex {
    /// The offset of the channel's newest record in the log.
    newest: LogOffset,
    /// The last three checkpoints, oldest first.
    ///
    /// A checkpoint is a log offset. One is added each time the channel has appended half as many
    /// messages as its limit allows, or as many bytes as its limit allows. Records before the
    /// oldest checkpoint therefore exceed the limits and are no longer needed.
    checkpoints: [LogOffset; 3],
    checkpoint_seq: Seq,
    bytes_since_checkpoint: usize,
    /// Records copied out of the log, because it is dropping them or they are waiting to be saved.
    spilled: Option<Arc<RecordBuffer>>,
    /// Messages up to this sequence number are spilled or saved.
    spilled_seq: Seq,
    /// Messages up to this sequence number are saved, or were dropped before they could be.
    saved_seq: Seq,
    /// The last message that was dropped for lack of memory, although it was unsaved and within the
    /// channel's limits.
    pub lost_seq: Seq,
    /// Reads omit the messages up to this sequence number, because the database has a newer form of
    /// at least one of them.
    stale_seq: Seq,
    /// Whether the log lists this channel as having records that are not spilled yet.
    pub is_registered: bool,
    /// Whether the last spill was made by [`super::History::prepare_early_save`].
    pub is_spilled_early: bool,
}

/// The reason why a read stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// All requested messages were found.
    Complete,
    /// The channel's limits were reached. Holds the hybrid logical clock (HLC) value of the next
    /// older message, if that message is still available.
    Limit(Option<Hlc>),
    /// There are no more records.
    Exhausted,
}

impl HistoryIndex {
    /// Creates an empty index. Messages up to `last_seq` may be in the database.
    pub(crate) fn starting_after(last_seq: Seq) -> HistoryIndex {
        HistoryIndex {
            spilled_seq: last_seq,
            saved_seq: last_seq,
            checkpoint_seq: last_seq,
            ..HistoryIndex::default()
        }
    }

    /// Appends messages to the log and returns the offset of the first.
    pub(crate) fn append(
        &mut self,
        log: &mut Log,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        (first_seq, first_hlc, at): (Seq, Hlc, Timestamp),
        limits: HistoryLimits,
    ) -> LogOffset {
        let mut first = LogOffset::default();
        for (n, item) in (0..)
            .zip(items)
            .skip(items.len().saturating_sub(limits.messages))
        {
            let seq = first_seq + n;
            let hlc = first_hlc + n;
            let mut shared = publisher
                .receive_buffer
                .and_then(|received| received.share(item.payload.as_bytes()));
            let mut parts = RecordParts::new(hlc, at, publisher.name, item, shared.is_some());
            let bytes =
                parts.content_len() + shared.as_ref().map_or(0, |shared| shared.bytes.len());
            if bytes > limits.bytes {
                (parts, shared) = (RecordParts::placeholder(hlc, at), None);
            } else {
                self.bytes_since_checkpoint += bytes;
            }
            self.newest = log.append(self.newest, &parts, shared);
            if first == LogOffset::default() {
                first = self.newest;
            }
            if seq > self.checkpoint_seq + limits.messages as u64 / 2
                || self.bytes_since_checkpoint > limits.bytes
            {
                self.checkpoints = [self.checkpoints[1], self.checkpoints[2], self.newest];
                (self.checkpoint_seq, self.bytes_since_checkpoint) = (seq, 0);
            }
        }
        first
    }

    /// Returns the log offset before which the channel needs no records.
    pub(crate) fn needed_from(&self) -> LogOffset {
        self.checkpoints[0]
    }

    /// Returns the number of messages that exist only in the log.
    pub(crate) fn unspilled_count(&self, last_seq: Seq) -> u64 {
        last_seq - self.spilled_seq
    }

    /// Copies the messages that exist only in the log to the spill buffer. Returns the number of
    /// bytes copied.
    pub(crate) fn spill(&mut self, log: &Log, last_seq: Seq, limits: HistoryLimits) -> usize {
        let count = self.unspilled_count(last_seq);
        let max_records = count.min(limits.messages as u64) as usize;
        let in_log = log.records(self.newest);
        let (records, reason) =
            take_newest(in_log, ReadStart::Start, max_records, limits, last_seq);
        if reason == StopReason::Exhausted {
            self.lost_seq = last_seq - records.len() as u64;
        }
        let is_contiguous = records.len() as u64 == count;
        self.spilled_seq = last_seq;
        self.is_spilled_early = false;
        match &mut self.spilled {
            Some(buffer) if is_contiguous && buffer.last_seq() == last_seq - count => {
                let buffer = Arc::make_mut(buffer);
                buffer.append(&records, last_seq);
                buffer.trim(limits.messages, limits.bytes);
            }
            _ => self.spilled = Some(Arc::new(RecordBuffer::new(&records, last_seq))),
        }
        records.iter().map(|record| record.bytes.len()).sum()
    }

    /// Returns the newest `limit` messages that match `since`.
    pub(crate) fn read(
        &self,
        log: &Log,
        since: ReadStart,
        limit: usize,
        last_seq: Seq,
        limits: HistoryLimits,
    ) -> RecordBuffer {
        let (mut records, mut reason) =
            take_newest(log.records(self.newest), since, limit, limits, last_seq);
        let next_older_seq = last_seq - records.len() as u64;
        if reason == StopReason::Exhausted
            && let Some(spilled) = &self.spilled
            && (spilled.first_seq()..=spilled.last_seq()).contains(&next_older_seq)
        {
            let count = (next_older_seq + 1 - spilled.first_seq()) as usize;
            let older = Vec::from_iter(spilled.raw_records().take(count));
            let older = older.into_iter().rev();
            let content_len: usize = records.iter().map(|record| record.content_len()).sum();
            let remaining = HistoryLimits {
                messages: limits.messages - records.len(),
                bytes: limits.bytes - content_len,
            };
            let limit = limit - records.len();
            let (older, older_reason) = take_newest(older, since, limit, remaining, next_older_seq);
            records.extend(older);
            reason = older_reason;
        }

        let mut buffer = RecordBuffer::new(&records, last_seq);
        buffer.evicted_hlc = match reason {
            StopReason::Complete => None,
            StopReason::Limit(hlc) => hlc,
            StopReason::Exhausted => self.lost_before(&buffer),
        };
        if self.stale_seq >= buffer.first_seq() {
            buffer.drop_until(self.stale_seq);
        }
        buffer
    }

    /// Stops serving the messages up to `seq`, which must be in the database.
    pub(crate) fn invalidate(&mut self, seq: Seq) {
        self.stale_seq = self.stale_seq.max(seq);
    }

    /// Returns the messages that are waiting to be saved.
    pub(crate) fn unsaved(&self) -> Option<Arc<RecordBuffer>> {
        self.spilled.clone()
    }

    /// If messages were dropped before they could be saved, returns the HLC value of the last of
    /// them.
    pub(crate) fn dropped_until(&self) -> Option<Hlc> {
        self.lost_before(self.spilled.as_ref()?)
    }

    /// Returns `true` if `seq` is unsaved, and the last message that was dropped for lack of memory.
    pub(crate) fn is_lost(&self, seq: Seq) -> bool {
        seq == self.lost_seq && seq > self.saved_seq
    }

    /// If there is a gap between the last saved message and the first record of `buffer`, returns
    /// the HLC value just before that record.
    fn lost_before(&self, buffer: &RecordBuffer) -> Option<Hlc> {
        let first = buffer.raw_records().next()?;
        (buffer.first_seq() > self.saved_seq + 1).then_some(first.hlc() - 1)
    }

    /// Records that messages up to `seq` are in the database, and drops them from the spill buffer.
    pub(crate) fn mark_saved(&mut self, seq: Seq) {
        self.saved_seq = self.saved_seq.max(seq);
        match &mut self.spilled {
            Some(buffer) if buffer.last_seq() > seq => Arc::make_mut(buffer).drop_until(seq),
            _ => self.spilled = None,
        }
    }

    pub(crate) fn clear(&mut self, last_seq: Seq) {
        // The channel may still be registered with the log.
        *self = HistoryIndex {
            is_registered: self.is_registered,
            ..HistoryIndex::starting_after(last_seq)
        };
    }

    pub(crate) fn drop_spilled(&mut self) {
        if let Some(buffer) = self.spilled.take() {
            self.lost_seq = buffer.last_seq();
        }
    }

    /// Returns the size of the spill buffer, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.spilled.as_deref().map_or(0, RecordBuffer::memory)
    }
}

/// Collects records until one precedes `since`, `limit` records are collected, or the channel's
/// limits are reached. `records` must be ordered newest first.
fn take_newest<'a>(
    records: impl Iterator<Item = RawRecord<'a>>,
    since: ReadStart,
    limit: usize,
    limits: HistoryLimits,
    last_seq: Seq,
) -> (Vec<RawRecord<'a>>, StopReason) {
    let mut selected = Vec::new();
    let mut content_len = 0;
    let mut seq = last_seq;
    if limit == 0 {
        return (selected, StopReason::Complete);
    }
    for record in records {
        content_len += record.content_len();
        if !since.includes(seq, record.hlc(), record.at()) {
            return (selected, StopReason::Complete);
        }
        if content_len > limits.bytes || selected.len() == limits.messages {
            return (selected, StopReason::Limit(Some(record.hlc())));
        }
        selected.push(record);
        seq = seq - 1;
        if selected.len() == limit {
            return (selected, StopReason::Complete);
        }
    }
    let reason = if selected.len() == limits.messages {
        StopReason::Limit(None)
    } else {
        StopReason::Exhausted
    };
    (selected, reason)
}
