//! Retained messages: a cache of the `mqtt_retained` table with a write-behind buffer.
//!
//! Updates are applied to the cache immediately. A single task saves the latest update of each
//! channel, and reads the changes made by other servers (peers). Without a database, retained
//! messages exist only in the cache.
//!
//! An update whose publisher expects an acknowledgment is *uncommitted*: it is not saved until the
//! message's other database writes have been committed, and it is rolled back if the publish fails.
//!
//! A retained message is also delivered as a *live copy* to existing subscriptions. The live copy
//! can arrive later than the cache entry, because it may wait for a commit, in a session's queue,
//! or on the connection between two servers. The message is *settled* once all of these paths have
//! been drained. Only then is it known whether a new subscription receives the live copy or must be
//! sent the cached message.

mod cache;
mod index;
pub(crate) mod scan;
#[cfg(test)]
mod tests;

pub(super) use cache::RetainedMessage;

use super::quota;
use super::sessions::packet_ids::PacketIds;
use cache::{RetainedCache, charged_bytes};
use event_listener::Event;
use futures::channel::oneshot;
use futures::future::{BoxFuture, FutureExt};
use hubbub_app::mqtt::db::retained::{self, Update};
use hubbub_app::mqtt::db::sessions;
use hubbub_app::{RetainedChannels, Server};
use hubbub_auth::Visibility;
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Client, CommitCallback, CommitStatus, Now, PendingCommand};
use hubbub_cluster::follower::Poller;
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::{Pattern, is_system_channel};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::Store;
use hubbub_store::feed::FeedCursor;
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use index::PatternCursor;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a QoS 0 update is buffered after an idle period.
const WRITE_BEHIND_DELAY: Duration = Duration::from_millis(200);
/// The minimum interval between saves that nobody waits for, as for the history of non-durable
/// channels. Even a tiny commit writes several pages.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// The size from which a message is *large*: it then accounts for most of the bytes that a save
/// writes.
const LARGE_MESSAGE_BYTES: usize = 32 << 10;
/// How long a large QoS 0 update is buffered, so that only a few of a camera's images are written
/// a second time, in addition to the channel's history.
const LARGE_MESSAGE_DELAY: Duration = Duration::from_secs(10);
/// How long a new subscription waits for a refresh before it is served from the possibly stale
/// cache.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on buffered updates (roughly 10 MB of them) beyond which the server ignores deletions
/// for channels that have no cached message.
const MAX_UNCACHED_DELETIONS: usize = 50_000;
/// The share of [`quota::capacity`] for retained messages.
const CAPACITY_PERCENT: usize = 90;
/// The number of rows applied to the cache, or looked up in it, before yielding: at most roughly
/// a millisecond of work.
const ROWS_PER_YIELD: usize = 250;

/// Makes a peer save the updates that it has accepted.
const FLUSH: Procedure<(), ()> = Procedure::new("mqtt-retained");

/// This server's view of the hub's retained messages.
pub(super) struct RetainedStore {
    server: Arc<Server>,
    state: Mutex<RetainedState>,
    wake: Event,
    /// Notified when an update has been committed or has failed.
    committed: Event,
}

#[derive(Default)]
struct RetainedState {
    cache: RetainedCache,
    /// The numbers of the updates that must not be saved yet.
    uncommitted: BTreeSet<u64>,
    save_at: Option<Instant>,
    /// When the large updates that nobody waits for are due. Earlier saves skip them.
    save_large_at: Option<Instant>,
    /// When the latest save began.
    saved_at: Option<Instant>,
    /// The updates whose publishers wait for the next commit.
    awaited: Vec<AwaitedUpdate>,
    /// Dropped when the task has saved the buffer and refreshed the cache.
    waiters: Vec<oneshot::Sender<()>>,
    /// Messages that entered the cache before this time are settled.
    settled_at: Option<Instant>,
    writes_failing: bool,
    reads_failing: bool,
}

/// An update whose publisher waits for it to be committed.
struct AwaitedUpdate {
    channel: Arc<str>,
    number: u64,
    publisher: PendingCommand,
}

/// An update that is saved only once the other database writes for its message have been committed.
struct UncommittedUpdate(Arc<RetainedStore>, AwaitedUpdate);

impl CommitCallback for UncommittedUpdate {
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>) {
        let UncommittedUpdate(store, update) = *self;
        let mut state = store.state.lock();
        state.uncommitted.remove(&update.number);
        if let Some(error) = failure {
            state.reject(&update, error);
        } else {
            state.awaited.push(update);
            state.save_within(Duration::ZERO, clock::now());
            store.wake.notify(1);
        }
        store.committed.notify(usize::MAX);
    }
}

impl RetainedState {
    /// Returns `true` if a message that entered the cache at `seen_at` is settled, or if a database
    /// failure makes waiting pointless.
    fn is_settled(&self, seen_at: Instant) -> bool {
        Some(seen_at) < self.settled_at || self.reads_failing || self.writes_failing
    }

    fn reject(&mut self, update: &AwaitedUpdate, error: &ProtocolError) {
        self.cache.roll_back(&update.channel, update.number);
        update.publisher.fail(error);
    }

    /// Schedules a save within `delay`. Returns `true` if that is earlier than the current
    /// schedule.
    fn save_within(&mut self, delay: Duration, now: Instant) -> bool {
        let is_earlier = self.save_at.is_none_or(|at| at > now + delay);
        if is_earlier {
            self.save_at = Some(now + delay);
        }
        is_earlier
    }

    /// Schedules a save for an update that nobody waits for. Returns `true` if the schedule has
    /// changed.
    fn save_in_background(&mut self, is_large: bool, now: Instant) -> bool {
        if is_large {
            let is_new = self.save_large_at.is_none();
            self.save_large_at.get_or_insert(now + LARGE_MESSAGE_DELAY);
            return is_new;
        }
        let pause = self.saved_at.map_or(Duration::ZERO, |at| {
            (at + SAVE_INTERVAL).saturating_duration_since(now)
        });
        self.save_within(pause.max(WRITE_BEHIND_DELAY), now)
    }

    fn next_save(&self) -> Option<Instant> {
        self.save_at.into_iter().chain(self.save_large_at).min()
    }

    fn add_waiter(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.push(sender);
        receiver
    }
}

impl RetainedStore {
    /// Creates an empty cache.
    pub(super) fn new(server: &Arc<Server>) -> Arc<RetainedStore> {
        Arc::new(RetainedStore {
            server: server.clone(),
            state: Mutex::default(),
            wake: Event::new(),
            committed: Event::new(),
        })
    }

    /// Loads the cache and starts its task. Fails with `storage` if the database cannot be read.
    pub(super) async fn start(self: &Arc<Self>) -> Result<(), ProtocolError> {
        let mut task = RetainedSync {
            retained: self.clone(),
            store: self.server.store.clone(),
            cursor: FeedCursor::default(),
            has_expired: false,
        };
        task.refresh().await?;

        let this = self.clone();
        self.server
            .rpc
            .serve(&FLUSH, move |()| this.clone().flush_after_commits().map(Ok));
        let _ = self.server.retained_channels.set(self.clone());
        rt::spawn(task.run());
        Ok(())
    }

    /// Returns the next message that `search` must examine.
    fn candidate(&self, search: &PatternCursor) -> Option<(Arc<str>, Arc<RetainedMessage>)> {
        let state = self.state.lock();
        let (channel, message) = state.cache.messages.candidate(search)?;
        Some((channel.clone(), message.clone()))
    }

    /// Returns `true` if the live copy of `message` has reached every local subscription that will
    /// receive it.
    pub(super) fn is_settled(&self, message: &RetainedMessage) -> bool {
        self.state.lock().is_settled(message.seen_at)
    }

    /// Checks that `owner` may retain a message.
    ///
    /// # Errors
    /// Returns `not-allowed` for an inbox, and `too-many` if the quota would be exceeded.
    pub(super) fn check(
        &self,
        owner: Tenant,
        channel: &str,
        message: &ItemBuf<'_>,
    ) -> Result<(), ProtocolError> {
        // Even read-only clients may publish to inboxes, which must not let them store data.
        if is_system_channel(channel) {
            let message = "messages to $inbox cannot be retained";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }

        let cache = &self.state.lock().cache;
        let replaced = cache.messages.get(channel).filter(|old| old.owner == owner);
        let freed = replaced.map_or(0, |old| charged_bytes(channel, &old.content));
        let growth = charged_bytes(channel, message).saturating_sub(freed);
        if growth == 0 || message.payload.get().is_empty() {
            return Ok(());
        }
        let capacity = quota::capacity(&self.server.broker.limits) / 100 * CAPACITY_PERCENT;
        let usage = &cache.usage;
        usage.check(owner, growth, capacity, "retained messages")
    }

    /// Retains a message that has passed [`RetainedStore::check`], saving it in the background. An
    /// empty payload deletes the retained message.
    pub(super) fn set(&self, owner: Tenant, channel: &str, message: ItemBuf<'_>) {
        let channel = Arc::from(channel);
        let message = to_retained(message, owner);
        let mut state = self.state.lock();
        let deletes_uncached = message.is_none() && state.cache.messages.get(&channel).is_none();
        if !deletes_uncached || state.cache.unsaved().len() < MAX_UNCACHED_DELETIONS {
            let now = clock::now();
            let is_large = is_large(message.as_deref());
            state.cache.replace(&channel, message, now);
            if state.save_in_background(is_large, now) {
                self.wake.notify(1);
            }
        }
    }

    /// Like [`RetainedStore::set`], but keeps `publisher` pending until the update is committed or
    /// rolled back.
    ///
    /// Returns the commit status with which to publish the message.
    pub(super) fn hold(
        self: &Arc<Self>,
        owner: Tenant,
        channel: &str,
        message: ItemBuf<'_>,
        publisher: PendingCommand,
    ) -> CommitStatus {
        let channel = Arc::from(channel);
        let message = to_retained(message, owner);
        let mut state = self.state.lock();
        let number = state.cache.push(&channel, message, clock::now());
        state.uncommitted.insert(number);
        let update = AwaitedUpdate {
            channel,
            number,
            publisher,
        };
        CommitStatus::with_callback(UncommittedUpdate(self.clone(), update))
    }

    /// Waits until the peers have saved the updates that they have accepted so far, unless they
    /// have databases of their own. Gives up on a peer that does not respond.
    async fn flush_peers(&self) {
        if self.server.has_shared_database() {
            let timeout = self.server.cluster.peer_timeout / 4;
            let peers = self.server.cluster.peers.all().into();
            self.server.rpc.gather(&FLUSH, &(), peers, timeout).await;
        }
    }

    /// Withholds a client's acknowledgments until every update that any server has accepted so far
    /// is cached and settled.
    ///
    /// Without this, a new subscription could miss an update that was published just before it, or
    /// receive one twice. The wait times out if the database or a peer is unavailable.
    ///
    /// The future `stored_messages` must complete once all live copies that travel through the
    /// database have been delivered.
    pub(super) fn catch_up(
        self: &Arc<Self>,
        client: &Arc<Client>,
        stored_messages: impl Future + Send + 'static,
    ) {
        if self.state.lock().reads_failing {
            return;
        }

        let this = self.clone();
        let pending = PendingCommand::new(client);
        rt::spawn(async move {
            let _pending = pending;
            this.clone().flush_all_servers().await;

            let start = clock::now();
            let last_seen_at = this.state.lock().cache.last_seen_at;
            if last_seen_at.is_none_or(|at| this.state.lock().is_settled(at)) {
                return;
            }
            // The connection to each peer is ordered, so a peer's reply arrives after the live
            // copies that it sent earlier.
            this.flush_peers().await;
            let timeout = this.server.cluster.peer_timeout / 4;
            rt::timeout_at(clock::now() + timeout.max(REFRESH_TIMEOUT), stored_messages).await;
            let mut state = this.state.lock();
            state.settled_at = state.settled_at.max(Some(start));
        });
    }

    /// Saves the buffered updates and refreshes the cache, waiting at most [`REFRESH_TIMEOUT`].
    async fn synchronize(&self) {
        let refreshed = self.state.lock().add_waiter();
        self.wake.notify(1);
        let deadline = clock::now() + REFRESH_TIMEOUT;
        if rt::timeout_at(deadline, refreshed).await.is_none() {
            self.state.lock().reads_failing = true;
        }
    }

    /// Saves the buffered updates that are not held back, unless the database is failing.
    pub(super) async fn flush(&self) {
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

    /// Like [`RetainedStore::flush`], but first waits for the currently uncommitted updates.
    async fn flush_after_commits(self: Arc<Self>) {
        let last = self.state.lock().uncommitted.last().copied();
        loop {
            let committed = self.committed.listen();
            let first = self.state.lock().uncommitted.first().copied();
            if first.is_none() || first > last {
                break;
            }
            committed.await;
        }
        self.flush().await;
    }
}

impl RetainedChannels for RetainedStore {
    fn flush_all_servers(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.flush_peers().await;
            self.synchronize().await;
        })
    }

    fn find(
        self: Arc<Self>,
        pattern: Pattern,
        visibility: Visibility,
        limit: usize,
    ) -> BoxFuture<'static, Vec<String>> {
        Box::pin(async move {
            self.clone().flush_all_servers().await;

            let mut search = PatternCursor::new(&pattern);
            let mut channels = Vec::new();
            let mut lookups = 0;
            while channels.len() < limit
                && let Some((channel, _)) = self.candidate(&search)
            {
                if pattern.matches(&channel) && visibility.includes(SubjectKind::Channel, &channel)
                {
                    channels.push(channel.to_string());
                }
                search.advance_past(&channel);

                lookups += search.lookups();
                if lookups >= ROWS_PER_YIELD {
                    lookups = 0;
                    rt::acquire_time_slice().await;
                }
            }
            channels
        })
    }
}

/// Converts a message to a cache entry. Returns `None` for an empty payload, which is a deletion.
fn to_retained(message: ItemBuf<'_>, owner: Tenant) -> Option<Arc<RetainedMessage>> {
    (!message.payload.get().is_empty()).then(|| RetainedMessage::new(message.into_owned(), owner))
}

fn is_large(message: Option<&RetainedMessage>) -> bool {
    message.is_some_and(|message| message.content.byte_len() >= LARGE_MESSAGE_BYTES)
}

/// The task that keeps the cache and the database consistent. Saves and refreshes never overlap.
struct RetainedSync {
    retained: Arc<RetainedStore>,
    store: Arc<Store>,
    /// The version of the table that the cache reflects.
    cursor: FeedCursor,
    /// Whether the table may have expired rows.
    has_expired: bool,
}

impl RetainedSync {
    async fn run(mut self) {
        let retained = self.retained.clone();
        let mut poller = Poller::new(&self.store, Hint::Retained);
        let mut is_stale = false;
        loop {
            let woken = retained.wake.listen();
            let now = Now::read();
            self.expire(now);
            let (waiters, is_due) = {
                let mut state = retained.state.lock();
                let is_awaited = !state.waiters.is_empty() && !state.writes_failing;
                if is_awaited && state.save_large_at.is_some() {
                    state.save_large_at = Some(now.instant);
                }
                let next_save = state.next_save();
                let is_due = next_save.is_some_and(|at| is_awaited || at <= now.instant);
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

            let save_at = retained.state.lock().next_save();
            is_stale = poller.wait(save_at, woken).await.is_some();
        }
    }

    /// Drops expired messages from the cache, and schedules the deletion of their rows.
    fn expire(&mut self, now: Now) {
        let mut state = self.retained.state.lock();
        if state.cache.expire(now.wall) {
            state.save_in_background(false, now.instant);
            self.has_expired = true;
        }
    }

    /// Commits the buffered updates. On failure, updates whose publishers are waiting are rejected,
    /// and the rest remain buffered.
    async fn save(&mut self) {
        let retained = &self.retained;
        let store = &self.store;
        let (updates, awaited) = {
            let state = &mut *retained.state.lock();
            let now = clock::now();
            (state.save_at, state.saved_at) = (None, Some(now));
            state.save_large_at.take_if(|at| *at <= now);
            let awaited = std::mem::take(&mut state.awaited);
            let awaited_channels: HashSet<_> =
                awaited.iter().map(|update| &update.channel).collect();

            let updates = state.cache.unsaved().filter_map(|(channel, updates)| {
                let latest = updates
                    .iter()
                    .rfind(|update| !state.uncommitted.contains(&update.number))?;
                let can_wait = state.save_large_at.is_some()
                    && is_large(latest.message.as_deref())
                    && !awaited_channels.contains(channel);
                (!can_wait).then(|| (channel.clone(), latest.clone()))
            });
            (updates.collect::<Arc<[_]>>(), awaited)
        };

        let packet_ids = awaited
            .iter()
            .filter_map(|update| PacketIds::from_status(update.publisher.commit_status()));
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
                not_before: update.not_before,
            });
            retained::save(sql, &updates.collect::<Vec<_>>())
        };
        let saved = if awaited.is_empty() {
            store.transact_without_fsync(work).await
        } else {
            store.transact(work).await
        };

        let mut state = retained.state.lock();
        state.writes_failing = saved.is_err();
        match saved {
            Ok(saved) => {
                for ((channel, update), published_at) in updates.iter().zip(saved.published_at) {
                    state.cache.commit(channel, update.number, published_at);
                }
                for (channel, winner) in saved.superseded {
                    let winner = winner.map(RetainedMessage::from_row);
                    state.cache.put_stored(&channel.into(), winner);
                }
                // If no peer has written since the last refresh, the next refresh need not read
                // back this transaction's rows.
                if saved.versions.start == self.cursor.version {
                    self.cursor.version = saved.versions.end;
                }
                state.cache.saved_at = saved.now;
                self.has_expired &= !has_expired;
                self.store.hints.broadcast(Hint::Retained);
            }
            Err(error) => {
                for update in &awaited {
                    state.reject(update, &error);
                }
                state.save_within(POLL_INTERVAL, clock::now());
            }
        }
    }

    /// Applies the rows that have changed since the last call.
    async fn refresh(&mut self) -> Result<(), ProtocolError> {
        let since = self.cursor;
        let changes = self.store.query(Tenant::default().id, move |sql| {
            Ok(retained::changes(sql, since)?.map(|(channel, row)| {
                let message = RetainedMessage::from_row(row);
                (Arc::<str>::from(channel), Some(message))
            }))
        });
        let changes = changes.await?;

        let deleted: Vec<Arc<str>> = if changes.is_snapshot {
            let stored: HashSet<_> = changes.rows.iter().map(|(channel, _)| channel).collect();
            let cache = &self.retained.state.lock().cache;
            let unsaved = cache.unsaved().map(|(channel, _)| channel);
            let cached = cache.messages.channels().chain(unsaved);
            cached.filter(|it| !stored.contains(it)).cloned().collect()
        } else {
            changes.deleted.into_iter().map(Arc::from).collect()
        };
        let deletions = deleted.into_iter().map(|channel| (channel, None));
        let state = &self.retained.state;
        for (count, (channel, message)) in (1..).zip(deletions.chain(changes.rows)) {
            state.lock().cache.put_stored(&channel, message);
            if count % ROWS_PER_YIELD == 0 {
                rt::acquire_time_slice().await;
            }
        }
        self.cursor = changes.cursor;
        Ok(())
    }
}
