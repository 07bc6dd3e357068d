//! Collects the work that a batch of commands leaves behind: outboxes that have something to write, and slow
//! consumers. Each receiver is listed once, however many messages the batch queued to it.

use crate::block::{Block, Encoded};
use crate::client::Client;
use crate::outbox::Push;
use crate::remote::Remote;
use crate::time::{Now, Stamp};
use std::sync::Arc;
use std::time::Instant;

/// Work after which a batch ends, even if there is more to do, so that other clients get their turn. A guess at a
/// millisecond: a thousand receivers, or some hundred kilobytes of replies.
pub const MAX_WORK: usize = 256 << 10;
/// Roughly how long one unit of work takes.
pub const NANOSECONDS_A_UNIT: usize = 4;
/// How many commands run before the batch looks at the clock, in case one took longer than what it counts. The clock
/// costs some 20 ns.
const COMMANDS_A_LOOK: u8 = 4;
/// The cost of queueing to one receiver, or of one small reply, not counting its bytes.
const STEP: usize = 256;

/// The largest buffer that is kept for reuse. A guess.
const SPARE_CAPACITY: usize = 1 << 20;

/// Everything that has something to write.
#[derive(Default)]
pub struct Dirty {
    /// Clients.
    pub clients: Vec<Arc<Client>>,
    /// Other servers.
    pub servers: Vec<Arc<dyn Remote>>,
}

impl Dirty {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.servers.is_empty()
    }
}

/// The state of one batch.
pub struct Batch {
    /// The time of the batch. The clocks are read once for it.
    pub now: Now,
    /// The same time as text.
    pub stamp: Stamp,
    /// Whether a receiver's queue is more than half full.
    pub pressed: bool,
    /// Counts the consumer groups that publishes have matched. A publisher that raises it must enqueue their jobs.
    pub matched_groups: usize,
    /// The work done so far. One unit is about the time that it takes to write one byte of a reply.
    work: usize,
    /// The work after which the batch is long.
    max_work: usize,
    /// When it began, and how many commands ran since it last looked at the clock. Simulations have no such clock.
    clock: Option<(Instant, u8)>,
    /// Bytes queued, added up over the receivers.
    pub bytes: usize,
    dirty: Dirty,
    spare: Vec<u8>,
    /// Messages that clients published, not yet added to `stats`.
    pub messages_in: u64,
    /// Messages that were queued, not yet added to `stats`.
    pub messages_out: u64,
}

impl Batch {
    /// An empty batch.
    pub fn new(now: Now) -> Self {
        Batch {
            now,
            stamp: now.stamp(),
            pressed: false,
            matched_groups: 0,
            work: 0,
            max_work: MAX_WORK,
            clock: None,
            bytes: 0,
            dirty: Dirty::default(),
            spare: Vec::new(),
            messages_in: 0,
            messages_out: 0,
        }
    }

    /// Adds work that does not show in the length of what was queued.
    pub fn worked(&mut self, work: usize) {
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
    pub fn watch_clock(&mut self) {
        self.clock = Some((self.now.instant, 0));
    }

    /// Counts a command by the time that it took, in case that is more than what it has counted itself.
    pub fn ran_command(&mut self) {
        let Some((_, commands)) = &mut self.clock else { return };
        *commands += 1;
        if *commands == COMMANDS_A_LOOK {
            *commands = 0;
            self.charge_elapsed();
        }
    }

    /// Raises the work to the time since the batch began, if it watches the clock.
    pub fn charge_elapsed(&mut self) {
        if let Some((started, _)) = self.clock {
            self.work = self.work.max(started.elapsed().as_nanos() as usize / NANOSECONDS_A_UNIT);
        }
    }

    /// Whether the batch should end, so that other clients get their turn.
    #[inline]
    pub fn is_long(&self) -> bool {
        self.work > self.max_work
    }

    /// Records the result of an append to a client's outbox. Returns whether it was queued.
    #[inline]
    pub fn pushed(&mut self, client: &Arc<Client>, push: Push) -> bool {
        match push {
            Push::Queued | Push::Closed => {}
            Push::Flush => self.dirty.clients.push(client.clone()),
            // Its connection closes it, in a batch of its own: many clients may overflow at once.
            Push::Overflow => client.task.wake(),
        }
        push.is_queued()
    }

    /// Queues encoded messages to a client. Returns whether they were queued.
    #[inline]
    pub fn deliver(&mut self, client: &Arc<Client>, encoded: &Encoded, messages: u64) -> bool {
        let push = client.outbox.push(encoded, messages, &mut self.pressed);
        self.work += STEP;
        self.bytes += encoded.len();
        self.pushed(client, push)
    }

    /// Queues what a closure appends. Returns whether it was queued.
    #[inline]
    pub fn write(&mut self, client: &Arc<Client>, messages: u64, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut length = 0;
        let push = client.outbox.push_with(messages, &mut self.pressed, |out| {
            let before = out.len();
            write(out);
            length = out.len() - before;
        });
        self.work += STEP + length;
        self.bytes += length;
        self.pushed(client, push)
    }

    /// Queues something to another server. If that exceeds the bound, the link's task closes the link.
    pub fn send(&mut self, server: &Arc<dyn Remote>, encoded: &Encoded) {
        let push = server.outbox().push(encoded, 0, &mut self.pressed);
        self.sent(server, push);
    }

    /// Queues what a closure appends to another server.
    pub fn write_to(&mut self, server: &Arc<dyn Remote>, write: impl FnOnce(&mut Vec<u8>)) {
        let push = server.outbox().push_with(0, &mut self.pressed, write);
        self.sent(server, push);
    }

    fn sent(&mut self, server: &Arc<dyn Remote>, push: Push) {
        self.work += STEP;
        match push {
            Push::Queued | Push::Closed => {}
            Push::Flush => self.dirty.servers.push(server.clone()),
            Push::Overflow => server.wake(),
        }
    }

    /// An empty block. It reuses the buffer of the last one if no receiver holds it any more.
    #[inline]
    pub fn block(&mut self) -> Block {
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.clear();
        Block::from(bytes)
    }

    /// Takes back the buffer of a block after it was queued to all receivers.
    #[inline]
    pub fn reuse(&mut self, encoded: Encoded) {
        if let Some(bytes) = encoded.into_buffer().filter(|b| b.capacity() <= SPARE_CAPACITY) {
            self.spare = bytes;
        }
    }

    /// Removes a client from the receivers. If it was one, the caller must flush its outbox.
    pub fn take_receiver(&mut self, client: &Arc<Client>) -> bool {
        let index = self.dirty.clients.iter().rposition(|other| Arc::ptr_eq(other, client));
        index.map(|index| self.dirty.clients.remove(index)).is_some()
    }

    /// Ends the batch and returns what has something to write.
    pub fn into_dirty(self) -> Dirty {
        self.dirty
    }
}
