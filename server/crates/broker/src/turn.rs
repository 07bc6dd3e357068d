//! Per-turn state: the current time, the work budget, and the outboxes that need flushing.
//!
//! A turn is one scheduling slice of a connection. An outbox is the output queue of a client or of
//! a peer (another server). Each outbox is listed for flushing once, however many messages the turn
//! queued to it.

use crate::client::Client;
use crate::outbox::PushResult;
use crate::outbox::block::{Block, EncodedBlock};
use crate::routing::remote::Remote;
use crate::time::{Now, Rfc3339};
use hubbub_shared::clock;
use std::sync::Arc;
use std::time::Instant;

/// The work budget of one turn, in work units. It amounts to about a millisecond, which is enough
/// to queue a message for a thousand receivers or to write a few hundred kilobytes of replies.
pub const MAX_WORK: usize = 256 << 10;
/// Approximate duration of one work unit.
pub const NANOS_PER_WORK_UNIT: usize = 4;
/// The cost of visiting one entry of a list or an index, in work units.
pub const ENTRY_COST: usize = 64;
/// Number of commands between clock reads. Measuring the elapsed time catches commands that cost
/// more than estimated, but each read takes about 20 ns.
const COMMANDS_PER_CLOCK_CHECK: u8 = 4;
/// Fixed cost of queueing to one outbox, in work units.
const ENQUEUE_COST: usize = 256;

/// Capacity of the largest buffer that is retained for reuse, in bytes.
const MAX_SPARE_CAPACITY: usize = 1 << 20;

/// The clients and peers whose outboxes need flushing.
#[derive(Default)]
pub struct DirtyOutboxes {
    pub clients: Vec<Arc<Client>>,
    pub peers: Vec<Arc<dyn Remote>>,
}

impl DirtyOutboxes {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.peers.is_empty()
    }
}

/// The state of one turn (a scheduling slice of a connection).
pub struct TurnContext {
    /// The time at which the turn started.
    pub now: Now,
    /// `now`, formatted for the wire.
    pub timestamp: Rfc3339,
    /// Whether any receiver's outbox is more than half full, which calls for backpressure.
    pub congested: bool,
    /// Work done so far. One unit is roughly the time needed to write one byte of a reply.
    work: usize,
    /// The work budget.
    max_work: usize,
    /// The start of the turn, and the number of commands since the last clock read. `None` until
    /// [`TurnContext::start_timing`] is called.
    clock: Option<(Instant, u8)>,
    /// Total bytes queued to all receivers.
    pub bytes_queued: usize,
    dirty: DirtyOutboxes,
    spare_buffer: Vec<u8>,
    /// Messages published by clients and not yet added to the server's counters.
    pub messages_in: u64,
    /// Messages queued to clients and not yet added to the server's counters.
    pub messages_out: u64,
}

impl TurnContext {
    pub fn new(now: Now) -> Self {
        TurnContext {
            now,
            timestamp: now.rfc3339(),
            congested: false,
            work: 0,
            max_work: MAX_WORK,
            clock: None,
            bytes_queued: 0,
            dirty: DirtyOutboxes::default(),
            spare_buffer: Vec::new(),
            messages_in: 0,
            messages_out: 0,
        }
    }

    /// Charges `work` units to the turn. Queueing output is charged automatically.
    #[inline]
    pub fn consume_budget(&mut self, work: usize) {
        self.work = self.work.saturating_add(work);
    }

    /// Returns the work units consumed so far.
    #[inline]
    pub fn work(&self) -> usize {
        self.work
    }

    /// Sets the work budget. Used to shorten turns when many connections are busy.
    pub fn limit_work(&mut self, max: usize) {
        self.max_work = max;
    }

    /// Returns `true` if the budget is lower than [`MAX_WORK`].
    pub fn is_limited(&self) -> bool {
        self.max_work < MAX_WORK
    }

    /// Makes the time elapsed since the start of the turn count against the budget.
    pub fn start_timing(&mut self) {
        self.clock = Some((self.now.instant, 0));
    }

    /// Counts a finished command, and charges the elapsed time after every few commands.
    #[inline]
    pub fn record_command(&mut self) {
        let Some((_, commands)) = &mut self.clock else {
            return;
        };
        *commands += 1;
        if *commands == COMMANDS_PER_CLOCK_CHECK {
            *commands = 0;
            self.charge_elapsed();
        }
    }

    /// Raises the consumed work to at least the equivalent of the time elapsed in this turn. Has no
    /// effect before [`TurnContext::start_timing`].
    pub fn charge_elapsed(&mut self) {
        if let Some((started, _)) = self.clock {
            self.work = self
                .work
                .max(clock::since(started).as_nanos() as usize / NANOS_PER_WORK_UNIT);
        }
    }

    /// Returns `true` if the budget is exhausted and other connections should run.
    #[inline]
    pub fn should_yield(&self) -> bool {
        self.work > self.max_work
    }

    /// Handles the result of appending to a client's outbox. Returns `true` if the data was queued.
    #[inline]
    pub fn record_push(&mut self, client: &Arc<Client>, push: PushResult) -> bool {
        match push {
            PushResult::Queued | PushResult::Closed => {}
            PushResult::Flush => self.dirty.clients.push(client.clone()),
            // Many clients may overflow together, so each is closed by its own task in a separate
            // turn.
            PushResult::Overflow => client.waker.wake(),
        }
        push.is_queued()
    }

    /// Queues encoded messages to a client. Returns `true` if they were queued.
    #[inline]
    pub fn send_to_client(
        &mut self,
        client: &Arc<Client>,
        encoded: &EncodedBlock,
        messages: u64,
    ) -> bool {
        let push = client.outbox.push(encoded, messages, &mut self.congested);
        self.work += ENQUEUE_COST;
        self.bytes_queued += encoded.len();
        self.record_push(client, push)
    }

    /// Lets `write` append directly to a client's outbox. Returns `true` if the data was queued.
    #[inline]
    pub fn write(
        &mut self,
        client: &Arc<Client>,
        messages: u64,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let mut length = 0;
        let push = client
            .outbox
            .push_with(messages, &mut self.congested, |out| {
                let before = out.len();
                write(out);
                length = out.len() - before;
            });
        self.work += ENQUEUE_COST + length;
        self.bytes_queued += length;
        self.record_push(client, push)
    }

    /// Queues encoded data to a peer. If the outbox overflows, the task that serves the peer's
    /// connection is woken to close it.
    pub fn send_to_peer(&mut self, peer: &Arc<dyn Remote>, encoded: &EncodedBlock) {
        let push = peer.outbox().push(encoded, 0, &mut self.congested);
        self.record_peer_push(peer, push);
    }

    /// Lets `write` append directly to a peer's outbox.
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

    /// Returns an empty block, reusing the last recycled buffer if there is one.
    #[inline]
    pub fn new_block(&mut self) -> Block {
        let mut bytes = std::mem::take(&mut self.spare_buffer);
        bytes.clear();
        Block::from(bytes)
    }

    /// Retains a block's buffer for reuse, unless an outbox still references it.
    #[inline]
    pub fn recycle(&mut self, encoded: EncodedBlock) {
        if let Some(bytes) = encoded
            .into_buffer()
            .filter(|b| b.capacity() <= MAX_SPARE_CAPACITY)
        {
            self.spare_buffer = bytes;
        }
    }

    /// Removes a client from the list of outboxes to flush. Returns `true` if it was listed, in
    /// which case the caller must flush its outbox.
    pub fn take_dirty(&mut self, client: &Arc<Client>) -> bool {
        let index = self
            .dirty
            .clients
            .iter()
            .rposition(|other| Arc::ptr_eq(other, client));
        index
            .map(|index| self.dirty.clients.remove(index))
            .is_some()
    }

    /// Consumes the context and returns the outboxes that need flushing.
    pub fn into_dirty(self) -> DirtyOutboxes {
        self.dirty
    }
}
