//! The *outbox*: the bounded output queue of a client or peer (another server). It is independent
//! of the transport that drains it.
//!
//! The queue is a list of blocks, which may be shared with other outboxes, followed by a *tail*: a
//! private buffer that small messages are copied into.
//!
//! An outbox has one writer at a time. A caller that receives [`PushResult::Flush`] becomes the
//! writer, and must call [`Outbox::next_chunk`] (or have a task do so) until it returns no more
//! data.

pub mod block;
pub mod buffers;
pub mod format;
pub(crate) mod pipe;
pub(crate) mod size;
pub(crate) mod stream;

use crate::outbox::block::{Block, EncodedBlock};

use crate::quota::memory;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::io::IoSlice;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

/// If the tail is not empty, a block must have at least this many bytes to be queued by reference.
/// The threshold is higher than [`crate::outbox::block::MIN_SHARED_LEN`], because the tail must
/// first be sealed, that is, converted into a block.
const SEAL_THRESHOLD: usize = 16 << 10;

/// Maximum number of slices per vectored write. The OS accepts 1,024, but this is usually enough to
/// fill a socket buffer.
const MAX_SLICES: usize = 64;

/// A vectored write is limited to about this many bytes. Writing them takes about half a
/// millisecond.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// Queue growth between checks of the memory limit, in bytes. Must be a power of two.
const MEMORY_CHECK_INTERVAL: usize = 16 << 10;

/// The result of appending to an [`Outbox`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushResult {
    /// The data was queued, and a writer is already scheduled.
    Queued,
    /// The data was queued, and the caller must flush the outbox.
    Flush,
    /// The data would exceed the limit, so the outbox is now closed. Returned at most once.
    Overflow,
    /// The outbox was already closed.
    Closed,
}

impl PushResult {
    #[inline]
    pub fn is_queued(self) -> bool {
        matches!(self, PushResult::Queued | PushResult::Flush)
    }
}

/// A list of shared blocks, which rarely has more than two.
type Blocks = SmallVec<[Arc<Block>; 2]>;

/// Output handed to the writer: shared blocks, followed by a tail of unshared bytes.
#[derive(Debug, Default)]
pub struct Chunk {
    blocks: Blocks,
    blocks_written: usize,
    tail: Vec<u8>,
    /// Bytes already written of the current block, or of the tail.
    offset: usize,
    remaining: usize,
}

impl Chunk {
    /// Returns the number of bytes not yet written.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Returns the slices for the next vectored write, and their total length.
    pub fn slices(&self) -> (SmallVec<[IoSlice<'_>; 4]>, usize) {
        let mut slices = SmallVec::new();
        let mut length = 0;
        let mut skip = self.offset;
        let blocks = self.blocks[self.blocks_written..]
            .iter()
            .flat_map(|block| block.slices());
        for slice in blocks.chain([self.tail.as_slice()]) {
            let skipped = skip.min(slice.len());
            skip -= skipped;
            if skipped < slice.len() {
                slices.push(IoSlice::new(&slice[skipped..]));
                length += slice.len() - skipped;
            }
            if slices.len() == MAX_SLICES || length >= MAX_WRITE_BYTES {
                break;
            }
        }
        (slices, length)
    }

    /// Marks `bytes` more bytes as written.
    pub fn advance(&mut self, bytes: usize) {
        self.remaining -= bytes;
        self.offset += bytes;
        while let Some(block) = self.blocks.get(self.blocks_written)
            && block.len() <= self.offset
        {
            self.offset -= block.len();
            self.blocks_written += 1;
        }
    }
}

/// The result of [`Outbox::next_chunk`].
#[derive(Debug)]
pub enum NextWrite {
    Chunk(Chunk),
    /// The outbox is empty.
    Idle,
    /// The outbox is empty and closed, so the stream should be shut down.
    Ended,
}

#[derive(Debug, Default)]
struct OutboxQueue {
    blocks: Blocks,
    /// Unshared bytes that follow the blocks.
    tail: Vec<u8>,
    /// Bytes in the blocks and the tail.
    length: usize,
    /// Bytes handed to the writer and not yet confirmed.
    in_flight: usize,
    /// Whether a writer is scheduled or running.
    has_writer: bool,
    open: bool,
    /// Whether the queue was closed for exceeding its limit.
    overflowed: bool,
    /// Whether the queue was closed because its stream could not be written.
    write_failed: bool,
    /// Whether queued bytes may have been dropped.
    discarded: bool,
    /// Whether the final message has been queued.
    ended: bool,
    /// Whether the queue is also limited to [`memory::fair_share`], a fraction of the free memory.
    respects_memory_limit: bool,
    messages: u64,
    /// The size limit in bytes.
    max: usize,
}

/// The output queue of one client or peer.
#[derive(Debug)]
pub struct Outbox {
    queue: Mutex<OutboxQueue>,
}

impl Outbox {
    /// Creates a client's outbox. It is limited to `max` bytes, and to less when memory is low.
    pub fn new(max: usize) -> Self {
        Outbox::with_options(max, true)
    }

    /// Creates a peer's outbox, limited to `max` bytes regardless of memory pressure.
    pub fn for_peer(max: usize) -> Self {
        Outbox::with_options(max, false)
    }

    fn with_options(max: usize, respects_memory_limit: bool) -> Self {
        let queue = OutboxQueue {
            open: true,
            respects_memory_limit,
            max,
            ..OutboxQueue::default()
        };
        Outbox {
            queue: Mutex::new(queue),
        }
    }

    /// Returns the size limit in bytes.
    pub fn max(&self) -> usize {
        self.queue.lock().max
    }

    pub fn set_max(&self, max: usize) {
        self.queue.lock().max = max;
    }

    /// Queues encoded messages. Sets `congested` if the queue is more than half full.
    #[inline]
    pub fn push(&self, encoded: &EncodedBlock, messages: u64, congested: &mut bool) -> PushResult {
        let mut queue = self.queue.lock();
        let push = queue.try_reserve(encoded.len(), messages, congested);
        match encoded {
            _ if !push.is_queued() => {}
            EncodedBlock::Shared(block)
                if queue.tail.is_empty() || block.len() >= SEAL_THRESHOLD =>
            {
                queue.seal();
                queue.blocks.push(block.clone());
            }
            _ => encoded.append_to(queue.tail_mut()),
        }
        push
    }

    /// Queues the bytes that `write` appends, and adds `messages` to the message count. Sets
    /// `congested` if the queue is more than half full.
    #[inline]
    pub fn push_with(
        &self,
        messages: u64,
        congested: &mut bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> PushResult {
        let mut queue = self.queue.lock();
        if !queue.open {
            return PushResult::Closed;
        }

        let before = queue.tail.len();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| write(queue.tail_mut()))) {
            // A partial message would corrupt the stream and the byte count.
            queue.tail.truncate(before);
            resume_unwind(panic);
        }

        let added = queue.tail.len() - before;
        if added == 0 {
            if before == 0 {
                buffers::release(std::mem::take(&mut queue.tail));
            }
            return PushResult::Queued;
        }
        let push = queue.try_reserve(added, messages, congested);
        if !push.is_queued() {
            queue.tail.truncate(before);
        }
        push
    }

    /// Returns `true` if the outbox is open, and `bytes` more would not overflow it.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let queue = self.queue.lock();
        queue.open && queue.fits(bytes)
    }

    /// Closes the outbox as if it had overflowed. Used when too much data is buffered for the
    /// client elsewhere.
    pub fn overflow(&self) -> PushResult {
        let mut queue = self.queue.lock();
        let excess = queue.max + 1;
        queue.try_reserve(excess, 0, &mut false)
    }

    /// Queues a final message and closes the outbox.
    ///
    /// With `drop_queued`, data not yet handed to the writer is discarded first. That data starts
    /// at a message boundary, so the final message remains parsable.
    pub fn close(&self, drop_queued: bool, write_last: impl FnOnce(&mut Vec<u8>)) -> PushResult {
        let mut queue = self.queue.lock();
        if drop_queued {
            queue.discard();
        }
        (queue.open, queue.ended) = (false, true);
        let before = queue.tail.len();
        write_last(queue.tail_mut());
        queue.length += queue.tail.len() - before;
        queue.schedule()
    }

    /// Releases the `completed` chunk and returns the next one. Only the current writer may call
    /// this.
    pub fn next_chunk(&self, completed: Chunk) -> NextWrite {
        if completed.tail.capacity() > 0 {
            buffers::release(completed.tail);
        }

        let mut queue = self.queue.lock();
        if queue.length == 0 {
            queue.in_flight = 0;
            queue.has_writer = false;
            return if queue.ended {
                NextWrite::Ended
            } else {
                NextWrite::Idle
            };
        }

        let blocks = std::mem::take(&mut queue.blocks);
        let tail = std::mem::take(&mut queue.tail);
        queue.in_flight = std::mem::take(&mut queue.length);
        NextWrite::Chunk(Chunk {
            blocks,
            blocks_written: 0,
            tail,
            offset: 0,
            remaining: queue.in_flight,
        })
    }

    /// Discards all data and closes the outbox after a connection failure.
    pub fn fail(&self) {
        let mut queue = self.queue.lock();
        queue.discard();
        queue.in_flight = 0;
        (queue.open, queue.ended) = (false, true);
        queue.has_writer = false;
    }

    /// Like [`Outbox::fail`], after a write to the stream has failed.
    pub fn fail_write(&self) {
        let mut queue = self.queue.lock();
        queue.write_failed |= queue.open;
        drop(queue);
        self.fail();
    }

    /// Returns `true` if the outbox was open until a write to its stream failed.
    pub fn has_write_failed(&self) -> bool {
        self.queue.lock().write_failed
    }

    pub fn is_open(&self) -> bool {
        self.queue.lock().open
    }

    /// Returns `true` if the outbox was closed for exceeding its limit.
    pub fn is_overflowed(&self) -> bool {
        self.queue.lock().overflowed
    }

    /// Returns `true` if queued data may have been dropped, because the connection failed or the
    /// client was too slow.
    pub fn has_discarded(&self) -> bool {
        self.queue.lock().discarded
    }

    /// Returns the total number of messages ever queued.
    pub fn messages(&self) -> u64 {
        self.queue.lock().messages
    }

    /// Returns a reply size, in bytes, that will not overflow the outbox of a client that keeps
    /// reading.
    pub fn reply_capacity(&self) -> usize {
        let queue = self.queue.lock();
        let free = queue.max.saturating_sub(queue.length + queue.in_flight);
        (free / 2).min(queue.max / 4).min(memory::fair_share() / 2)
    }

    /// Returns the maximum size of a reply that cannot be split, in bytes. An eighth of the
    /// outbox's limit is reserved for other output.
    pub fn max_reply_size(&self) -> usize {
        let queue = self.queue.lock();
        (queue.max.min(memory::fair_share()) / 8 * 7).saturating_sub(queue.length + queue.in_flight)
    }

    /// Returns `true` if bulk output should pause: the queue exceeds a quarter of its limit or half
    /// of its fair share of memory.
    pub fn is_backlogged(&self) -> bool {
        let queue = self.queue.lock();
        let share = if queue.respects_memory_limit {
            memory::fair_share()
        } else {
            usize::MAX
        };
        queue.open && queue.length + queue.in_flight > (queue.max / 4).min(share / 2)
    }

    /// Returns the number of bytes that are queued or in flight.
    pub fn queued(&self) -> usize {
        let queue = self.queue.lock();
        queue.length + queue.in_flight
    }
}

impl OutboxQueue {
    /// Accounts for `bytes` additional bytes, or closes the queue if they do not fit.
    #[inline]
    fn try_reserve(&mut self, bytes: usize, messages: u64, congested: &mut bool) -> PushResult {
        if !self.open {
            return PushResult::Closed;
        }
        if !self.fits(bytes) {
            self.open = false;
            self.overflowed = true;
            return PushResult::Overflow;
        }

        self.messages += messages;
        self.length += bytes;
        *congested |= self.length + self.in_flight > self.max / 2;
        self.schedule()
    }

    /// Returns `true` if `bytes` more are within the size limit and the memory limit.
    #[inline]
    fn fits(&self, bytes: usize) -> bool {
        let total = self.length + self.in_flight + bytes;
        // Check the memory limit only when the size crosses a multiple of the interval. The XOR
        // then has a bit set at or above the interval's bit.
        let crossed_interval = (total ^ (total - bytes)) >= MEMORY_CHECK_INTERVAL;
        total <= self.max
            && (!crossed_interval || !self.respects_memory_limit || memory::may_hold(total))
    }

    /// Marks the outbox as having a writer. If it had none, the caller becomes the writer.
    fn schedule(&mut self) -> PushResult {
        if std::mem::replace(&mut self.has_writer, true) {
            PushResult::Queued
        } else {
            PushResult::Flush
        }
    }

    /// Returns the tail, backed by a pooled buffer if it had none.
    #[inline]
    fn tail_mut(&mut self) -> &mut Vec<u8> {
        if self.tail.capacity() == 0 {
            self.tail = buffers::acquire();
        }
        &mut self.tail
    }

    /// Converts the tail into a block, so that another block can follow it.
    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.blocks
                .push(Block::from(std::mem::take(&mut self.tail)).into_shared());
        }
    }

    fn discard(&mut self) {
        self.discarded = true;
        self.blocks = Blocks::new();
        self.tail = Vec::new();
        self.length = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::block::MIN_SHARED_LEN;

    fn block(bytes: usize) -> EncodedBlock {
        EncodedBlock::new(Block::from(vec![b'x'; bytes]))
    }

    fn next(outbox: &Outbox, completed: Chunk) -> Option<Chunk> {
        match outbox.next_chunk(completed) {
            NextWrite::Chunk(chunk) => Some(chunk),
            NextWrite::Idle | NextWrite::Ended => None,
        }
    }

    fn unwritten_bytes(chunk: &Chunk) -> Vec<u8> {
        chunk
            .slices()
            .0
            .iter()
            .flat_map(|slice| slice.to_vec())
            .collect()
    }

    #[test]
    fn closing_outboxes_does_not_grow_the_buffer_pool() {
        for _ in 0..100 {
            let outbox = Outbox::new(1 << 20);
            let _ = outbox.close(false, |out| out.extend_from_slice(b"bye"));
            let last = next(&outbox, Chunk::default()).expect("the final message is queued");
            assert!(next(&outbox, last).is_none());
        }
        let pooled =
            std::iter::repeat_with(buffers::acquire).take_while(|buffer| buffer.capacity() > 0);
        assert_eq!(pooled.count(), 1);
    }

    #[test]
    fn single_writer_preserves_order() {
        let outbox = Outbox::new(100_000);
        let mut congested = false;
        assert_eq!(
            outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested),
            PushResult::Flush
        );
        assert_eq!(
            outbox.push_with(1, &mut congested, |out| out.extend(b"own")),
            PushResult::Queued
        );
        let mut chunk = next(&outbox, Chunk::default()).expect("queued data");
        assert_eq!(
            outbox.push(&block(3), 2, &mut congested),
            PushResult::Queued
        );
        assert_eq!(
            unwritten_bytes(&chunk),
            [vec![b'x'; MIN_SHARED_LEN], b"own".to_vec()].concat()
        );
        chunk.advance(MIN_SHARED_LEN + 1);
        assert_eq!(unwritten_bytes(&chunk), b"wn");
        let chunk = next(&outbox, chunk).expect("data queued during the write");
        assert_eq!(unwritten_bytes(&chunk), b"xxx");
        assert!(next(&outbox, chunk).is_none());
        assert_eq!(
            (outbox.messages(), outbox.queued(), congested),
            (4, 0, false)
        );
        assert_eq!(
            outbox.push_with(0, &mut congested, |out| out.push(b'a')),
            PushResult::Flush
        );
    }

    #[test]
    fn in_flight_bytes_count_and_overflow_is_reported_once() {
        let outbox = Outbox::new(10_000);
        let mut congested = false;
        outbox.push(&block(4_000), 1, &mut congested);
        let chunk = next(&outbox, Chunk::default()).expect("queued data");
        assert!(!congested);
        outbox.push(&block(4_000), 1, &mut congested);
        assert!(congested);
        assert_eq!(
            outbox.push(&block(4_000), 1, &mut congested),
            PushResult::Overflow
        );
        assert_eq!(
            outbox.push(&block(1), 1, &mut congested),
            PushResult::Closed
        );
        // An overflowed outbox must not end before its final message is queued, even if the writer
        // drains it first.
        let drained_outbox = Outbox::new(1_000);
        drained_outbox.push(&block(600), 1, &mut congested);
        let sent = next(&drained_outbox, Chunk::default()).expect("queued data");
        assert_eq!(
            drained_outbox.push(&block(600), 1, &mut congested),
            PushResult::Overflow
        );
        assert!(matches!(drained_outbox.next_chunk(sent), NextWrite::Idle));
        assert_eq!(
            drained_outbox.close(true, |out| out.extend(b"bye")),
            PushResult::Flush
        );
        assert_eq!(
            outbox.close(true, |out| out.extend(b"bye")),
            PushResult::Queued
        );
        let chunk = next(&outbox, chunk).expect("final message");
        assert_eq!(unwritten_bytes(&chunk), b"bye");
        assert!(matches!(outbox.next_chunk(chunk), NextWrite::Ended) && outbox.is_overflowed());
        assert_eq!(outbox.messages(), 2);
    }

    #[test]
    fn large_blocks_are_always_queued_by_reference() {
        let outbox = Outbox::new(1 << 20);
        let mut congested = false;
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push_with(0, &mut congested, |out| out.extend(b"own"));
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push(&block(SEAL_THRESHOLD), 1, &mut congested);
        outbox.push_with(0, &mut congested, |out| out.extend(b"more"));
        let mut chunk = next(&outbox, Chunk::default()).expect("queued data");
        let lengths: Vec<_> = chunk.slices().0.iter().map(|slice| slice.len()).collect();
        assert_eq!(
            lengths,
            [
                MIN_SHARED_LEN,
                MIN_SHARED_LEN,
                3 + MIN_SHARED_LEN,
                SEAL_THRESHOLD,
                4
            ]
        );
        // All bytes are written once and in order, however the writes are split.
        let whole = unwritten_bytes(&chunk);
        let mut written = Vec::new();
        for step in (1..).map(|n| n * 777) {
            let bytes: Vec<u8> = unwritten_bytes(&chunk).into_iter().take(step).collect();
            chunk.advance(bytes.len());
            written.extend(bytes);
            assert_eq!(chunk.remaining(), whole.len() - written.len());
            if chunk.remaining() == 0 {
                break;
            }
        }
        assert!(written == whole && next(&outbox, chunk).is_none());
    }

    #[test]
    fn empty_reply_schedules_no_flush() {
        let outbox = Outbox::new(10);
        let mut congested = false;
        assert_eq!(
            outbox.push_with(0, &mut congested, |_| {}),
            PushResult::Queued
        );
        assert_eq!(
            outbox.push_with(0, &mut congested, |out| out.extend([0; 11])),
            PushResult::Overflow
        );
        assert_eq!(outbox.queued(), 0);
    }
}
