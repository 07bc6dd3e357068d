//! An append-only log of the recent messages of all channels, in arrival order.
//!
//! A single log keeps appends cache-friendly regardless of the number of channels. Each record
//! points to the previous record of its channel, so a channel only needs the offset of its newest
//! record.
//!
//! The log consists of segments, and drops the oldest when it is full. Each segment lists the
//! channels that may still need its records. Before the segment is dropped, [`super::History`]
//! *checks out* each of these channels (takes it off the list) and *spills* its records (copies
//! them to a per-channel buffer).

use super::record::{self, RawRecord, RecordParts};
use crate::channel::Channel;
use crate::outbox::buffers::SharedSlice;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum segment size, small enough that dropping a segment is cheap. A larger record gets its
/// own segment.
const MAX_SEGMENT_BYTES: usize = 1 << 20;
const MIN_SEGMENT_BYTES: usize = 1 << 10;
/// The initial segment limit. Measurements show that a short log stays in the CPU cache.
const MIN_SEGMENTS: usize = 8;
/// The log grows if the spilled bytes exceed the segment size divided by this number. Spilling a
/// record costs as much as several appends.
const SPILL_DIVISOR: usize = 8;
/// The log grows by its size divided by this number, so that it takes few spills to reach any size.
const GROWTH_DIVISOR: usize = 8;
/// The log shrinks once its contents were replaced this many times without a spill. Shrinking
/// sooner would make a busy channel alternate between fitting and being spilled.
const TURNOVERS_BEFORE_SHRINKING: usize = 4;

/// Size of the back pointer that precedes each record and holds the offset of the channel's
/// previous record.
const BACK_POINTER_LEN: usize = 8;

/// The location of a record: a segment number and a byte offset. The default value points to no
/// record.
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
struct LogSegment {
    bytes: Vec<u8>,
    /// Payloads stored by reference, with the offsets of their records.
    shared: Vec<(usize, SharedSlice)>,
    /// Total size of the receive buffers that `shared` keeps alive, in bytes.
    pinned_bytes: usize,
    /// Channels whose oldest unspilled record is in this segment or a later one, in the order of
    /// their registration.
    channels: VecDeque<Arc<Channel>>,
}

impl LogSegment {
    /// Returns the payload that the record at `offset` stores by reference.
    fn shared_at(&self, offset: usize) -> Option<&SharedSlice> {
        let index = self.shared.binary_search_by_key(&offset, |(at, _)| *at);
        Some(&self.shared[index.ok()?].1)
    }
}

/// The shared history log.
pub struct Log {
    segments: VecDeque<LogSegment>,
    /// Number of segments dropped so far. Segments are numbered from 1.
    dropped: u64,
    /// The buffer of the last dropped segment, for reuse.
    spare: Vec<u8>,
    /// The sum of `pinned_bytes` over all segments.
    pinned_bytes: usize,
    segment_bytes: usize,
    /// The current limit on the number of segments, which can grow up to `max_segments`.
    segment_limit: usize,
    pub max_segments: usize,
    /// Bytes spilled for lack of room since a segment was last dropped, less the bytes by which the
    /// log has grown since then.
    spill_debt: usize,
    /// Number of segments dropped since records were last spilled for lack of room.
    drops_without_spill: usize,
    /// Number of channels that are checked out. No segment is dropped until all are checked in
    /// again.
    checked_out: usize,
}

impl Log {
    /// Creates an empty log limited to `max_bytes`.
    pub fn new(max_bytes: usize) -> Log {
        // Scale the segments down so that a small log still has several.
        let segment_bytes = (max_bytes / 32).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES);
        Log {
            segments: VecDeque::new(),
            dropped: 0,
            spare: Vec::new(),
            pinned_bytes: 0,
            segment_bytes,
            segment_limit: MIN_SEGMENTS.min(max_bytes / segment_bytes),
            max_segments: max_bytes / segment_bytes,
            spill_debt: 0,
            drops_without_spill: 0,
            checked_out: 0,
        }
    }

    /// Appends a record and returns its offset. `previous` is the offset of the channel's previous
    /// record.
    #[inline]
    pub fn append(
        &mut self,
        previous: LogOffset,
        record: &RecordParts<'_>,
        shared: Option<SharedSlice>,
    ) -> LogOffset {
        let length = BACK_POINTER_LEN + record.len();
        let mut number = self.dropped + self.segments.len() as u64;
        let segment = match self.segments.back_mut() {
            Some(last)
                if last.bytes.capacity() - last.bytes.len() >= length
                    && last.pinned_bytes < self.segment_bytes =>
            {
                last
            }
            _ => {
                number += 1;
                self.add_segment(length);
                self.segments.back_mut().expect("a segment was just added")
            }
        };

        let offset = segment.bytes.len();
        segment.bytes.extend_from_slice(&previous.0.to_le_bytes());
        record.append_to(&mut segment.bytes);
        if let Some(shared) = shared {
            self.pinned_bytes += shared.pinned;
            segment.pinned_bytes += shared.pinned;
            segment.shared.push((offset, shared));
        }
        LogOffset::new(number, offset)
    }

    #[cold]
    fn add_segment(&mut self, length: usize) {
        if let Some(last) = self.segments.back_mut()
            && last.pinned_bytes > 0
        {
            last.bytes.shrink_to_fit();
        }
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.clear();
        bytes.reserve_exact(length.max(self.segment_bytes));
        self.segments.push_back(LogSegment {
            bytes,
            ..LogSegment::default()
        });
    }

    /// Returns a channel's records that are still in the log, from `newest` backward.
    pub fn records(&self, newest: LogOffset) -> impl Iterator<Item = RawRecord<'_>> {
        let mut next = newest;
        std::iter::from_fn(move || {
            let index = next.segment().checked_sub(self.dropped + 1)?;
            let segment = self.segments.get(index as usize)?;
            let offset = next.offset();
            let (back_pointer, rest) =
                segment.bytes[offset..].split_first_chunk::<BACK_POINTER_LEN>()?;
            next = LogOffset(u64::from_le_bytes(*back_pointer));
            let bytes = &rest[..record::length(rest)];
            let shared = if record::is_shared(bytes) {
                segment.shared_at(offset)
            } else {
                None
            };
            Some(RawRecord { bytes, shared })
        })
    }

    /// Registers a channel that needs its records from offset `from` onward.
    pub fn register(&mut self, channel: Arc<Channel>, from: LogOffset) {
        let index = from.segment().saturating_sub(self.dropped + 1) as usize;
        let last = self.segments.len().saturating_sub(1);
        if let Some(segment) = self.segments.get_mut(index.min(last)) {
            segment.channels.push_back(channel);
        }
    }

    /// Returns the number of registered channels.
    pub fn registered_count(&self) -> usize {
        self.segments
            .iter()
            .map(|segment| segment.channels.len())
            .sum()
    }

    /// Removes and returns the first channel of the oldest segment that has one. Call
    /// [`Log::check_in`] once the channel has been spilled or registered again.
    pub fn check_out(&mut self) -> Option<Arc<Channel>> {
        let channel = self
            .segments
            .iter_mut()
            .find_map(|segment| segment.channels.pop_front())?;
        self.checked_out += 1;
        Some(channel)
    }

    /// Like [`Log::check_out`], for the last channel of the newest segment that has one.
    pub fn check_out_newest(&mut self) -> Option<Arc<Channel>> {
        let mut segments = self.segments.iter_mut().rev();
        let channel = segments.find_map(|segment| segment.channels.pop_back())?;
        self.checked_out += 1;
        Some(channel)
    }

    /// Takes one step toward shrinking a full log.
    ///
    /// Checks out and returns a channel that is registered with the oldest segment. If none is
    /// left, drops that segment. If too much has been spilled, grows the log instead.
    pub fn reclaim(&mut self) -> Option<Arc<Channel>> {
        if !self.is_full() {
            return None;
        }
        if self.is_spilling_heavily() && self.segment_limit < self.max_segments {
            // Growing is cheaper than spilling records that will soon be superseded.
            let step = (self.segment_limit / GROWTH_DIVISOR).max(1);
            self.segment_limit = self.max_segments.min(self.segment_limit + step);
            self.spill_debt = self.spill_debt.saturating_sub(step * self.segment_bytes);
            return None;
        }
        let channel = self.segments.front_mut()?.channels.pop_back();
        match channel {
            Some(_) => self.checked_out += 1,
            None if self.checked_out == 0 => self.drop_oldest(),
            None => {}
        }
        channel
    }

    /// Ends the checkout of a channel. `spilled_bytes` is the size of the records that were spilled
    /// for it because the log was full.
    pub fn check_in(&mut self, spilled_bytes: usize) {
        self.checked_out -= 1;
        if spilled_bytes > 0 {
            self.spill_debt += spilled_bytes;
            self.drops_without_spill = 0;
        }
    }

    /// Returns `true` if the oldest segment should be dropped.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.segments.len() > self.segment_limit
    }

    /// Halves the segment limit to relieve memory pressure.
    pub fn shrink(&mut self) {
        self.segment_limit = (self.segment_limit / 2).max(1);
        self.spare = Vec::new();
    }

    /// Resets the size limit to one segment of the minimum size, so that tests exercise spilling.
    #[cfg(test)]
    pub fn use_minimal_size(&mut self) {
        (self.segment_bytes, self.segment_limit, self.max_segments) =
            (MIN_SEGMENT_BYTES, 1, usize::MAX);
    }

    /// Returns `true` if the log cannot grow and is spilling heavily.
    pub fn is_under_pressure(&self) -> bool {
        self.segment_limit >= self.max_segments && self.is_spilling_heavily()
    }

    fn is_spilling_heavily(&self) -> bool {
        self.spill_debt > self.segment_bytes / SPILL_DIVISOR
    }

    /// Returns `true` if `offset` lies in or before the oldest segment.
    pub fn is_in_oldest_segment(&self, offset: LogOffset) -> bool {
        offset.segment() <= self.dropped + 1
    }

    /// Returns the start of the newest segment, a lower bound for the offset of the next record.
    pub fn newest_segment_start(&self) -> LogOffset {
        LogOffset::new(self.dropped + self.segments.len() as u64, 0)
    }

    fn drop_oldest(&mut self) {
        let Some(segment) = self.segments.pop_front() else {
            return;
        };
        self.dropped += 1;
        self.pinned_bytes -= segment.pinned_bytes;
        if segment.bytes.capacity() == self.segment_bytes {
            self.spare = segment.bytes;
        }
        self.spill_debt = 0;
        self.drops_without_spill += 1;

        let is_oversized =
            self.drops_without_spill > TURNOVERS_BEFORE_SHRINKING * self.segment_limit;
        let should_shrink = is_oversized && self.segment_limit > MIN_SEGMENTS
            || self.segment_limit > self.max_segments;
        self.segment_limit -= usize::from(should_shrink && self.segment_limit > 1);
    }

    /// Returns the memory used, in bytes.
    pub fn memory(&self) -> usize {
        let lengths = self.segments.iter().map(|segment| segment.bytes.len());
        lengths.sum::<usize>() + self.pinned_bytes
    }
}
