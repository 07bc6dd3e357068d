//! The bounded queue of bytes to one client or server. It does not know what drains it: a socket, an encrypted
//! session or a streaming response.
//!
//! There is one writer at a time. The caller that gets [`PushResult::Flush`] writes, or has a task write, until
//! [`Outbox::next`] has nothing more.

use crate::block::{Block, EncodedBlock};
use crate::buffers;
use crate::memory;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::io::IoSlice;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::sync::Arc;

/// If the client's own bytes come first, only blocks of at least this size are queued by reference: those bytes
/// must become a block too. A guess, as [`crate::block::MIN_SHARED_LEN`].
const SEAL_THRESHOLD: usize = 16 << 10;

/// The most slices in one write. The system accepts 1,024; this is a guess at what fills a socket.
const MAX_SLICES: usize = 64;

/// One more slice is added to a write only below this length. A guess at half a millisecond.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// A power of two. A guess: the look costs as much as a short append.
const MEMORY_CHECK_INTERVAL: usize = 16 << 10;

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushResult {
    /// Queued. Another caller writes it.
    Queued,
    /// Queued. This caller must have it written.
    Flush,
    /// The limit is exceeded. Nothing was queued, and nothing will be. Returned once.
    Overflow,
    /// The queue is closed.
    Closed,
}

impl PushResult {
    /// Whether the bytes will be written.
    #[inline]
    pub fn is_queued(self) -> bool {
        matches!(self, PushResult::Queued | PushResult::Flush)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriterState {
    /// Nothing to write.
    Idle,
    /// A caller was told to write, or is writing.
    Busy,
}

/// Shared blocks. There are rarely more than two.
type Blocks = SmallVec<[Arc<Block>; 2]>;

/// What to write next: shared blocks, then the client's own bytes.
#[derive(Debug, Default)]
pub struct Chunk {
    blocks: Blocks,
    /// How many blocks are written.
    blocks_written: usize,
    tail: Vec<u8>,
    /// How many bytes are written of the next block, or of the tail.
    offset: usize,
    remaining: usize,
}

impl Chunk {
    /// Bytes not yet written.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// All its slices. Call it before any of them is written.
    pub fn all_slices(&self) -> Vec<&[u8]> {
        self.blocks.iter().flat_map(|block| block.slices()).chain([self.tail.as_slice()]).collect()
    }

    /// The first slices that are not written yet, and their length in bytes.
    pub fn slices(&self) -> (SmallVec<[IoSlice<'_>; 4]>, usize) {
        let (mut slices, mut length, mut skip) = (SmallVec::new(), 0, self.offset);
        let blocks = self.blocks[self.blocks_written..].iter().flat_map(|block| block.slices());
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

    /// Records that so many bytes were written.
    pub fn advance(&mut self, bytes: usize) {
        self.remaining -= bytes;
        self.offset += bytes;
        while let Some(block) = self.blocks.get(self.blocks_written).filter(|block| block.len() <= self.offset) {
            self.offset -= block.len();
            self.blocks_written += 1;
        }
    }
}

/// What the writer must do next.
#[derive(Debug)]
pub enum NextWrite {
    /// Write this.
    Chunk(Chunk),
    /// Stop: everything is written.
    Idle,
    /// Stop and end the stream: nothing more will be queued.
    Ended,
}

#[derive(Debug)]
struct Queue {
    blocks: Blocks,
    /// The client's own bytes, after the blocks.
    tail: Vec<u8>,
    /// Bytes in the blocks and the tail.
    length: usize,
    /// Bytes that the writer has taken.
    in_flight: usize,
    writer: WriterState,
    open: bool,
    /// Whether it is closed because it exceeded its limit.
    overflowed: bool,
    /// Whether queued bytes may have been dropped.
    discarded: bool,
    /// Whether the last message is queued.
    ended: bool,
    /// Whether it must not grow when memory is short.
    respects_memory_limit: bool,
    messages: u64,
    /// The most bytes that it holds.
    max: usize,
}

/// The queue to one client or server.
#[derive(Debug)]
pub struct Outbox {
    queue: Mutex<Queue>,
}

impl Outbox {
    /// An empty queue for a client, for at most `max` bytes, or less when memory is short.
    pub fn new(max: usize) -> Self {
        Outbox::with_options(max, true)
    }

    /// An empty queue for another server, for at most `max` bytes.
    pub fn for_peer(max: usize) -> Self {
        Outbox::with_options(max, false)
    }

    fn with_options(max: usize, respects_memory_limit: bool) -> Self {
        let queue = Queue {
            blocks: Blocks::new(),
            tail: Vec::new(),
            length: 0,
            in_flight: 0,
            writer: WriterState::Idle,
            open: true,
            overflowed: false,
            discarded: false,
            ended: false,
            respects_memory_limit,
            messages: 0,
            max,
        };
        Outbox { queue: Mutex::new(queue) }
    }

    /// The limit, in bytes.
    pub fn max(&self) -> usize {
        self.queue.lock().max
    }

    /// Changes the limit.
    pub fn set_max(&self, max: usize) {
        self.queue.lock().max = max;
    }

    /// Queues encoded messages. Sets `pressed` if the queue is more than half full.
    #[inline]
    pub fn push(&self, encoded: &EncodedBlock, messages: u64, congested: &mut bool) -> PushResult {
        let mut queue = self.queue.lock();
        let push = queue.admit(encoded.len(), messages, congested);
        match encoded {
            _ if !push.is_queued() => {}
            EncodedBlock::Shared(block) if queue.tail.is_empty() || block.len() >= SEAL_THRESHOLD => {
                queue.seal();
                queue.blocks.push(block.clone());
            }
            _ => encoded.append_to(queue.tail_mut()),
        }
        push
    }

    /// Queues what a closure appends. `messages` says how many messages that are. Sets `pressed` if the queue is
    /// more than half full.
    #[inline]
    pub fn push_with(&self, messages: u64, congested: &mut bool, write: impl FnOnce(&mut Vec<u8>)) -> PushResult {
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
        let push = queue.admit(added, messages, congested);
        if !push.is_queued() {
            queue.tail.truncate(before);
        }
        push
    }

    /// Closes the queue as if it had exceeded its limit, because too much waits for the client elsewhere.
    pub fn overflow(&self) -> PushResult {
        let mut queue = self.queue.lock();
        let excess = queue.max + 1;
        queue.admit(excess, 0, &mut false)
    }

    /// Closes the queue after a last message. `drop_queued` first drops everything that no writer has taken. That
    /// part starts at a message boundary, so the client can still read the last message.
    pub fn close(&self, drop_queued: bool, write_last: impl FnOnce(&mut Vec<u8>)) -> PushResult {
        let mut queue = self.queue.lock();
        if drop_queued {
            queue.discard();
        }
        (queue.open, queue.ended) = (false, true);
        let before = queue.tail.len();
        write_last(&mut queue.tail);
        queue.length += queue.tail.len() - before;
        queue.schedule()
    }

    /// The next chunk to write. Only the writer calls it: after [`PushResult::Flush`], and again after each chunk until
    /// nothing is left.
    pub fn next_chunk(&self, completed: Chunk) -> NextWrite {
        if completed.tail.capacity() > 0 {
            buffers::release(completed.tail);
        }
        let mut queue = self.queue.lock();
        if queue.length == 0 {
            queue.in_flight = 0;
            queue.writer = WriterState::Idle;
            return if queue.ended { NextWrite::Ended } else { NextWrite::Idle };
        }
        let (blocks, tail) = (std::mem::take(&mut queue.blocks), std::mem::take(&mut queue.tail));
        queue.in_flight = std::mem::take(&mut queue.length);
        NextWrite::Chunk(Chunk { blocks, blocks_written: 0, tail, offset: 0, remaining: queue.in_flight })
    }

    /// The connection is broken. Drops everything and closes the queue.
    pub fn fail(&self) {
        let mut queue = self.queue.lock();
        queue.discard();
        queue.in_flight = 0;
        (queue.open, queue.ended) = (false, true);
        queue.writer = WriterState::Idle;
    }

    /// Whether it is open.
    pub fn is_open(&self) -> bool {
        self.queue.lock().open
    }

    /// Whether it was closed because it exceeded its limit.
    pub fn is_overflowed(&self) -> bool {
        self.queue.lock().overflowed
    }

    /// Returns whether queued bytes may have been dropped, because the connection broke or its client was too slow.
    pub fn has_discarded(&self) -> bool {
        self.queue.lock().discarded
    }

    /// Messages queued so far.
    pub fn messages(&self) -> u64 {
        self.queue.lock().messages
    }

    /// How long a reply may be, so that a client that reads everything is not closed.
    pub fn reply_capacity(&self) -> usize {
        let queue = self.queue.lock();
        let free = queue.max.saturating_sub(queue.length + queue.in_flight);
        (free / 2).min(queue.max / 4).min(memory::fair_share() / 2)
    }

    /// Returns how many bytes a reply that cannot be split may have. An eighth of the limit stays free for other output.
    pub fn max_reply_size(&self) -> usize {
        let queue = self.queue.lock();
        (queue.max.min(memory::fair_share()) / 8 * 7).saturating_sub(queue.length + queue.in_flight)
    }

    /// Whether a command that sends much should wait: the queue has a quarter of its limit, or half of its share of memory.
    pub fn is_backlogged(&self) -> bool {
        let queue = self.queue.lock();
        let share = if queue.respects_memory_limit { memory::fair_share() } else { usize::MAX };
        queue.open && queue.length + queue.in_flight > (queue.max / 4).min(share / 2)
    }

    /// Bytes queued and not yet known to be written.
    pub fn queued(&self) -> usize {
        let queue = self.queue.lock();
        queue.length + queue.in_flight
    }
}

impl Queue {
    /// Checks whether so many bytes fit, and counts them if they do.
    #[inline]
    fn admit(&mut self, bytes: usize, messages: u64, congested: &mut bool) -> PushResult {
        if !self.open {
            return PushResult::Closed;
        }
        let total = self.length + self.in_flight + bytes;
        // The memory is looked at each time that the queue has grown by so much.
        let crossed_interval = (total ^ (total - bytes)) >= MEMORY_CHECK_INTERVAL;
        if total > self.max || crossed_interval && self.respects_memory_limit && !memory::may_hold(total) {
            self.open = false;
            self.overflowed = true;
            return PushResult::Overflow;
        }
        *congested |= total > self.max / 2;
        self.messages += messages;
        self.length += bytes;
        self.schedule()
    }

    fn schedule(&mut self) -> PushResult {
        match std::mem::replace(&mut self.writer, WriterState::Busy) {
            WriterState::Idle => PushResult::Flush,
            WriterState::Busy => PushResult::Queued,
        }
    }

    /// The buffer for the client's own bytes.
    #[inline]
    fn tail_mut(&mut self) -> &mut Vec<u8> {
        if self.tail.capacity() == 0 {
            self.tail = buffers::acquire();
        }
        &mut self.tail
    }

    /// Turns the client's own bytes into a block, so that another block can follow.
    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.blocks.push(Block::from(std::mem::take(&mut self.tail)).into_shared());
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
    use crate::block::MIN_SHARED_LEN;

    fn block(bytes: usize) -> EncodedBlock {
        EncodedBlock::new(Block::from(vec![b'x'; bytes]))
    }

    fn next(outbox: &Outbox, completed: Chunk) -> Option<Chunk> {
        match outbox.next_chunk(completed) {
            NextWrite::Chunk(chunk) => Some(chunk),
            NextWrite::Idle | NextWrite::Ended => None,
        }
    }

    fn text(chunk: &Chunk) -> Vec<u8> {
        chunk.slices().0.iter().flat_map(|slice| slice.to_vec()).collect()
    }

    #[test]
    fn single_writer_preserves_order() {
        let (outbox, mut congested) = (Outbox::new(100_000), false);
        assert_eq!(outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested), PushResult::Flush);
        assert_eq!(outbox.push_with(1, &mut congested, |out| out.extend(b"own")), PushResult::Queued);
        let mut chunk = next(&outbox, Chunk::default()).expect("something to write");
        assert_eq!(outbox.push(&block(3), 2, &mut congested), PushResult::Queued);
        assert_eq!(text(&chunk), [vec![b'x'; MIN_SHARED_LEN], b"own".to_vec()].concat());
        chunk.advance(MIN_SHARED_LEN + 1);
        assert_eq!(text(&chunk), b"wn");
        let chunk = next(&outbox, chunk).expect("what came meanwhile");
        assert_eq!(text(&chunk), b"xxx");
        assert!(next(&outbox, chunk).is_none());
        assert_eq!((outbox.messages(), outbox.queued(), congested), (4, 0, false));
        assert_eq!(outbox.push_with(0, &mut congested, |out| out.push(b'a')), PushResult::Flush);
    }

    #[test]
    fn limit_counts_in_flight_bytes_and_overflows_once() {
        let (outbox, mut congested) = (Outbox::new(10_000), false);
        outbox.push(&block(4_000), 1, &mut congested);
        let chunk = next(&outbox, Chunk::default()).expect("something to write");
        assert!(!congested);
        outbox.push(&block(4_000), 1, &mut congested);
        assert!(congested);
        assert_eq!(outbox.push(&block(4_000), 1, &mut congested), PushResult::Overflow);
        assert_eq!(outbox.push(&block(1), 1, &mut congested), PushResult::Closed);
        // The writer may be done before the connection is closed with the reason.
        let drained_outbox = Outbox::new(1_000);
        drained_outbox.push(&block(600), 1, &mut congested);
        let sent = next(&drained_outbox, Chunk::default()).expect("something to write");
        assert_eq!(drained_outbox.push(&block(600), 1, &mut congested), PushResult::Overflow);
        assert!(matches!(drained_outbox.next_chunk(sent), NextWrite::Idle));
        assert_eq!(drained_outbox.close(true, |out| out.extend(b"bye")), PushResult::Flush);
        assert_eq!(outbox.close(true, |out| out.extend(b"bye")), PushResult::Queued);
        let chunk = next(&outbox, chunk).expect("the last words");
        assert_eq!(text(&chunk), b"bye");
        assert!(matches!(outbox.next_chunk(chunk), NextWrite::Ended) && outbox.is_overflowed());
        assert_eq!(outbox.messages(), 2);
    }

    #[test]
    fn large_blocks_are_always_queued_by_reference() {
        let (outbox, mut congested) = (Outbox::new(1 << 20), false);
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push_with(0, &mut congested, |out| out.extend(b"own"));
        outbox.push(&block(MIN_SHARED_LEN), 1, &mut congested);
        outbox.push(&block(SEAL_THRESHOLD), 1, &mut congested);
        outbox.push_with(0, &mut congested, |out| out.extend(b"more"));
        let mut chunk = next(&outbox, Chunk::default()).expect("something to write");
        let lengths: Vec<_> = chunk.slices().0.iter().map(|slice| slice.len()).collect();
        assert_eq!(lengths, [MIN_SHARED_LEN, MIN_SHARED_LEN, 3 + MIN_SHARED_LEN, SEAL_THRESHOLD, 4]);
        // All bytes are written once and in order, however the writes are split.
        let (whole, mut written) = (text(&chunk), Vec::new());
        for step in (1..).map(|n| n * 777) {
            let bytes: Vec<u8> = text(&chunk).into_iter().take(step).collect();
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
        let (outbox, mut congested) = (Outbox::new(10), false);
        assert_eq!(outbox.push_with(0, &mut congested, |_| {}), PushResult::Queued);
        assert_eq!(outbox.push_with(0, &mut congested, |out| out.extend([0; 11])), PushResult::Overflow);
        assert_eq!(outbox.queued(), 0);
    }
}
