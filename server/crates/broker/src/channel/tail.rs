//! Follows ("tails") the durable messages in their global order.
//!
//! The database assigns each durable message a *position* while it holds its commit lock. Positions
//! are values of the hybrid logical clock (HLC) that also generates message IDs. Every server
//! delivers durable messages in position order, across all channels.
//!
//! A batch arrives from a local commit or from another server. If it is next in order, it is
//! delivered immediately. Otherwise it is dropped, and the server catches up by reading the
//! database. The same mechanism recovers from a lost connection between servers, a server crash, or
//! a commit whose outcome is unknown.

use crate::client::Client;
use crate::message::MessageBatch;
use futures::task::AtomicWaker;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};

/// Maximum number of entries in `TailState::overtaken`, typically a few minutes' worth.
const MAX_OVERTAKEN: usize = 4_096;

/// Orders the delivery of durable messages. Must not be locked while a channel or client is locked.
#[derive(Default)]
pub struct Tail {
    origin: OnceLock<Arc<str>>,
    state: Mutex<TailState>,
    /// Whether the server must catch up from the database.
    is_behind: AtomicBool,
    catch_up_task: AtomicWaker,
}

/// The state of a [`Tail`]. Holding its lock blocks the delivery of durable messages.
#[derive(Default)]
pub struct TailState {
    position: Position,
    /// The highest HLC value assigned before this server started.
    started_after: Hlc,
    /// The local publishers of undelivered batches, in position order.
    publishers: VecDeque<LocalPublisher>,
    /// Batches that were overtaken, meaning that a message with a higher ID was delivered before
    /// them. Each entry holds the position just before the batch, and the highest HLC value that
    /// this server had seen when it delivered the batch.
    overtaken: VecDeque<(Position, Hlc)>,
    /// The *lagging* clients, which missed durable messages while the database was unavailable.
    /// Maps each client's key to a pair: the client, and the last position that it received.
    lagging: HashMap<u64, (Weak<Client>, Position)>,
}

/// The local connection that published a durable batch.
#[derive(Clone)]
pub struct LocalPublisher {
    /// The positions of the batch's messages.
    pub positions: Range<Position>,
    /// The name under which the batch was published.
    pub name: Arc<str>,
    pub client: Arc<Client>,
    /// Whether the publisher receives its own messages.
    pub echo: bool,
}

impl Tail {
    /// Initializes the tail with the database's last `position` and the current HLC value. Must be
    /// called before any client connects.
    pub fn start(&self, origin: &str, position: Position, hlc: Hlc) {
        let _ = self.origin.set(origin.into());
        *self.state.lock() = TailState {
            position,
            started_after: hlc,
            ..TailState::default()
        };
    }

    /// Returns the database's ID, which durable messages carry in their `origin` field. Returns
    /// `None` if the servers share no database.
    #[inline]
    pub fn origin(&self) -> Option<&Arc<str>> {
        self.origin.get()
    }

    /// Locks the state, waiting for any delivery in progress.
    pub fn lock(&self) -> MutexGuard<'_, TailState> {
        self.state.lock()
    }

    /// Wakes the task that catches up from the database.
    pub fn request_catch_up(&self) {
        self.is_behind.store(true, Ordering::Release);
        self.catch_up_task.wake();
    }

    /// Polls for a call to [`Tail::request_catch_up`].
    pub fn poll_behind(&self, context: &mut Context<'_>) -> Poll<()> {
        self.catch_up_task.register(context.waker());
        if self.is_behind.swap(false, Ordering::AcqRel) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl TailState {
    /// Returns the position up to which this server has delivered all durable messages.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the position up to which a client has received the durable messages of all its
    /// subscriptions.
    pub fn position_of(&self, client: &Client) -> Position {
        self.lagging
            .get(&client.key)
            .map_or(self.position, |(_, position)| *position)
    }

    /// Maps the HLC value of a non-durable message to a position, so that a client can resume from
    /// that message.
    ///
    /// All durable messages up to the returned position were delivered before the message at `hlc`.
    /// Returns `None` if that message predates the start of this server process.
    pub fn position_at(&self, hlc: Hlc) -> Option<Position> {
        let overtaken = self
            .overtaken
            .iter()
            .find(|(_, highest_seen)| hlc <= *highest_seen);
        (hlc > self.started_after).then(|| {
            overtaken
                .map_or(self.position, |(before, _)| *before)
                .min(Position::from_hlc(hlc))
        })
    }

    /// Registers the publisher of a batch. Call this before committing, because the catch-up task
    /// may read the batch from the database before the commit returns.
    pub fn add_publisher(&mut self, publisher: LocalPublisher) {
        self.publishers.push_back(publisher);
    }

    /// Unregisters the publisher of the batch that starts at `first`, after its transaction has
    /// failed.
    pub fn remove_publisher(&mut self, first: MessageId) {
        let first = Position::from_hlc(first.hlc);
        if let Ok(index) = self
            .publishers
            .binary_search_by_key(&first, |publisher| publisher.positions.start)
        {
            self.publishers.remove(index);
        }
    }

    /// Records that a client missed the durable messages after `position` because the database was
    /// unavailable.
    ///
    /// Delivering a later message would make the client resume after the gap and never receive the
    /// missed messages. The delivery of all durable messages therefore pauses until the client is
    /// closed.
    pub fn add_lagging(&mut self, client: &Arc<Client>, position: Position) {
        if self.lagging.len() == self.lagging.capacity() {
            self.lagging
                .retain(|_, (client, _)| client.strong_count() > 0);
        }
        let position = position.min(self.position_of(client));
        self.lagging
            .insert(client.key, (Arc::downgrade(client), position));
    }

    /// Returns the clients that have missed durable messages, with their keys. The caller must
    /// close each client and then call [`TailState::remove_lagging`].
    pub fn lagging(&self) -> Vec<(u64, Option<Arc<Client>>)> {
        self.lagging
            .iter()
            .map(|(key, (client, _))| (*key, client.upgrade()))
            .collect()
    }

    pub fn remove_lagging(&mut self, key: u64) {
        self.lagging.remove(&key);
    }

    /// Advances to `position`. The caller guarantees that no undelivered messages lie between
    /// `previous` and `position`.
    ///
    /// Returns `false`, and does not advance, if delivery has not reached `previous` or any client
    /// is lagging.
    pub fn try_advance_to(&mut self, previous: Position, position: Position) -> bool {
        if previous > self.position || !self.lagging.is_empty() {
            return false;
        }
        self.position = self.position.max(position);
        true
    }

    /// Advances past a batch. Returns the number of its messages that were already delivered, and
    /// its local publisher. Returns `None` if the batch cannot be delivered yet.
    ///
    /// `last_hlc` is the highest HLC value that this server has seen.
    pub(crate) fn advance(
        &mut self,
        batch: &MessageBatch<'_>,
        last_hlc: Hlc,
    ) -> Option<(usize, Option<LocalPublisher>)> {
        let before = self.position;
        let first = Position::from_hlc(batch.first_id.hlc);
        let last = first + batch.items.len().saturating_sub(1) as u64;
        if !self.try_advance_to(batch.previous_position, last) {
            return None;
        }
        if last <= before {
            return Some((batch.items.len(), None));
        }

        if last_hlc > last.hlc() {
            if self.overtaken.len() == MAX_OVERTAKEN {
                self.overtaken.pop_front();
            }
            self.overtaken.push_back((before, last_hlc));
        }

        while self
            .publishers
            .pop_front_if(|publisher| publisher.positions.end <= first)
            .is_some()
        {}
        // Compare the name too: after a rollback, another server may have reused the same
        // positions.
        let matches_batch = |publisher: &&LocalPublisher| {
            publisher.positions.contains(&first) && *publisher.name == *batch.from
        };
        let publisher = self.publishers.front().filter(matches_batch).cloned();
        while self
            .publishers
            .pop_front_if(|publisher| publisher.positions.end <= last + 1)
            .is_some()
        {}
        Some(((before + 1).distance_from(first) as usize, publisher))
    }

    /// Returns the next boundary between locally published batches: the end of the batch that
    /// contains `position`, or else the start of the next batch.
    pub fn batch_boundary(&self, position: Position) -> Option<Position> {
        let next = self
            .publishers
            .iter()
            .map(|publisher| &publisher.positions)
            .find(|positions| position < positions.end)?;
        Some(if position < next.start {
            next.start
        } else {
            next.end
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Item, Rfc3339};
    use hubbub_shared::Timestamp;
    use hubbub_shared::encoding::Payload;
    use hubbub_shared::message::Seq;

    /// Advances past a batch of three messages, and returns how many were already delivered.
    fn advance(
        tail: &mut TailState,
        previous_position: u64,
        first: u64,
        last_hlc: u64,
    ) -> Option<usize> {
        let items = [(); 3].map(|()| Item::new(Payload::Text("x")));
        let batch = MessageBatch {
            channel: "ops",
            origin: "hub-1",
            from: "ann",
            at: &Rfc3339::new(Timestamp::EPOCH),
            first_seq: Seq::new(1),
            first_id: MessageId::durable(Position::new(first)),
            items: &items,
            idempotency_keys: &[],
            previous_position: Position::new(previous_position),
        };
        tail.advance(&batch, Hlc::new(last_hlc))
            .map(|(delivered, _)| delivered)
    }

    #[test]
    fn messages_are_delivered_once_in_order() {
        let mut tail = TailState::default();
        assert_eq!(advance(&mut tail, 12, 20, 0), None);
        assert_eq!(advance(&mut tail, 0, 10, 0), Some(0));
        assert_eq!(advance(&mut tail, 0, 10, 0), Some(3));

        // A page read from the database ended in the middle of the next batch.
        assert!(tail.try_advance_to(Position::new(12), Position::new(20)));
        assert_eq!(
            (advance(&mut tail, 12, 20, 0), tail.position().get()),
            (Some(1), 22)
        );
    }

    #[test]
    fn id_maps_to_position_before_overtaken_batches() {
        let mut tail = TailState {
            position: Position::new(3),
            started_after: Hlc::new(5),
            ..TailState::default()
        };
        advance(&mut tail, 3, 10, 15);
        assert_eq!(
            [5, 15, 16].map(|hlc| tail.position_at(Hlc::new(hlc)).map(Position::get)),
            [None, Some(3), Some(12)]
        );
    }
}
