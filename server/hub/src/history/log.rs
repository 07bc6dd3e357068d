//! The last messages of all channels in one sequence, as they came. Appending writes where the processor's cache
//! already is, however many channels there are. Each record points to the previous one of its channel, and the channel
//! knows only its newest.
//!
//! The log consists of segments. The oldest one is dropped when the log is full. Each segment lists the channels that
//! may still want records from there on, so that [`super::History`] can keep them first.

use super::record::{self, RecordParts, RawRecord};
use crate::buffers::SharedSlice;
use crate::channel::Channel;
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of a segment. A longer record has a segment of its own. A guess: dropping one is a small piece of work.
const MAX_SEGMENT_BYTES: usize = 1 << 20;
const MIN_SEGMENT_BYTES: usize = 1 << 10;
/// The log has so many segments before the first is dropped. Measured: a short log stays in the processor's cache.
const MIN_SEGMENTS: usize = 8;
/// If more than this part of a segment must be kept elsewhere, the log is too short and grows. Keeping a record costs as
/// much as appending several. A guess.
const SPILL_DIVISOR: usize = 8;

/// Bytes before each record: the place of the previous one of its channel.
const LINK_LEN: usize = 8;

/// Where a record is: the number of the segment, and the offset in it. The default is nowhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogOffset(u64);

impl LogOffset {
    fn new(segment: u64, offset: usize) -> LogOffset {
        LogOffset(segment << 32 | offset as u64)
    }

    fn segment(self) -> u64 {
        self.0 >> 32
    }

    fn offset(self) -> usize {
        self.0 as u32 as usize
    }
}

#[derive(Default)]
struct Segment {
    bytes: Vec<u8>,
    /// Payloads that are kept by reference, with the offsets of their records.
    shared: Vec<(usize, SharedSlice)>,
    /// The memory that these keep.
    pinned: usize,
    /// Channels whose oldest record that nobody else keeps is here or later.
    channels: Vec<Arc<Channel>>,
}

/// The log.
pub struct Log {
    segments: VecDeque<Segment>,
    /// The number of the first segment. They count from 1.
    dropped: u64,
    /// The buffer of the last dropped segment.
    spare: Vec<u8>,
    pinned: usize,
    /// Bytes of a segment.
    segment_bytes: usize,
    /// How many segments it may have now, and at most.
    segment_limit: usize,
    pub max_segments: usize,
    /// Bytes of the oldest segment that were kept elsewhere.
    spilled_bytes: usize,
    /// Channels that were taken from a list and are being looked at. Nothing is dropped meanwhile.
    checked_out: usize,
}

impl Log {
    /// An empty log for at most so many bytes.
    pub fn new(max_bytes: usize) -> Log {
        // A small log has small segments, so that there are some of them.
        let segment_bytes = (max_bytes / 32).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES);
        Log {
            segments: VecDeque::new(),
            dropped: 0,
            spare: Vec::new(),
            pinned: 0,
            segment_bytes,
            segment_limit: MIN_SEGMENTS.min(max_bytes / segment_bytes),
            max_segments: max_bytes / segment_bytes,
            spilled_bytes: 0,
            checked_out: 0,
        }
    }

    /// Adds a record, and returns where it is. `previous` is the channel's last one.
    #[inline]
    pub fn append(&mut self, previous: LogOffset, record: &RecordParts<'_>, shared: Option<SharedSlice>) -> LogOffset {
        let length = LINK_LEN + record.len();
        let mut number = self.dropped + self.segments.len() as u64;
        let segment = match self.segments.back_mut() {
            Some(last)
                if last.bytes.capacity() - last.bytes.len() >= length && last.pinned < self.segment_bytes =>
            {
                last
            }
            _ => {
                number += 1;
                self.add_segment(length);
                self.segments.back_mut().expect("one was just added")
            }
        };
        let offset = segment.bytes.len();
        segment.bytes.extend_from_slice(&previous.0.to_le_bytes());
        record.append_to(&mut segment.bytes);
        if let Some(shared) = shared {
            self.pinned += shared.pinned;
            segment.pinned += shared.pinned;
            segment.shared.push((offset, shared));
        }
        LogOffset::new(number, offset)
    }

    #[cold]
    fn add_segment(&mut self, length: usize) {
        if let Some(last) = self.segments.back_mut().filter(|last| last.pinned > 0) {
            last.bytes.shrink_to_fit();
        }
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.clear();
        bytes.reserve_exact(length.max(self.segment_bytes));
        self.segments.push_back(Segment { bytes, ..Segment::default() });
    }

    /// The records of a channel that are still here, the newest first.
    pub fn records(&self, newest: LogOffset) -> impl Iterator<Item = RawRecord<'_>> {
        let mut next = newest;
        std::iter::from_fn(move || {
            let index = next.segment().checked_sub(self.dropped + 1)?;
            let segment = self.segments.get(index as usize)?;
            let offset = next.offset();
            let (link, rest) = segment.bytes[offset..].split_first_chunk::<LINK_LEN>()?;
            next = LogOffset(u64::from_le_bytes(*link));
            let bytes = &rest[..record::length(rest)];
            let shared = record::is_shared(bytes).then(|| {
                let index = segment.shared.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
                Some(&segment.shared[index].1)
            });
            Some(RawRecord { bytes, shared: shared.flatten() })
        })
    }

    /// Lists a channel that wants its records from some position on.
    pub fn register(&mut self, channel: Arc<Channel>, from: LogOffset) {
        let index = from.segment().saturating_sub(self.dropped + 1) as usize;
        let last = self.segments.len().saturating_sub(1);
        if let Some(segment) = self.segments.get_mut(index.min(last)) {
            segment.channels.push(channel);
        }
    }

    /// How many channels are listed.
    pub fn registered_count(&self) -> usize {
        self.segments.iter().map(|segment| segment.channels.len()).sum()
    }

    /// Takes a channel from the oldest list that has one. Call [`Log::check_in`] when it is listed again or kept.
    pub fn check_out(&mut self) -> Option<Arc<Channel>> {
        let channel = self.segments.iter_mut().find_map(|segment| segment.channels.pop())?;
        self.checked_out += 1;
        Some(channel)
    }

    /// The same for the oldest segment, if the log is full. If no channel wants anything there, it drops the segment.
    pub fn reclaim(&mut self) -> Option<Arc<Channel>> {
        if !self.is_full() {
            return None;
        }
        if self.spilled_bytes > self.segment_bytes / SPILL_DIVISOR && self.segment_limit < self.max_segments {
            // Most of it will be out of date soon.
            (self.segment_limit, self.spilled_bytes) = (self.segment_limit + 1, 0);
            return None;
        }
        let channel = self.segments.front_mut()?.channels.pop();
        match channel {
            Some(_) => self.checked_out += 1,
            None if self.checked_out == 0 => self.drop_oldest(),
            None => {}
        }
        channel
    }

    /// A channel that was taken from a list was looked at, and so many of its bytes are kept elsewhere now.
    pub fn check_in(&mut self, spilled_bytes: usize) {
        self.checked_out -= 1;
        self.spilled_bytes += spilled_bytes;
    }

    /// Whether the oldest segment should be dropped.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.segments.len() > self.segment_limit
    }

    /// Gives memory back, because there is little left.
    pub fn shrink(&mut self) {
        self.segment_limit = (self.segment_limit / 2).max(1);
        self.spare = Vec::new();
    }

    /// Has it drop segments from the first one on.
    #[cfg(test)]
    pub fn use_minimal_size(&mut self) {
        (self.segment_bytes, self.segment_limit, self.max_segments) = (MIN_SEGMENT_BYTES, 1, usize::MAX);
    }

    /// Whether there is no room for more than what channels cannot do without.
    pub fn is_under_pressure(&self) -> bool {
        self.segment_limit >= self.max_segments && self.spilled_bytes > self.segment_bytes / SPILL_DIVISOR
    }

    /// Whether a position is in the oldest segment, or before it.
    pub fn is_in_oldest_segment(&self, offset: LogOffset) -> bool {
        offset.segment() <= self.dropped + 1
    }

    /// Where the next record will be, or a little before.
    pub fn end(&self) -> LogOffset {
        LogOffset::new(self.dropped + self.segments.len() as u64, 0)
    }

    fn drop_oldest(&mut self) {
        let Some(Segment { bytes, pinned, .. }) = self.segments.pop_front() else { return };
        self.dropped += 1;
        self.pinned -= pinned;
        if bytes.capacity() == self.segment_bytes {
            self.spare = bytes;
        }
        let is_too_long = self.spilled_bytes == 0 && self.segment_limit > MIN_SEGMENTS || self.segment_limit > self.max_segments;
        self.segment_limit -= usize::from(is_too_long && self.segment_limit > 1);
        self.spilled_bytes = 0;
    }

    /// Memory used, in bytes.
    pub fn memory(&self) -> usize {
        self.segments.iter().map(|segment| segment.bytes.len()).sum::<usize>() + self.pinned
    }
}
