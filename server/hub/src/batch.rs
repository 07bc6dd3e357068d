//! Collects the work that a batch of commands leaves behind: outboxes that have something to write, and slow
//! consumers. Each receiver is listed once, however many messages the batch queued to it.

use crate::block::{Block, EncodedBlock};
use crate::client::Client;
use crate::outbox::PushResult;
use crate::remote::Remote;
use crate::time::{Now, Timestamp};
use std::sync::Arc;
use std::time::Instant;

/// Work after which a batch ends, even if there is more to do, so that other clients get their turn. A guess at a
/// millisecond: a thousand receivers, or some hundred kilobytes of replies.
pub const MAX_WORK: usize = 256 << 10;
/// Roughly how long one unit of work takes.
pub const NANOS_PER_WORK_UNIT: usize = 4;
/// How many commands run before the batch looks at the clock, in case one took longer than what it counts. The clock
/// costs some 20 ns.
const COMMANDS_PER_CLOCK_CHECK: u8 = 4;
/// The cost of queueing to one receiver, or of one small reply, not counting its bytes.
const ENQUEUE_COST: usize = 256;

/// The largest buffer that is kept for reuse. A guess.
const MAX_SPARE_CAPACITY: usize = 1 << 20;

/// Everything that has something to write.
#[derive(Default)]
pub struct DirtyOutboxes {
    /// Clients.
    pub clients: Vec<Arc<Client>>,
    /// Other servers.
    pub peers: Vec<Arc<dyn Remote>>,
}

impl DirtyOutboxes {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.peers.is_empty()
    }
}

/// The state of one batch.
pub struct TurnContext {
    /// The time of the batch. The clocks are read once for it.
    pub now: Now,
    /// The same time as text.
    pub timestamp: Timestamp,
    /// Whether a receiver's queue is more than half full.
    pub congested: bool,
    /// Counts the consumer groups that publishes have matched. A publisher that raises it must enqueue their jobs.
    pub matched_groups: usize,
    /// The work done so far. One unit is about the time that it takes to write one byte of a reply.
    work: usize,
    /// The work after which the batch is long.
    max_work: usize,
    /// When it began, and how many commands ran since it last looked at the clock. Simulations have no such clock.
    clock: Option<(Instant, u8)>,
    /// Bytes queued, added up over the receivers.
    pub bytes_queued: usize,
    dirty: DirtyOutboxes,
    spare: Vec<u8>,
    /// Messages that clients published, not yet added to `stats`.
    pub messages_in: u64,
    /// Messages that were queued, not yet added to `stats`.
    pub messages_out: u64,
}

impl TurnContext {
    /// An empty batch.
    pub fn new(now: Now) -> Self {
        TurnContext {
            now,
            timestamp: now.timestamp(),
            congested: false,
            matched_groups: 0,
            work: 0,
            max_work: MAX_WORK,
            clock: None,
            bytes_queued: 0,
            dirty: DirtyOutboxes::default(),
            spare: Vec::new(),
            messages_in: 0,
            messages_out: 0,
        }
    }

    /// Adds work that does not show in the length of what was queued.
    pub fn consume_budget(&mut self, work: usize) {
        self.work = self.work.saturating_add(work);
    }

    /// The work done so far.
    #[inline]
    pub fn work(&self) -> usize {
        self.work
    }

    /// Makes it end earlier, because others have much to do too.
    pub fn limit_work(&mut self, max: usize) {
        self.max_work = max;
    }

    /// Whether it must end earlier than usual.
    pub fn is_limited(&self) -> bool {
        self.max_work < MAX_WORK
    }

    /// Measures from now on how long the commands take.
    pub fn start_timing(&mut self) {
        self.clock = Some((self.now.instant, 0));
    }

    /// Counts a command by the time that it took, in case that is more than what it has counted itself.
    pub fn record_command(&mut self) {
        let Some((_, commands)) = &mut self.clock else { return };
        *commands += 1;
        if *commands == COMMANDS_PER_CLOCK_CHECK {
            *commands = 0;
            self.charge_elapsed();
        }
    }

    /// Raises the work to the time since the batch began, if it watches the clock.
    pub fn charge_elapsed(&mut self) {
        if let Some((started, _)) = self.clock {
            self.work = self.work.max(started.elapsed().as_nanos() as usize / NANOS_PER_WORK_UNIT);
        }
    }

    /// Whether the batch should end, so that other clients get their turn.
    #[inline]
    pub fn should_yield(&self) -> bool {
        self.work > self.max_work
    }

    /// Records the result of an append to a client's outbox. Returns whether it was queued.
    #[inline]
    pub fn record_push(&mut self, client: &Arc<Client>, push: PushResult) -> bool {
        match push {
            PushResult::Queued | PushResult::Closed => {}
            PushResult::Flush => self.dirty.clients.push(client.clone()),
            // Its connection closes it, in a batch of its own: many clients may overflow at once.
            PushResult::Overflow => client.waker.wake(),
        }
        push.is_queued()
    }

    /// Queues encoded messages to a client. Returns whether they were queued.
    #[inline]
    pub fn deliver(&mut self, client: &Arc<Client>, encoded: &EncodedBlock, messages: u64) -> bool {
        let push = client.outbox.push(encoded, messages, &mut self.congested);
        self.work += ENQUEUE_COST;
        self.bytes_queued += encoded.len();
        self.record_push(client, push)
    }

    /// Queues what a closure appends. Returns whether it was queued.
    #[inline]
    pub fn write(&mut self, client: &Arc<Client>, messages: u64, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut length = 0;
        let push = client.outbox.push_with(messages, &mut self.congested, |out| {
            let before = out.len();
            write(out);
            length = out.len() - before;
        });
        self.work += ENQUEUE_COST + length;
        self.bytes_queued += length;
        self.record_push(client, push)
    }

    /// Queues something to another server. If that exceeds the bound, the link's task closes the link.
    pub fn send_to_peer(&mut self, peer: &Arc<dyn Remote>, encoded: &EncodedBlock) {
        let push = peer.outbox().push(encoded, 0, &mut self.congested);
        self.record_peer_push(peer, push);
    }

    /// Queues what a closure appends to another server.
    pub fn write_to_peer(&mut self, peer: &Arc<dyn Remote>, write: impl FnOnce(&mut Vec<u8>)) {
        let push = peer.outbox().push_with(0, &mut self.congested, write);
        self.record_peer_push(peer, push);
    }

    fn record_peer_push(&mut self, peer: &Arc<dyn Remote>, push: PushResult) {
        self.work += ENQUEUE_COST;
        match push {
            PushResult::Queued | PushResult::Closed => {}
            PushResult::Flush => self.dirty.peers.push(peer.clone()),
            PushResult::Overflow => peer.wake(),
        }
    }

    /// An empty block. It reuses the buffer of the last one if no receiver holds it any more.
    #[inline]
    pub fn new_block(&mut self) -> Block {
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.clear();
        Block::from(bytes)
    }

    /// Takes back the buffer of a block after it was queued to all receivers.
    #[inline]
    pub fn recycle(&mut self, encoded: EncodedBlock) {
        if let Some(bytes) = encoded.into_buffer().filter(|b| b.capacity() <= MAX_SPARE_CAPACITY) {
            self.spare = bytes;
        }
    }

    /// Removes a client from the receivers. If it was one, the caller must flush its outbox.
    pub fn take_dirty(&mut self, client: &Arc<Client>) -> bool {
        let index = self.dirty.clients.iter().rposition(|other| Arc::ptr_eq(other, client));
        index.map(|index| self.dirty.clients.remove(index)).is_some()
    }

    /// Ends the batch and returns what has something to write.
    pub fn into_dirty(self) -> DirtyOutboxes {
        self.dirty
    }
}
