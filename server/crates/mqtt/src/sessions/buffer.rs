//! The write-behind buffer for persistent sessions.
//!
//! Connections and publishers append writes, and a single task commits them in order. No other lock
//! is acquired while the buffer's lock is held.

use super::hold::AckHold;
use super::index::SessionTarget;
use super::record::SessionKey;
use crate::codec::message::MessageAttributes;
use crate::queue::{EntryId, QueueEntry};
use event_listener::{Event, EventListener};
use futures::channel::oneshot;
use hubbub_app::mqtt::db::sessions::{Fence, Mutation};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Item, Login, PendingCommand};
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::principal::Principal;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

/// The number of rows after which a new transaction is started: roughly ten milliseconds of work.
const MAX_ROWS_PER_TRANSACTION: usize = 4_096;
/// The weight of a session change, in rows. A change takes several SQL statements.
const ROWS_PER_CHANGE: usize = 16;
/// The estimated memory overhead of a buffered message or target.
const OVERHEAD_BYTES: usize = 96;

/// A buffered database write.
pub(crate) enum SessionWrite {
    /// Queues messages for sessions that have no connection on this server.
    Enqueue(EnqueueBatch),
    /// Saves the changes to a connection's outgoing queue.
    Progress(Fence, QueueProgress),
    /// Queues messages for other members of their shared subscriptions.
    Redeliver(Redelivery),
    /// Modifies a session. If the write fails, the client of the pending command, if any, is
    /// disconnected.
    Change(SessionKey, Fence, Vec<Mutation>, Option<PendingCommand>),
}

/// The shared-subscription messages that a terminated session left unacknowledged.
pub(crate) struct Redelivery {
    pub entries: Vec<QueueEntry>,
    pub principal: Principal,
    /// The tenant that the messages are charged to.
    pub owner: Tenant,
    /// The number of messages dropped for exceeding the quota. Set by the commit.
    pub dropped: AtomicUsize,
}

/// Consecutive messages of one channel, to be queued for a set of persistent subscriptions.
pub(crate) struct EnqueueBatch {
    pub channel: String,
    pub messages: Vec<(MessageId, MessageAttributes, ItemBuf<'static>)>,
    pub targets: Vec<SessionTarget>,
    /// Set if the publisher's acknowledgment is withheld until the commit.
    pub hold: Option<AckHold>,
    /// The publisher's QoS 2 packet IDs, which are stored in the same transaction. If the
    /// publisher's session was taken over, the whole batch is skipped.
    pub packet_ids: Option<(Fence, Vec<Mutation>)>,
}

impl EnqueueBatch {
    /// Creates a batch with owned copies of `messages`.
    pub(crate) fn new(
        channel: &str,
        messages: &[(MessageId, MessageAttributes, &Item<'_>)],
        targets: Vec<SessionTarget>,
        hold: Option<AckHold>,
    ) -> EnqueueBatch {
        EnqueueBatch {
            channel: channel.to_owned(),
            messages: messages
                .iter()
                .map(|(id, attrs, item)| (*id, *attrs, item.to_message()))
                .collect(),
            targets,
            hold,
            packet_ids: None,
        }
    }
}

/// The changes to a connection's outgoing queue since it was last saved.
#[derive(Default)]
pub(crate) struct QueueProgress {
    /// New entries that must be stored, because the client did not acknowledge them in time.
    pub add: Vec<QueueEntry>,
    /// Stored entries that have since been sent, or for which the client has sent `PUBREC`.
    pub update: Vec<QueueEntry>,
    /// Stored entries that have been delivered.
    pub remove: Vec<EntryId>,
    /// The connection's login and tenant. If the session has been deleted, the shared-subscription
    /// messages in `add` are redelivered with this login and charged to this tenant.
    pub subscriber: Option<(Option<Arc<Login>>, Tenant)>,
}

impl QueueProgress {
    pub(crate) fn is_empty(&self) -> bool {
        self.add.is_empty() && self.update.is_empty() && self.remove.is_empty()
    }
}

impl SessionWrite {
    /// Returns the changes of a write that only records and releases QoS 2 packet IDs.
    pub(super) fn as_packet_ids(&self) -> Option<(Fence, &[Mutation])> {
        let SessionWrite::Change(_, fence, changes, _) = self else {
            return None;
        };
        let are_packet_ids = changes.iter().all(|change| change.packet_id().is_some());
        are_packet_ids.then_some((*fence, &changes[..]))
    }

    fn rows(&self) -> usize {
        match self {
            SessionWrite::Enqueue(batch) => batch.messages.len() * batch.targets.len(),
            SessionWrite::Progress(_, progress) => {
                progress.add.len() + progress.update.len() + progress.remove.len()
            }
            SessionWrite::Redeliver(Redelivery { entries, .. }) => entries.len(),
            SessionWrite::Change(_, _, changes, _) => ROWS_PER_CHANGE + changes.len(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            SessionWrite::Enqueue(batch) => {
                let content: usize = batch
                    .messages
                    .iter()
                    .map(|(.., message)| message.byte_len())
                    .sum();
                content + OVERHEAD_BYTES * (batch.messages.len() + batch.targets.len())
            }
            SessionWrite::Progress(_, QueueProgress { add, update, .. }) => {
                add.iter().chain(update).map(QueueEntry::bytes).sum()
            }
            SessionWrite::Redeliver(Redelivery { entries, .. }) => {
                entries.iter().map(QueueEntry::bytes).sum()
            }
            SessionWrite::Change(..) => 0,
        }
    }
}

/// The writes waiting to be committed, and the schedule of the task that commits them.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    state: Mutex<WriteBufferState>,
    wake: Event,
}

#[derive(Default)]
struct WriteBufferState {
    writes: VecDeque<SessionWrite>,
    bytes: usize,
    write_at: Option<Instant>,
    /// The connected sessions whose queue has unsaved changes, ordered by when the save is due.
    dirty: BTreeSet<(Instant, SessionKey)>,
    waiters: Vec<oneshot::Sender<()>>,
}

impl WriteBufferState {
    fn deadline(&self) -> Option<Instant> {
        let save_at = self.dirty.first().map(|(at, _)| *at);
        self.write_at.into_iter().chain(save_at).min()
    }
}

impl WriteBuffer {
    /// Adds a write, to be committed no later than `at`.
    pub(crate) fn push(&self, write: SessionWrite, at: Instant) {
        let mut state = self.state.lock();
        self.wake_if_earlier(&state, at);
        state.write_at = Some(state.write_at.map_or(at, |scheduled| scheduled.min(at)));
        state.bytes += write.bytes();
        state.writes.push_back(write);
    }

    /// Adds a change to a session that no client waits for, to be committed no later than `at`.
    pub(crate) fn push_change(&self, key: SessionKey, fence: Fence, change: Mutation, at: Instant) {
        self.push(SessionWrite::Change(key, fence, vec![change], None), at);
    }

    /// Schedules the changes to a session's queue to be saved at `at`.
    pub(crate) fn schedule(&self, session: SessionKey, at: Instant) {
        let mut state = self.state.lock();
        self.wake_if_earlier(&state, at);
        state.dirty.insert((at, session));
    }

    /// Returns a future that completes once the commit task has attempted all earlier writes and
    /// refreshed the session index. It fails if the refresh fails.
    pub(crate) fn sync(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().waiters.push(sender);
        self.wake.notify(1);
        receiver
    }

    /// Returns the size of the buffered messages in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Listens for a new waiter or an earlier [`WriteBuffer::deadline`].
    pub(crate) fn listen(&self) -> EventListener {
        self.wake.listen()
    }

    /// Returns when the next write, or the next save of a session's queue, is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.state.lock().deadline()
    }

    /// Takes the waiters of [`WriteBuffer::sync`]. Dropping them fails their futures.
    pub(crate) fn take_waiters(&self) -> Vec<oneshot::Sender<()>> {
        std::mem::take(&mut self.state.lock().waiters)
    }

    /// Takes a session whose queue is due to be saved.
    pub(crate) fn take_dirty(&self, now: Instant) -> Option<SessionKey> {
        let dirty = &mut self.state.lock().dirty;
        dirty.first().filter(|(at, _)| *at <= now)?;
        dirty.pop_first().map(|(_, key)| key)
    }

    /// If any write is due by `now`, takes all writes and splits them into transactions. If `now`
    /// is `None`, takes them unconditionally.
    pub(crate) fn take_writes(&self, now: Option<Instant>) -> VecDeque<Vec<SessionWrite>> {
        let mut transactions = VecDeque::<Vec<SessionWrite>>::new();
        let mut state = self.state.lock();
        let is_due = state
            .write_at
            .is_some_and(|at| now.is_none_or(|now| at <= now));
        if !is_due {
            return transactions;
        }
        state.write_at = None;
        state.bytes = 0;
        let writes = std::mem::take(&mut state.writes);
        drop(state);

        let mut rows = 0;
        for write in writes {
            match transactions.back_mut() {
                Some(last) if rows < MAX_ROWS_PER_TRANSACTION => {
                    rows += write.rows();
                    last.push(write);
                }
                _ => {
                    rows = write.rows();
                    transactions.push_back(vec![write]);
                }
            }
        }
        transactions
    }

    /// Returns failed writes to the front of the buffer, to be retried at `at`.
    pub(crate) fn retry(&self, writes: Vec<SessionWrite>, at: Instant) {
        let mut state = self.state.lock();
        for write in writes.into_iter().rev() {
            state.write_at.get_or_insert(at);
            state.bytes += write.bytes();
            state.writes.push_front(write);
        }
    }

    fn wake_if_earlier(&self, state: &WriteBufferState, at: Instant) {
        if state.deadline().is_none_or(|deadline| at < deadline) {
            self.wake.notify(1);
        }
    }
}
