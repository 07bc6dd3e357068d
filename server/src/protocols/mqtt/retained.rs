//! Retained messages: a cache of the table `mqtt_retained`, with a write-behind buffer.
//!
//! Updates take effect in the cache at once. One task saves them, coalesced by channel, and reads what other servers have
//! changed. Without a store, the cache is all there is.
//!
//! An update whose publisher waits for an acknowledgement is *staged* until the other commits of its message have succeeded, and
//! only then saved. It is rolled back if its publisher is refused.
//!
//! A message may be in the cache before its live copy has reached this server's subscriptions: that one may wait for a commit, on
//! a link, or in a session's queue. It is *settled* once all these paths were drained. Only then does a scan know whether its
//! subscription gets the live copy instead.

mod cache;
#[cfg(test)]
mod tests;

pub use cache::RetainedMessage;

use super::packet_ids::PacketIds;
use super::quota;
use crate::engine::{Barrier, Engine, Hint, Poller, POLL_INTERVAL};
use crate::net::writer::Writer;
use crate::operations::Server;
use crate::rt;
use cache::{charged_bytes, Cache};
use event_listener::Event;
use futures::channel::oneshot;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Client, CommitReceipt, Completion, Now, PendingCommand};
use hubbub_shared::message::Message;
use hubbub_shared::names::is_system_channel;
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_store::repository::retained::{self, Update};
use hubbub_store::repository::{sessions, FeedCursor};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::future::Future;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long an update with QoS 0 is buffered. The same as for the history of a non-durable channel.
const WRITE_BEHIND_DELAY: Duration = Duration::from_millis(200);
/// How long a new subscription waits for the database before it is served from the cache. A guess.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The buffered updates above which the deletion of a message that is not cached is dropped. A guess at 10 MB.
const MAX_BLIND_DELETIONS: usize = 50_000;
/// The share of [`quota::capacity`] for retained messages.
const CAPACITY_PERCENT: usize = 90;
/// The rows that are applied to the cache in one turn. A guess at half a millisecond.
const ROWS_PER_TURN: usize = 500;

/// The retained messages of the hub, as this server knows them.
pub struct RetainedStore {
    server: Arc<Server>,
    state: Mutex<State>,
    wake: Event,
    /// Notified when an update is no longer staged.
    unstaged: Event,
    /// Makes the other servers save their buffers. Set once the task runs.
    barrier: OnceLock<Arc<Barrier>>,
}

#[derive(Default)]
struct State {
    cache: Cache,
    /// The numbers of the updates that must not be saved yet.
    staged: BTreeSet<u64>,
    save_at: Option<Instant>,
    /// The updates whose publishers wait for the next commit.
    awaited: Vec<AwaitedUpdate>,
    /// Dropped when the task has saved the buffer and refreshed the cache.
    waiters: Vec<oneshot::Sender<()>>,
    /// The messages that were seen before this time are settled.
    settled_at: Option<Instant>,
    writes_failing: bool,
    reads_failing: bool,
}

/// An update whose publisher waits until it is on disk.
struct AwaitedUpdate {
    channel: Arc<str>,
    number: u64,
    publisher: PendingCommand,
}

/// An update that waits for the other commits of its message.
struct StagedUpdate(Arc<RetainedStore>, AwaitedUpdate);

impl Completion for StagedUpdate {
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>) {
        let StagedUpdate(store, update) = *self;
        let mut state = store.state.lock();
        state.staged.remove(&update.number);
        if let Some(error) = failure {
            state.reject(&update, error);
        } else if store.barrier.get().is_none() {
            state.cache.commit(&update.channel, update.number, 0);
        } else {
            state.awaited.push(update);
            state.save_within(Duration::ZERO, Instant::now());
            store.wake.notify(1);
        }
        store.unstaged.notify(usize::MAX);
    }
}

impl State {
    /// Returns whether a message that was seen at some time is settled, or that cannot be awaited.
    fn is_settled(&self, seen_at: Instant) -> bool {
        Some(seen_at) < self.settled_at || self.reads_failing || self.writes_failing
    }

    fn reject(&mut self, update: &AwaitedUpdate, error: &ProtocolError) {
        self.cache.roll_back(&update.channel, update.number);
        update.publisher.fail(error);
    }

    fn save_within(&mut self, delay: Duration, now: Instant) -> bool {
        let is_earlier = self.save_at.is_none_or(|at| at > now + delay);
        if is_earlier {
            self.save_at = Some(now + delay);
        }
        is_earlier
    }

    fn add_waiter(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.push(sender);
        receiver
    }
}

impl RetainedStore {
    /// Creates an empty cache.
    pub fn new(server: &Arc<Server>) -> Arc<RetainedStore> {
        Arc::new(RetainedStore {
            server: server.clone(),
            state: Mutex::default(),
            wake: Event::new(),
            unstaged: Event::new(),
            barrier: OnceLock::new(),
        })
    }

    /// Loads the cache and starts its task. Fails with `storage` if the database cannot be read.
    pub async fn start(self: &Arc<Self>, engine: &Engine, writer: &Arc<Writer>) -> Result<(), ProtocolError> {
        let mut task = SyncTask {
            retained: self.clone(),
            engine: engine.clone(),
            cursor: FeedCursor::default(),
            has_expired: false,
        };
        task.refresh().await?;

        let this = self.clone();
        let flush = move || this.clone().flush_staged();
        let _ = self.barrier.set(Barrier::start("mqtt-retained", &self.server.cluster, writer, flush));
        rt::spawn(task.run());
        Ok(())
    }

    /// Returns the first message whose channel does not sort before `from`.
    pub fn first_from(&self, from: &str) -> Option<(Arc<str>, Arc<RetainedMessage>)> {
        let state = self.state.lock();
        let mut range = state.cache.messages.range::<str, _>((Bound::Included(from), Bound::Unbounded));
        range.next().map(|(channel, message)| (channel.clone(), message.clone()))
    }

    /// Returns whether the live copy of a message has reached all subscriptions here that get one.
    pub fn is_settled(&self, message: &RetainedMessage) -> bool {
        self.barrier.get().is_none() || self.state.lock().is_settled(message.seen_at)
    }

    /// Checks that `owner` may retain a message.
    ///
    /// # Errors
    /// `not-allowed` for an inbox, and `too-many` over quota.
    pub fn check(&self, owner: Tenant, channel: &str, message: &Message<'_>) -> Result<(), ProtocolError> {
        // Every reader may publish to inboxes, which must not let it store anything.
        if is_system_channel(channel) {
            return Err(ProtocolError::new(Code::NotAllowed, "messages to $inbox cannot be retained"));
        }
        let state = self.state.lock();
        let replaced = state.cache.messages.get(channel).filter(|old| old.owner == owner);
        let growth = charged_bytes(channel, message).saturating_sub(replaced.map_or(0, |old| charged_bytes(channel, &old.content)));
        if growth == 0 || message.payload.get().is_empty() {
            return Ok(());
        }
        let capacity = quota::capacity(&self.server.hub.limits) / 100 * CAPACITY_PERCENT;
        state.cache.usage.check(owner, growth, capacity, "retained messages")
    }

    /// Retains a message that passed [`RetainedStore::check`], and writes it behind. An empty one deletes the retained message.
    pub fn set(&self, owner: Tenant, channel: &str, message: Message<'_>) {
        let (channel, message) = (Arc::from(channel), to_retained(message, owner));
        let mut state = self.state.lock();
        let is_blind = message.is_none() && !state.cache.messages.contains_key(&channel);
        if self.barrier.get().is_none() {
            state.cache.put_stored(&channel, message);
        } else if !is_blind || state.cache.unsaved().len() < MAX_BLIND_DELETIONS {
            let now = Instant::now();
            state.cache.replace(&channel, message, now);
            if state.save_within(WRITE_BEHIND_DELAY, now) {
                self.wake.notify(1);
            }
        }
    }

    /// Like [`RetainedStore::set`], but holds `publisher` until the update is on disk or rolled back. Returns the receipt to
    /// publish the message with.
    pub fn stage(
        self: &Arc<Self>,
        owner: Tenant,
        channel: &str,
        message: Message<'_>,
        publisher: PendingCommand,
    ) -> CommitReceipt {
        let (channel, message) = (Arc::from(channel), to_retained(message, owner));
        let mut state = self.state.lock();
        let number = state.cache.push(&channel, message, Instant::now());
        state.staged.insert(number);
        CommitReceipt::with_completion(StagedUpdate(self.clone(), AwaitedUpdate { channel, number, publisher }))
    }

    /// Blocks a client's acknowledgements until the cache has every update that any server has accepted so far, and these are
    /// settled. `stored_messages` waits for the live copies that come through the database.
    ///
    /// A new subscription would otherwise miss an update that it is too late to receive live, or get one twice. While the
    /// database or another server is unavailable, this gives up.
    pub fn catch_up(self: &Arc<Self>, client: &Arc<Client>, stored_messages: impl Future + Send + 'static) {
        let Some(barrier) = self.barrier.get().cloned() else { return };
        if self.state.lock().reads_failing {
            return;
        }
        let (this, pending) = (self.clone(), PendingCommand::new(client));
        rt::spawn(async move {
            let (_pending, timeout) = (pending, this.server.cluster.peer_timeout / 4);
            let has_shared_database = this.server.engine().is_ok();
            if has_shared_database {
                barrier.wait(timeout).await;
            }
            let refreshed = this.state.lock().add_waiter();
            this.wake.notify(1);
            if rt::timeout_at(Instant::now() + REFRESH_TIMEOUT, refreshed).await.is_none() {
                this.state.lock().reads_failing = true;
            }

            let (start, last_seen_at) = (Instant::now(), this.state.lock().cache.last_seen_at);
            if last_seen_at.is_none_or(|at| this.state.lock().is_settled(at)) {
                return;
            }
            if has_shared_database {
                // Each reply follows the messages that its server has sent before.
                barrier.wait(timeout).await;
            }
            rt::timeout_at(Instant::now() + timeout.max(REFRESH_TIMEOUT), stored_messages).await;
            let mut state = this.state.lock();
            state.settled_at = state.settled_at.max(Some(start));
        });
    }

    /// Saves the buffered updates that are not staged, unless the database is failing.
    pub async fn flush(&self) {
        let saved = {
            let mut state = self.state.lock();
            if state.cache.unsaved().len() == 0 || state.writes_failing {
                return;
            }
            state.add_waiter()
        };
        self.wake.notify(1);
        let _ = saved.await;
    }

    /// Like [`RetainedStore::flush`], but includes the updates that are staged now.
    async fn flush_staged(self: Arc<Self>) {
        let last = self.state.lock().staged.last().copied();
        loop {
            let unstaged = self.unstaged.listen();
            if self.state.lock().staged.first().is_none_or(|first| Some(*first) > last) {
                break;
            }
            unstaged.await;
        }
        self.flush().await;
    }
}

/// Returns the state of a channel after a retained message.
fn to_retained(message: Message<'_>, owner: Tenant) -> Option<Arc<RetainedMessage>> {
    (!message.payload.get().is_empty()).then(|| RetainedMessage::new(message.into_owned(), owner))
}

/// Keeps the cache and the database consistent. Saves and refreshes never overlap.
struct SyncTask {
    retained: Arc<RetainedStore>,
    engine: Engine,
    /// The version of the table that the cache reflects.
    cursor: FeedCursor,
    /// Whether the table may have expired rows.
    has_expired: bool,
}

impl SyncTask {
    async fn run(mut self) {
        let retained = self.retained.clone();
        let (mut poller, mut is_stale) = (Poller::new(&self.engine, Hint::Retained), false);
        loop {
            let (woken, now) = (retained.wake.listen(), Now::read());
            self.expire(now);
            let (waiters, is_due) = {
                let mut state = retained.state.lock();
                let is_awaited = !state.waiters.is_empty() && !state.writes_failing;
                let is_due = state.save_at.is_some_and(|at| is_awaited || at <= now.instant);
                (std::mem::take(&mut state.waiters), is_due)
            };

            if is_due {
                self.save().await;
            }
            if !waiters.is_empty() || is_stale {
                let refreshed = self.refresh().await;
                retained.state.lock().reads_failing = refreshed.is_err();
            }
            drop(waiters);

            let save_at = retained.state.lock().save_at;
            is_stale = poller.wait(save_at, woken).await.is_some();
        }
    }

    /// Drops expired messages from the cache, and schedules the deletion of their rows.
    fn expire(&mut self, now: Now) {
        let mut state = self.retained.state.lock();
        if state.cache.expire(now.unix_ms) {
            state.save_within(WRITE_BEHIND_DELAY, now.instant);
            self.has_expired = true;
        }
    }

    /// Commits the buffered updates. After a failure, the awaited ones are refused, and the others stay buffered.
    async fn save(&mut self) {
        let (retained, store) = (&self.retained, &self.engine.store);
        let (updates, awaited) = {
            let state = &mut *retained.state.lock();
            state.save_at = None;
            let updates = state.cache.unsaved().filter_map(|(channel, updates)| {
                let latest = updates.iter().rfind(|update| !state.staged.contains(&update.number))?;
                Some((channel.clone(), latest.clone()))
            });
            (updates.collect::<Arc<[_]>>(), std::mem::take(&mut state.awaited))
        };
        let packet_ids = awaited.iter().filter_map(|update| PacketIds::from_receipt(update.publisher.receipt()));
        let packet_ids: Vec<_> = packet_ids.map(PacketIds::claim).collect();

        let has_expired = self.has_expired && store.may_expire();
        let pending_updates = updates.clone();
        let work = move |sql: &mut dyn hubbub_store::Transaction| {
            if has_expired {
                retained::delete_expired(sql)?;
            }
            for (fence, changes) in &packet_ids {
                sessions::apply(sql, *fence, changes)?;
            }
            let updates = pending_updates.iter().map(|(channel, update)| Update {
                channel,
                message: update.message.as_deref().map(RetainedMessage::to_row),
                at: update.at,
                not_before_ms: update.not_before_ms,
            });
            retained::save(sql, &updates.collect::<Vec<_>>())
        };
        let saved =
            if awaited.is_empty() { store.transact_relaxed(work).await } else { store.transact(work).await };

        let mut state = retained.state.lock();
        state.writes_failing = saved.is_err();
        match saved {
            Ok(saved) => {
                for ((channel, update), published_ms) in updates.iter().zip(saved.published_ms) {
                    state.cache.commit(channel, update.number, published_ms);
                }
                for (channel, winner) in saved.superseded {
                    state.cache.put_stored(&channel.into(), winner.map(RetainedMessage::from_row));
                }
                if saved.versions.start == self.cursor.version {
                    self.cursor.version = saved.versions.end;
                }
                state.cache.saved_ms = saved.now_ms;
                self.has_expired &= !has_expired;
                self.engine.hints.announce(Hint::Retained);
            }
            Err(error) => {
                awaited.iter().for_each(|update| state.reject(update, &error));
                state.save_within(POLL_INTERVAL, Instant::now());
            }
        }
    }

    /// Applies the rows that have changed since the last call.
    async fn refresh(&mut self) -> Result<(), ProtocolError> {
        let since = self.cursor;
        let changes = self.engine.store.query(Tenant::default().id, move |sql| {
            let convert = |(channel, row): (String, _)| (Arc::<str>::from(channel), RetainedMessage::from_row(row));
            Ok(retained::changes(sql, since)?.map(convert))
        });
        let changes = changes.await?;

        let deleted: Vec<Arc<str>> = if changes.is_snapshot {
            let stored: HashSet<_> = changes.rows.iter().map(|(channel, _)| channel).collect();
            let cache = &self.retained.state.lock().cache;
            let cached = cache.messages.keys().chain(cache.unsaved().map(|(channel, _)| channel));
            cached.filter(|cached| !stored.contains(cached)).cloned().collect()
        } else {
            changes.deleted.into_iter().map(Arc::from).collect()
        };
        let deletions = deleted.into_iter().map(|channel| (channel, None));
        let rows = changes.rows.into_iter().map(|(channel, message)| (channel, Some(message)));
        for (count, (channel, message)) in (1..).zip(deletions.chain(rows)) {
            self.retained.state.lock().cache.put_stored(&channel, message);
            if count % ROWS_PER_TURN == 0 {
                rt::acquire_time_slice().await;
            }
        }
        self.cursor = changes.cursor;
        Ok(())
    }
}
