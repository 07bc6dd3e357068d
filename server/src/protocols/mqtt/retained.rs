//! Retained messages: a cache of the table `mqtt_retained`, with a write-behind buffer.
//!
//! Updates take effect in the cache at once. One task saves them, coalesced by channel, and reads what other servers have
//! changed. Without a store, the cache is all there is.

use super::message::Terms;
use super::quota::{self, Usage};
use crate::engine::{Barrier, Engine, Hint, Poller, POLL_INTERVAL};
use crate::net::writer::Writer;
use crate::operations::Server;
use crate::rt;
use event_listener::Event;
use futures::channel::oneshot;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Client, Now, PendingCommand};
use hubbub_shared::message::Message;
use hubbub_shared::names::is_hubs_own;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::retained::{self, Retained, Update};
use hubbub_store::repository::FeedCursor;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::future::Future;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long an update with QoS 0 is buffered. The same as for the history of a non-durable channel.
const WRITE_BEHIND: Duration = Duration::from_millis(200);
/// How long a new subscription waits for the database before it is served from the cache. A guess.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The buffered updates above which the deletion of a message that is not cached is dropped. A guess at 10 MB.
const MAX_BLIND_DELETIONS: usize = 50_000;
/// The share of [`quota::capacity`] for retained messages.
const CAPACITY_PERCENT: usize = 90;
/// The memory of a cached message beside its channel and content, in bytes. A guess.
const OVERHEAD: usize = 128;
/// The rows that are applied to the cache in one turn. A guess at half a millisecond.
const ROWS_PER_TURN: usize = 500;

/// A retained message.
pub struct Cached {
    /// Its content.
    pub draft: Message<'static>,
    /// When it expires, in milliseconds since the Unix epoch. `i64::MAX` is never.
    pub expires_ms: i64,
    owner: Tenant,
}

impl Cached {
    fn new(draft: Message<'static>, owner: Tenant) -> Arc<Cached> {
        Arc::new(Cached { expires_ms: Terms::of(draft.headers.as_json()).expires_ms, draft, owner })
    }

    fn from_row(row: Retained) -> Arc<Cached> {
        Cached::new(row.message, Tenant::parse(&row.owner).unwrap_or_default())
    }

    fn to_row(&self) -> Retained {
        Retained {
            owner: self.owner.to_string(),
            expires_ms: Some(self.expires_ms).filter(|at_ms| *at_ms < i64::MAX),
            message: self.draft.clone(),
        }
    }
}

fn size(channel: &str, draft: &Message<'_>) -> usize {
    OVERHEAD + channel.len() + draft.bytes()
}

/// The retained messages of the hub, as this server knows them.
pub struct RetainedStore {
    server: Arc<Server>,
    state: Mutex<State>,
    wake: Event,
    /// Makes the other servers save their buffers. Set once the task runs.
    barrier: OnceLock<Arc<Barrier>>,
}

#[derive(Default)]
struct State {
    messages: BTreeMap<Arc<str>, Arc<Cached>>,
    expiries: BTreeSet<(i64, Arc<str>)>,
    usage: Usage,
    /// The channels whose cached state is not in the database, and when they were updated.
    unsaved: HashMap<Arc<str>, Instant>,
    save_at: Option<Instant>,
    is_saving: bool,
    /// The publishers that wait for the next commit.
    holds: Vec<PendingCommand>,
    /// Dropped when the task has saved the buffer and refreshed the cache.
    waiters: Vec<oneshot::Sender<()>>,
    cannot_write: bool,
    cannot_read: bool,
}

impl State {
    fn put(&mut self, channel: &Arc<str>, message: Option<Arc<Cached>>) {
        if let Some(old) = self.messages.remove(channel) {
            self.usage.remove(old.owner, size(channel, &old.draft));
            self.expiries.remove(&(old.expires_ms, channel.clone()));
        }
        if let Some(new) = message {
            self.usage.add(new.owner, size(channel, &new.draft));
            if new.expires_ms < i64::MAX {
                self.expiries.insert((new.expires_ms, channel.clone()));
            }
            self.messages.insert(channel.clone(), new);
        }
    }

    /// Applies a row of the database, unless a newer update is buffered.
    fn put_stored(&mut self, channel: &Arc<str>, message: Option<Arc<Cached>>) {
        if !self.unsaved.contains_key(channel) {
            self.put(channel, message);
        }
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
            barrier: OnceLock::new(),
        })
    }

    /// Loads the cache and starts its task. Fails with `storage` if the database cannot be read.
    pub async fn start(self: &Arc<Self>, engine: &Engine, writer: &Arc<Writer>) -> Result<(), Refusal> {
        let mut task = Task {
            cache: self.clone(),
            engine: engine.clone(),
            cursor: FeedCursor::default(),
            saved_ms: 0,
            has_expired: false,
        };
        task.refresh().await?;

        let this = self.clone();
        let _ = self
            .barrier
            .set(Barrier::start("mqtt-retained", &self.server.cluster, writer, move || this.flush()));
        rt::spawn(task.run());
        Ok(())
    }

    /// Returns the first message whose channel starts with `prefix` and sorts after `after`.
    pub fn next(&self, prefix: &str, after: &str) -> Option<(Arc<str>, Arc<Cached>)> {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let state = self.state.lock();
        let (channel, message) = state.messages.range::<str, _>((from, Bound::Unbounded)).next()?;
        channel.starts_with(prefix).then(|| (channel.clone(), message.clone()))
    }

    /// Checks that `owner` may retain a message.
    ///
    /// # Errors
    /// `not-allowed` for an inbox, and `too-many` over quota.
    pub fn check(&self, owner: Tenant, channel: &str, draft: &Message<'_>) -> Result<(), Refusal> {
        // Every reader may publish to inboxes, which must not let it store anything.
        if is_hubs_own(channel) {
            return Err(Refusal::new(Code::NotAllowed, "messages to $inbox cannot be retained"));
        }
        let state = self.state.lock();
        let replaced = state.messages.get(channel).filter(|old| old.owner == owner);
        let growth = size(channel, draft).saturating_sub(replaced.map_or(0, |old| size(channel, &old.draft)));
        if growth == 0 || draft.payload.get().is_empty() {
            return Ok(());
        }
        let capacity = quota::capacity(&self.server.hub.limits) / 100 * CAPACITY_PERCENT;
        state.usage.check(owner, growth, capacity, "retained messages")
    }

    /// Retains a message that passed [`RetainedStore::check`]. An empty one deletes the retained message.
    ///
    /// `publisher` is held until the update is on disk. Without one, it is written behind.
    pub fn set(&self, owner: Tenant, channel: &str, draft: Message<'_>, publisher: Option<PendingCommand>) {
        let message = (!draft.payload.get().is_empty()).then(|| Cached::new(draft.into_owned(), owner));
        let (channel, now, mut state) = (Arc::from(channel), Instant::now(), self.state.lock());
        let is_blind = message.is_none() && !state.messages.contains_key(&channel);
        state.put(&channel, message);
        if self.barrier.get().is_none() {
            return;
        }

        if is_blind && state.unsaved.len() >= MAX_BLIND_DELETIONS {
            let refusal = Refusal::new(Code::Storage, "the database does not keep up with retained messages");
            return publisher.map_or((), |publisher| publisher.fail(&refusal));
        }
        state.unsaved.insert(channel, now);
        let delay = if publisher.is_some() { Duration::ZERO } else { WRITE_BEHIND };
        state.holds.extend(publisher);
        if state.save_within(delay, now) {
            self.wake.notify(1);
        }
    }

    /// Blocks a client's acknowledgements until the cache has every update that any server has accepted so far.
    ///
    /// A new subscription would otherwise miss an update that it is too late to receive live. While the database or
    /// another server is unavailable, this gives up.
    pub fn catch_up(self: &Arc<Self>, client: &Arc<Client>) {
        let Some(barrier) = self.barrier.get().cloned() else { return };
        if self.state.lock().cannot_read {
            return;
        }
        let (this, pending) = (self.clone(), PendingCommand::new(client));
        rt::spawn(async move {
            if this.server.engine().is_ok() {
                barrier.wait(this.server.cluster.peer_timeout / 4).await;
            }
            let refreshed = this.state.lock().add_waiter();
            this.wake.notify(1);
            if rt::before(Instant::now() + REFRESH_TIMEOUT, refreshed).await.is_none() {
                this.state.lock().cannot_read = true;
            }
            drop(pending);
        });
    }

    /// Saves the buffered updates, unless the database is failing.
    pub fn flush(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut state = self.state.lock();
        let is_needed = (state.is_saving || !state.unsaved.is_empty()) && !state.cannot_write;
        let saved = is_needed.then(|| state.add_waiter());
        self.wake.notify(usize::from(is_needed));
        async move {
            if let Some(saved) = saved {
                let _ = saved.await;
            }
        }
    }
}

/// Keeps the cache and the database consistent. Saves and refreshes never overlap.
struct Task {
    cache: Arc<RetainedStore>,
    engine: Engine,
    /// The version of the table that the cache reflects.
    cursor: FeedCursor,
    /// The database time of the previous save, in milliseconds since the Unix epoch.
    saved_ms: i64,
    /// Whether the table may have expired rows.
    has_expired: bool,
}

impl Task {
    async fn run(mut self) {
        let cache = self.cache.clone();
        let (mut poller, mut is_stale) = (Poller::new(&self.engine, Hint::Retained), false);
        loop {
            let (woken, now) = (cache.wake.listen(), Now::read());
            self.expire(now);
            let (waiters, is_due) = {
                let mut state = cache.state.lock();
                let is_awaited = !state.waiters.is_empty() && !state.cannot_write;
                let is_due = state.save_at.is_some_and(|at| is_awaited || at <= now.instant);
                (std::mem::take(&mut state.waiters), is_due)
            };

            if is_due {
                self.save().await;
            }
            if !waiters.is_empty() || is_stale {
                let refreshed = self.refresh().await;
                cache.state.lock().cannot_read = refreshed.is_err();
            }
            drop(waiters);

            let save_at = cache.state.lock().save_at;
            is_stale = poller.wait(save_at, woken).await.is_some();
        }
    }

    /// Drops expired messages from the cache, and schedules the deletion of their rows.
    fn expire(&mut self, now: Now) {
        let mut state = self.cache.state.lock();
        while let Some((_, channel)) = state.expiries.first().filter(|first| first.0 <= now.unix_ms).cloned()
        {
            state.put(&channel, None);
            state.save_within(WRITE_BEHIND, now.instant);
            self.has_expired = true;
        }
    }

    /// Commits the buffered updates. After a failure they stay buffered, and their publishers are refused.
    async fn save(&mut self) {
        let (cache, store) = (&self.cache, &self.engine.store);
        let (updates, holds) = {
            let state = &mut *cache.state.lock();
            (state.save_at, state.is_saving) = (None, true);
            let updates = state.unsaved.drain().map(|(channel, at)| {
                let message = state.messages.get(&channel).cloned();
                (channel, message, at)
            });
            (updates.collect::<Arc<[_]>>(), std::mem::take(&mut state.holds))
        };

        let has_expired = self.has_expired && store.may_expire();
        let (batch, not_before_ms) = (updates.clone(), self.saved_ms);
        let work = move |sql: &mut dyn hubbub_store::Transaction| {
            if has_expired {
                retained::delete_expired(sql)?;
            }
            let updates = batch.iter().map(|(channel, message, at)| Update {
                channel,
                message: message.as_deref().map(Cached::to_row),
                at: *at,
            });
            retained::save(sql, &updates.collect::<Vec<_>>(), not_before_ms)
        };
        let saved =
            if holds.is_empty() { store.transact_relaxed(work).await } else { store.transact(work).await };

        let mut state = cache.state.lock();
        (state.is_saving, state.cannot_write) = (false, saved.is_err());
        match saved {
            Ok(saved) => {
                for (channel, winner) in saved.superseded {
                    state.put_stored(&channel.into(), winner.map(Cached::from_row));
                }
                if saved.versions.start == self.cursor.version {
                    self.cursor.version = saved.versions.end;
                }
                self.saved_ms = saved.now_ms;
                self.has_expired &= !has_expired;
                self.engine.hints.announce(Hint::Retained);
            }
            Err(refusal) => {
                for (channel, _, at) in updates.iter() {
                    state.unsaved.entry(channel.clone()).or_insert(*at);
                }
                state.save_within(POLL_INTERVAL, Instant::now());
                holds.iter().for_each(|hold| hold.fail(&refusal));
            }
        }
    }

    /// Applies the rows that have changed since the last call.
    async fn refresh(&mut self) -> Result<(), Refusal> {
        let since = self.cursor;
        let changes = self.engine.store.query(Tenant::default().id, move |sql| {
            let convert = |(channel, row): (String, _)| (Arc::<str>::from(channel), Cached::from_row(row));
            Ok(retained::changes(sql, since)?.map(convert))
        });
        let changes = changes.await?;

        let deleted: Vec<Arc<str>> = if changes.is_snapshot {
            let stored: HashSet<_> = changes.rows.iter().map(|(channel, _)| channel).collect();
            self.cache.state.lock().messages.keys().filter(|known| !stored.contains(known)).cloned().collect()
        } else {
            changes.deleted.into_iter().map(Arc::from).collect()
        };
        let deletions = deleted.into_iter().map(|channel| (channel, None));
        let rows = changes.rows.into_iter().map(|(channel, message)| (channel, Some(message)));
        for (count, (channel, message)) in (1..).zip(deletions.chain(rows)) {
            self.cache.state.lock().put_stored(&channel, message);
            if count % ROWS_PER_TURN == 0 {
                rt::turn_of_long_work().await;
            }
        }
        self.cursor = changes.cursor;
        Ok(())
    }
}
