//! The bounded queue of bytes to one client or server. It does not know what drains it: a socket, an encrypted
//! session or a streaming response.
//!
//! There is one writer at a time. The caller that gets [`Push::Flush`] writes, or has a task write, until
//! [`Outbox::next`] has nothing more.

use crate::block::{Block, Encoded};
use crate::buffers;
use crate::memory;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::io::IoSlice;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::sync::Arc;

/// If the client's own bytes come first, only blocks of at least this size are queued by reference: those bytes
/// must become a block too. A guess, as [`crate::block::SHARE_FROM`].
const SEAL_FROM: usize = 16 << 10;

/// The most slices in one write. The system accepts 1,024; this is a guess at what fills a socket.
const MAX_SLICES: usize = 64;

/// One more slice is added to a write only below this length. A guess at half a millisecond.
const MAX_WRITE: usize = 1 << 20;

/// A power of two. A guess: the look costs as much as a short append.
const LOOK_EVERY: usize = 16 << 10;

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Push {
    /// Queued. Another caller writes it.
    Queued,
    /// Queued. This caller must have it written.
    Flush,
    /// The limit is exceeded. Nothing was queued, and nothing will be. Returned once.
    Overflow,
    /// The queue is closed.
    Closed,
}

impl Push {
    /// Whether the bytes will be written.
    #[inline]
    pub fn is_queued(self) -> bool {
        matches!(self, Push::Queued | Push::Flush)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writer {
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
    done: usize,
    tail: Vec<u8>,
    /// How many bytes are written of the next block, or of the tail.
    written: usize,
    left: usize,
}

impl Chunk {
    /// Bytes not yet written.
    pub fn left(&self) -> usize {
        self.left
    }

    /// All its slices. Call it before any of them is written.
    pub fn all(&self) -> Vec<&[u8]> {
        self.blocks.iter().flat_map(|block| block.slices()).chain([self.tail.as_slice()]).collect()
    }

    /// The first slices that are not written yet, and their length in bytes.
    pub fn slices(&self) -> (SmallVec<[IoSlice<'_>; 4]>, usize) {
        let (mut slices, mut length, mut skip) = (SmallVec::new(), 0, self.written);
        let blocks = self.blocks[self.done..].iter().flat_map(|block| block.slices());
        for slice in blocks.chain([self.tail.as_slice()]) {
            let skipped = skip.min(slice.len());
            skip -= skipped;
            if skipped < slice.len() {
                slices.push(IoSlice::new(&slice[skipped..]));
                length += slice.len() - skipped;
            }
            if slices.len() == MAX_SLICES || length >= MAX_WRITE {
                break;
            }
        }
        (slices, length)
    }

    /// Records that so many bytes were written.
    pub fn wrote(&mut self, bytes: usize) {
        self.left -= bytes;
        self.written += bytes;
        while let Some(block) = self.blocks.get(self.done).filter(|block| block.len() <= self.written) {
            self.written -= block.len();
            self.done += 1;
        }
    }
}

/// What the writer must do next.
#[derive(Debug)]
pub enum Next {
    /// Write this.
    Chunk(Chunk),
    /// Stop: everything is written.
    Nothing,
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
    writer: Writer,
    open: bool,
    /// Whether it is closed because it exceeded its limit.
    overflowed: bool,
    /// Whether queued bytes may have been dropped.
    discarded: bool,
    /// Whether the last message is queued.
    ended: bool,
    /// Whether it must not grow when memory is short.
    is_modest: bool,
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
        Outbox::with(max, true)
    }

    /// An empty queue for another server, for at most `max` bytes.
    pub fn of_server(max: usize) -> Self {
        Outbox::with(max, false)
    }

    fn with(max: usize, is_modest: bool) -> Self {
        let queue = Queue {
            blocks: Blocks::new(),
            tail: Vec::new(),
            length: 0,
            in_flight: 0,
            writer: Writer::Idle,
            open: true,
            overflowed: false,
            discarded: false,
            ended: false,
            is_modest,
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
    pub fn push(&self, encoded: &Encoded, messages: u64, pressed: &mut bool) -> Push {
        let mut queue = self.queue.lock();
        let push = queue.admit(encoded.len(), messages, pressed);
        match encoded {
            _ if !push.is_queued() => {}
            Encoded::Shared(block) if queue.tail.is_empty() || block.len() >= SEAL_FROM => {
                queue.seal();
                queue.blocks.push(block.clone());
            }
            _ => encoded.append_to(queue.own()),
        }
        push
    }

    /// Queues what a closure appends. `messages` says how many messages that are. Sets `pressed` if the queue is
    /// more than half full.
    #[inline]
    pub fn push_with(&self, messages: u64, pressed: &mut bool, write: impl FnOnce(&mut Vec<u8>)) -> Push {
        let mut queue = self.queue.lock();
        if !queue.open {
            return Push::Closed;
        }
        let before = queue.tail.len();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| write(queue.own()))) {
            // A partial message would corrupt the stream and the byte count.
            queue.tail.truncate(before);
            resume_unwind(panic);
        }
        let added = queue.tail.len() - before;
        if added == 0 {
            if before == 0 {
                buffers::give(std::mem::take(&mut queue.tail));
            }
            return Push::Queued;
        }
        let push = queue.admit(added, messages, pressed);
        if !push.is_queued() {
            queue.tail.truncate(before);
        }
        push
    }

    /// Closes the queue as if it had exceeded its limit, because too much waits for the client elsewhere.
    pub fn overflow(&self) -> Push {
        let mut queue = self.queue.lock();
        let more = queue.max + 1;
        queue.admit(more, 0, &mut false)
    }

    /// Closes the queue after a last message. `drop_queued` first drops everything that no writer has taken. That
    /// part starts at a message boundary, so the client can still read the last message.
    pub fn close(&self, drop_queued: bool, last: impl FnOnce(&mut Vec<u8>)) -> Push {
        let mut queue = self.queue.lock();
        if drop_queued {
            queue.empty();
        }
        (queue.open, queue.ended) = (false, true);
        let before = queue.tail.len();
        last(&mut queue.tail);
        queue.length += queue.tail.len() - before;
        queue.schedule()
    }

    /// The next chunk to write. Only the writer calls it: after [`Push::Flush`], and again after each chunk until
    /// nothing is left.
    pub fn next(&self, spent: Chunk) -> Next {
        if spent.tail.capacity() > 0 {
            buffers::give(spent.tail);
        }
        let mut queue = self.queue.lock();
        if queue.length == 0 {
            queue.in_flight = 0;
            queue.writer = Writer::Idle;
            return if queue.ended { Next::Ended } else { Next::Nothing };
        }
        let (blocks, tail) = (std::mem::take(&mut queue.blocks), std::mem::take(&mut queue.tail));
        queue.in_flight = std::mem::take(&mut queue.length);
        Next::Chunk(Chunk { blocks, done: 0, tail, written: 0, left: queue.in_flight })
    }

    /// The connection is broken. Drops everything and closes the queue.
    pub fn fail(&self) {
        let mut queue = self.queue.lock();
        queue.empty();
        queue.in_flight = 0;
        (queue.open, queue.ended) = (false, true);
        queue.writer = Writer::Idle;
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
    pub fn room(&self) -> usize {
        let queue = self.queue.lock();
        let left = queue.max.saturating_sub(queue.length + queue.in_flight);
        (left / 2).min(queue.max / 4).min(memory::share() / 2)
    }

    /// Returns how many bytes a reply that cannot be split may have. An eighth of the limit stays free for other output.
    pub fn room_for_one(&self) -> usize {
        let queue = self.queue.lock();
        (queue.max.min(memory::share()) / 8 * 7).saturating_sub(queue.length + queue.in_flight)
    }

    /// Whether a command that sends much should wait: the queue has a quarter of its limit, or half of its share of memory.
    pub fn is_filling(&self) -> bool {
        let queue = self.queue.lock();
        let share = if queue.is_modest { memory::share() } else { usize::MAX };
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
    fn admit(&mut self, more: usize, messages: u64, pressed: &mut bool) -> Push {
        if !self.open {
            return Push::Closed;
        }
        let total = self.length + self.in_flight + more;
        // The memory is looked at each time that the queue has grown by so much.
        let has_grown = (total ^ (total - more)) >= LOOK_EVERY;
        if total > self.max || has_grown && self.is_modest && !memory::may_hold(total) {
            self.open = false;
            self.overflowed = true;
            return Push::Overflow;
        }
        *pressed |= total > self.max / 2;
        self.messages += messages;
        self.length += more;
        self.schedule()
    }

    fn schedule(&mut self) -> Push {
        match std::mem::replace(&mut self.writer, Writer::Busy) {
            Writer::Idle => Push::Flush,
            Writer::Busy => Push::Queued,
        }
    }

    /// The buffer for the client's own bytes.
    #[inline]
    fn own(&mut self) -> &mut Vec<u8> {
        if self.tail.capacity() == 0 {
            self.tail = buffers::take();
        }
        &mut self.tail
    }

    /// Turns the client's own bytes into a block, so that another block can follow.
    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.blocks.push(Block::from(std::mem::take(&mut self.tail)).share());
        }
    }

    fn empty(&mut self) {
        self.discarded = true;
        self.blocks = Blocks::new();
        self.tail = Vec::new();
        self.length = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::SHARE_FROM;

    fn block(bytes: usize) -> Encoded {
        Encoded::new(Block::from(vec![b'x'; bytes]))
    }

    fn next(outbox: &Outbox, spent: Chunk) -> Option<Chunk> {
        match outbox.next(spent) {
            Next::Chunk(chunk) => Some(chunk),
            Next::Nothing | Next::Ended => None,
        }
    }

    fn text(chunk: &Chunk) -> Vec<u8> {
        chunk.slices().0.iter().flat_map(|slice| slice.to_vec()).collect()
    }

    #[test]
    fn one_writer_at_a_time_and_order_is_kept() {
        let (outbox, mut pressed) = (Outbox::new(100_000), false);
        assert_eq!(outbox.push(&block(SHARE_FROM), 1, &mut pressed), Push::Flush);
        assert_eq!(outbox.push_with(1, &mut pressed, |out| out.extend(b"own")), Push::Queued);
        let mut chunk = next(&outbox, Chunk::default()).expect("something to write");
        assert_eq!(outbox.push(&block(3), 2, &mut pressed), Push::Queued);
        assert_eq!(text(&chunk), [vec![b'x'; SHARE_FROM], b"own".to_vec()].concat());
        chunk.wrote(SHARE_FROM + 1);
        assert_eq!(text(&chunk), b"wn");
        let chunk = next(&outbox, chunk).expect("what came meanwhile");
        assert_eq!(text(&chunk), b"xxx");
        assert!(next(&outbox, chunk).is_none());
        assert_eq!((outbox.messages(), outbox.queued(), pressed), (4, 0, false));
        assert_eq!(outbox.push_with(0, &mut pressed, |out| out.push(b'a')), Push::Flush);
    }

    #[test]
    fn the_limit_includes_bytes_in_flight_and_overflow_is_reported_once() {
        let (outbox, mut pressed) = (Outbox::new(10_000), false);
        outbox.push(&block(4_000), 1, &mut pressed);
        let chunk = next(&outbox, Chunk::default()).expect("something to write");
        assert!(!pressed);
        outbox.push(&block(4_000), 1, &mut pressed);
        assert!(pressed);
        assert_eq!(outbox.push(&block(4_000), 1, &mut pressed), Push::Overflow);
        assert_eq!(outbox.push(&block(1), 1, &mut pressed), Push::Closed);
        // The writer may be done before the connection is closed with the reason.
        let outbox_of_reader = Outbox::new(1_000);
        outbox_of_reader.push(&block(600), 1, &mut pressed);
        let sent = next(&outbox_of_reader, Chunk::default()).expect("something to write");
        assert_eq!(outbox_of_reader.push(&block(600), 1, &mut pressed), Push::Overflow);
        assert!(matches!(outbox_of_reader.next(sent), Next::Nothing));
        assert_eq!(outbox_of_reader.close(true, |out| out.extend(b"bye")), Push::Flush);
        assert_eq!(outbox.close(true, |out| out.extend(b"bye")), Push::Queued);
        let chunk = next(&outbox, chunk).expect("the last words");
        assert_eq!(text(&chunk), b"bye");
        assert!(matches!(outbox.next(chunk), Next::Ended) && outbox.is_overflowed());
        assert_eq!(outbox.messages(), 2);
    }

    #[test]
    fn large_blocks_are_queued_by_reference_wherever_they_come() {
        let (outbox, mut pressed) = (Outbox::new(1 << 20), false);
        outbox.push(&block(SHARE_FROM), 1, &mut pressed);
        outbox.push(&block(SHARE_FROM), 1, &mut pressed);
        outbox.push_with(0, &mut pressed, |out| out.extend(b"own"));
        outbox.push(&block(SHARE_FROM), 1, &mut pressed);
        outbox.push(&block(SEAL_FROM), 1, &mut pressed);
        outbox.push_with(0, &mut pressed, |out| out.extend(b"more"));
        let mut chunk = next(&outbox, Chunk::default()).expect("something to write");
        let lengths: Vec<_> = chunk.slices().0.iter().map(|slice| slice.len()).collect();
        assert_eq!(lengths, [SHARE_FROM, SHARE_FROM, 3 + SHARE_FROM, SEAL_FROM, 4]);
        // All bytes are written once and in order, however the writes are split.
        let (whole, mut written) = (text(&chunk), Vec::new());
        for step in (1..).map(|n| n * 777) {
            let now: Vec<u8> = text(&chunk).into_iter().take(step).collect();
            chunk.wrote(now.len());
            written.extend(now);
            assert_eq!(chunk.left(), whole.len() - written.len());
            if chunk.left() == 0 {
                break;
            }
        }
        assert!(written == whole && next(&outbox, chunk).is_none());
    }

    #[test]
    fn a_reply_that_is_nothing_schedules_nothing() {
        let (outbox, mut pressed) = (Outbox::new(10), false);
        assert_eq!(outbox.push_with(0, &mut pressed, |_| {}), Push::Queued);
        assert_eq!(outbox.push_with(0, &mut pressed, |out| out.extend([0; 11])), Push::Overflow);
        assert_eq!(outbox.queued(), 0);
    }
}
