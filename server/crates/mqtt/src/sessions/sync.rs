//! The task that synchronizes persistent sessions with the database.
//!
//! It commits the write-behind buffer, refreshes the session index, and loads newly queued messages
//! into the sessions connected to this server.

use super::super::queue::QueueEntry;
use super::super::session::MESSAGE_COST;
use super::Mqtt;
use super::buffer::{QueueProgress, Redelivery, SessionWrite};
use super::commit::commit;
use super::index::{SessionIndex, SessionTarget, StoredSession, StoredSubscription};
use super::lease::INDEX_LEASE;
use super::record::SessionKey;
use crate::codec::encode::WireFormat;
use crate::codec::message::output_format;
use futures::future::select;
use hubbub_app::mqtt::db::session_queue::{self, SessionBacklog};
use hubbub_app::mqtt::db::sessions::{self, Mutation, SessionUpdate};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Now, PendingCommand, TurnContext};
use hubbub_cluster::follower::{Poller, RefreshTrigger};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::Transaction;
use hubbub_store::feed::{FeedChanges, FeedCursor};
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// How long a server must be unreachable before its sessions are detached. Also how long a
/// principal (an account or token) must be unknown before its sessions are deleted.
///
/// It can take a few seconds for a server to connect to this one, or for a new account to reach the
/// account cache.
const GRACE_PERIOD: Duration = Duration::from_secs(4);

impl Mqtt {
    /// Loads the index and starts the task. Fails with `storage` if the database cannot be read.
    pub(super) async fn start_sync(self: &Arc<Self>) -> Result<(), ProtocolError> {
        let mut task = SessionSync {
            mqtt: self.clone(),
            cursor: FeedCursor::default(),
            is_failing: false,
            is_stale: false,
            unconfirmed: Vec::new(),
            changed: HashSet::new(),
            acl_version: None,
            unverified_principals: HashMap::new(),
            missing_servers: HashMap::new(),
        };
        task.refresh().await?;
        rt::spawn(task.run());
        Ok(())
    }

    /// Adds a session that a peer sent directly. Messages are dispatched to this copy until the
    /// next index refresh replaces it.
    pub(super) fn receive_session(&self, row: sessions::SessionRow, turn: &mut TurnContext) {
        if let Some(key) = SessionKey::parse(&row.identity.key) {
            let session = Arc::new(self.decode_session(key, row, turn));
            self.update_index(|index| index.add_pushed(session));
        }
    }

    fn update_index<T>(&self, update: impl FnOnce(&mut SessionIndex) -> T) -> T {
        let mut index = self.index.write();
        let result = update(&mut index);
        self.has_targets
            .store(index.has_targets(), Ordering::Release);
        result
    }

    /// Decodes a session row, leaving [`StoredSession::proxy`] unset.
    pub(super) fn decode_session(
        &self,
        key: SessionKey,
        row: sessions::SessionRow,
        turn: &mut TurnContext,
    ) -> StoredSession {
        let identity = row.identity;
        turn.consume_budget(2 * MESSAGE_COST * (1 + row.subscriptions.len()));
        let rows = row.subscriptions.into_iter();
        let subscriptions = rows.map(|row| (row.number, StoredSubscription::new(row)));
        StoredSession {
            key,
            fence: row.fence,
            version: AtomicI64::new(row.version),
            name: identity.name.into(),
            login: self.server.access.login(identity.principal).into(),
            owner: identity.owner,
            extra_bytes: identity.extra_bytes,
            connected_server: identity.connected_server.map(Arc::from),
            disconnected_at: row.disconnected_at,
            expiry_s: identity.expiry_s,
            subscriptions: RwLock::new(subscriptions.collect()),
            proxy: None,
            was_valid: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
    }

    /// Returns `true` if some of the `count` sessions that the index records as connected to a
    /// server may have no connection.
    fn has_orphans(&self, server_id: &Arc<str>, count: usize) -> bool {
        if **server_id != *self.server.broker.origin {
            return !self.server.cluster.peers.is_linked(server_id);
        }
        // The transaction that attached a session may have committed, but been reported as failed.
        let connected = self.connected.lock();
        let persistent = connected.values().filter(|it| it.is_persistent());
        count > persistent.count() && self.opening.load(Ordering::Relaxed) == 0
    }

    /// Disconnects the clients whose stored queues have overflowed.
    fn close_overflowed(&self, backlogs: &[SessionBacklog]) {
        let mut turn = self.server.writer.turn();
        for backlog in backlogs {
            if let Some(key) = SessionKey::parse(&backlog.key)
                && let Some(session) = self.connected_session_by_token(key, backlog.overflow_token)
            {
                turn.record_push(&session.client, session.client.outbox.overflow());
            }
        }
    }

    /// Loads the messages that were queued for connected sessions since their last load.
    async fn load_backlogs(&self, backlogs: &[SessionBacklog]) -> Result<(), ProtocolError> {
        let mut reads = Vec::new();
        for backlog in backlogs {
            if let Some(key) = SessionKey::parse(&backlog.key)
                && let Some(session) = self.connected_session(key)
                && let Some(fence) = session.fence
                && let Some(cursor) = session.cursor()
                && cursor < backlog.last_position
            {
                let read = self.read_queue(&session, fence, cursor);
                reads.push((read, session, backlog.last_position));
            }
        }
        for (read, session, last_position) in reads {
            let (entries, position) = read.await?;
            let mut turn = self.server.writer.turn();
            session.load_stored(entries, position.max(last_position), &mut turn);
        }
        Ok(())
    }
}

struct SessionSync {
    mqtt: Arc<Mqtt>,
    /// The version of the table that the index reflects.
    cursor: FeedCursor,
    /// Whether the buffer holds writes that failed to commit. Retrying them detects when the
    /// database recovers.
    is_failing: bool,
    /// Whether the index or a connected session's queue may be out of date.
    is_stale: bool,
    /// The clients whose subscription changes are committed, but not yet in every server's index.
    unconfirmed: Vec<PendingCommand>,
    /// The sessions of the `unconfirmed` clients.
    changed: HashSet<SessionKey>,
    /// The ACL version at which all principals were last checked.
    acl_version: Option<u64>,
    /// The sessions whose principal this server has never recognized, and when that was first
    /// observed.
    unverified_principals: HashMap<SessionKey, Instant>,
    /// The servers that are unreachable but still recorded as having connected sessions, and when
    /// that was first observed.
    missing_servers: HashMap<Arc<str>, Instant>,
}

impl SessionSync {
    async fn run(mut self) {
        let mqtt = self.mqtt.clone();
        let buffer = &mqtt.buffer;
        let server = &mqtt.server;
        let mut poller = Poller::new(&server.store, Hint::Sessions);
        let mut trigger = Some(RefreshTrigger::Poll);
        loop {
            let woken = select(buffer.listen(), mqtt.server.access.changed.listen());
            let waiters = buffer.take_waiters();
            let now = clock::now();
            let is_awaited = !waiters.is_empty();

            let mut turn = server.writer.turn();
            while let Some(key) = buffer.take_dirty(now) {
                if let Some(session) = mqtt.connected_session(key) {
                    session.save_if_due(self.is_failing, &mut turn);
                }
                turn.yield_if_needed().await;
            }
            drop(turn);
            self.commit_buffer(is_awaited).await;

            let mut is_refreshed = false;
            if self.is_stale || is_awaited || trigger.is_some() {
                self.is_stale = false;
                is_refreshed = self.refresh().await.is_ok();
            }
            if is_awaited && !self.is_failing {
                // The refresh may have closed a connection whose session was taken over. Commit its
                // queue now, because the new connection is waiting for it.
                self.commit_buffer(true).await;
            }
            for waiter in waiters {
                // Dropping a waiter tells it that the refresh has failed.
                if is_refreshed {
                    let _ = waiter.send(());
                }
            }
            self.confirm_subscriptions();

            self.check_principals().await;
            if trigger == Some(RefreshTrigger::Poll) {
                self.detach_orphans();
            }

            let deadline = if self.is_stale {
                Some(now)
            } else {
                buffer.deadline()
            };
            trigger = poller.wait(deadline, woken).await;
        }
    }

    /// Commits the buffer if it is due or `is_forced`.
    async fn commit_buffer(&mut self, is_forced: bool) {
        let mqtt = self.mqtt.clone();
        let store = &mqtt.server.store;
        let mut transactions = mqtt.buffer.take_writes((!is_forced).then(clock::now));
        while let Some(writes) = transactions.pop_front() {
            // Writes for connected sessions skip the fsync. They still survive a process crash,
            // though not a power failure.
            let needs_fsync = writes.iter().any(|write| match write {
                SessionWrite::Enqueue(batch) => {
                    let is_offline =
                        |target: &SessionTarget| !mqtt.is_connected_to_peer(&target.session);
                    batch.packet_ids.is_some()
                        || batch.hold.is_some() && batch.targets.iter().any(is_offline)
                }
                SessionWrite::Progress(..) | SessionWrite::Redeliver(_) => false,
                // A recorded packet ID matters only until its `PUBREC` arrives. A lost release
                // would discard the next message with that ID.
                SessionWrite::Change(_, _, changes, pending) => {
                    let is_receive = |change: &Mutation| matches!(change, Mutation::Receive(_));
                    pending.is_some() && !changes.iter().all(is_receive)
                }
            });

            let writes = Arc::new(Mutex::new(writes));
            let shared = writes.clone();
            let broker = mqtt.server.broker.clone();
            let work = move |sql: &mut dyn Transaction| commit(sql, &shared.lock(), &broker.limits);
            let result = if needs_fsync {
                store.transact(work).await
            } else {
                store.transact_without_fsync(work).await
            };

            let writes = std::mem::take(&mut *writes.lock());
            self.is_failing = false;
            match result {
                Ok(stale_tokens) => self.on_committed(writes, &stale_tokens),
                Err(error) => {
                    let remaining = transactions.into_iter().flatten();
                    return self.on_commit_failed(writes.into_iter().chain(remaining), &error);
                }
            }
        }
    }

    fn on_committed(&mut self, writes: Vec<SessionWrite>, stale_tokens: &HashSet<i64>) {
        let mut should_notify_peers = false;
        let mqtt = &self.mqtt;
        let mut turn = mqtt.server.writer.turn();
        for write in writes {
            match write {
                SessionWrite::Enqueue(batch) => {
                    let is_skipped = batch
                        .packet_ids
                        .is_some_and(|(fence, _)| stale_tokens.contains(&fence.token));
                    if !is_skipped && let Some(hold) = batch.hold {
                        hold.release();
                    }
                    let mut targets = batch.targets.iter();
                    should_notify_peers |= targets.any(|it| it.session.connected_server.is_some());
                }
                SessionWrite::Progress(_, progress) => {
                    progress.add.iter().for_each(QueueEntry::release_hold)
                }
                SessionWrite::Redeliver(redelivery) => {
                    redelivery.entries.iter().for_each(QueueEntry::release_hold);
                    let dropped = redelivery.dropped.into_inner();
                    mqtt.log_dropped(dropped, "the quota for queued messages is exhausted");
                    mqtt.wake_redelivery();
                }
                SessionWrite::Change(key, fence, changes, pending) => {
                    if stale_tokens.contains(&fence.token) {
                        self.evict(key, fence.token, &mut turn);
                    } else if changes.iter().any(Mutation::affects_cache) {
                        should_notify_peers = true;
                        self.is_stale = true;
                        if let Some(pending) = pending {
                            self.unconfirmed.push(pending);
                            self.changed.insert(key);
                        }
                    }
                }
            }
        }

        drop(turn);
        if should_notify_peers {
            mqtt.server.store.hints.broadcast(Hint::Sessions);
        }
    }

    /// Handles a failed commit.
    ///
    /// Messages for sessions connected to peers are sent to those peers directly. Other writes fail
    /// if a client is waiting for them, and are retried otherwise.
    fn on_commit_failed(
        &mut self,
        writes: impl Iterator<Item = SessionWrite>,
        error: &ProtocolError,
    ) {
        let mqtt = &self.mqtt;
        let mut turn = mqtt.server.writer.turn();
        let mut retries = Vec::new();
        for mut write in writes {
            let should_retry = match &mut write {
                SessionWrite::Enqueue(batch) => {
                    mqtt.relay(batch);
                    let is_complete = batch.targets.is_empty() && batch.packet_ids.is_none();
                    if let Some(hold) = &batch.hold
                        && is_complete
                    {
                        // Each relayed copy has its own hold.
                        hold.release();
                    }
                    batch.hold.is_none() && !batch.targets.is_empty()
                }
                SessionWrite::Progress(_, QueueProgress { add: entries, .. })
                | SessionWrite::Redeliver(Redelivery { entries, .. }) => {
                    for entry in entries {
                        entry.hold.take_if(|hold| hold.expire(turn.now.instant));
                    }
                    true
                }
                SessionWrite::Change(.., Some(pending)) => {
                    mqtt.close(pending.client(), error.clone(), &mut turn);
                    false
                }
                SessionWrite::Change(.., None) => true,
            };
            if should_retry {
                retries.push(write);
            }
        }
        self.is_failing = !retries.is_empty();
        mqtt.buffer.retry(retries, clock::now() + POLL_INTERVAL);
    }

    /// Sends the withheld `SUBACK` and `UNSUBACK` packets once the peers have applied the changes.
    fn confirm_subscriptions(&mut self) {
        if !self.unconfirmed.is_empty() && !self.is_stale {
            let mqtt = self.mqtt.clone();
            let pending = std::mem::take(&mut self.unconfirmed);
            let keys = self.changed.drain();
            let changed: Vec<_> = keys.filter_map(|key| mqtt.stored_session(key)).collect();
            rt::spawn(async move {
                mqtt.await_peers(&changed).await;
                drop(pending);
            });
        }
    }

    /// Closes the connections that await a `SUBACK` or `UNSUBACK`, because their changes could not
    /// be indexed.
    fn reject_subscriptions(&mut self, error: &ProtocolError) {
        let mut turn = self.mqtt.server.writer.turn();
        self.changed.clear();
        for pending in self.unconfirmed.drain(..) {
            self.mqtt.close(pending.client(), error.clone(), &mut turn);
        }
    }

    /// Applies changed sessions to the index, and loads newly queued messages into connected
    /// sessions.
    async fn refresh(&mut self) -> Result<(), ProtocolError> {
        let mqtt = self.mqtt.clone();
        let server = &mqtt.server;
        let since = self.cursor;
        let origin = server.broker.origin.clone();
        let expiry = clock::now() + INDEX_LEASE;
        let is_shared = server.has_shared_database();
        let read = server.store.query(Tenant::default().id, move |sql| {
            let changes = sessions::changes(sql, since)?;
            Ok((changes, session_queue::backlogs(sql, &origin)?))
        });
        let result = read.await;
        if let Err(error) = &result {
            self.reject_subscriptions(error);
        }
        let (changes, backlogs) = result?;

        self.apply_changes(changes).await;
        *mqtt.index_expiry.lock() = is_shared.then_some(expiry);
        mqtt.close_overflowed(&backlogs);
        mqtt.load_backlogs(&backlogs).await
    }

    /// Applies the deleted and changed sessions to the index, and advances the cursor.
    async fn apply_changes(&mut self, changes: FeedChanges<SessionUpdate>) {
        let mqtt = self.mqtt.clone();
        let version = changes.cursor.version;
        let mut turn = mqtt.server.writer.turn();
        for key in self.deleted_keys(&changes) {
            self.apply(key, None, version, &mut turn);
            turn.yield_if_needed().await;
        }
        for update in changes.rows {
            self.apply_update(update, version, changes.is_snapshot, &mut turn);
            turn.yield_if_needed().await;
        }
        self.cursor = changes.cursor;
        mqtt.update_index(|index| index.advance(version, changes.is_snapshot));
    }

    /// Returns the keys of the sessions that no longer exist after `changes`.
    fn deleted_keys(&self, changes: &FeedChanges<SessionUpdate>) -> Vec<SessionKey> {
        let mut keys: Vec<SessionKey> = if changes.is_snapshot {
            let indexed = self.mqtt.index.read().all();
            indexed.iter().map(|session| session.key).collect()
        } else {
            changes
                .deleted
                .iter()
                .filter_map(|key| SessionKey::parse(key))
                .collect()
        };
        let present: HashSet<_> = changes
            .rows
            .iter()
            .filter_map(|row| SessionKey::parse(&row.session.identity.key))
            .collect();
        keys.retain(|key| !present.contains(key));
        keys
    }

    /// Applies one new or changed session, which was read at the table version `version`.
    fn apply_update(
        &mut self,
        update: SessionUpdate,
        version: i64,
        is_snapshot: bool,
        turn: &mut TurnContext,
    ) {
        let mut row = update.session;
        let Some(key) = SessionKey::parse(&row.identity.key) else {
            return;
        };
        match (self.mqtt.stored_session(key), update.unsubscribed) {
            (Some(cached), Some(unsubscribed)) if cached.has_same_state(&row) => {
                return self.update_subscriptions(&cached, unsubscribed, row, turn);
            }
            // The row lacks the unchanged subscriptions. Of two with one number, the later wins.
            (Some(cached), Some(unsubscribed)) => {
                let mut kept = cached.filters();
                let unsubscribed = HashSet::<u64>::from_iter(unsubscribed);
                kept.retain(|filter| !unsubscribed.contains(&filter.number));
                row.subscriptions.splice(..0, kept.iter().map(Into::into));
            }
            (Some(cached), None)
                if !is_snapshot && cached.version.load(Ordering::Relaxed) == row.version =>
            {
                return;
            }
            _ => {}
        }
        let stored = self.decode_with_proxy(key, row, turn);
        self.apply(key, Some(stored), version, turn);
    }

    /// Applies a row that contains only a session's changed subscriptions. `removed` holds the
    /// numbers of the subscriptions that were deleted.
    fn update_subscriptions(
        &self,
        session: &Arc<StoredSession>,
        mut removed: Vec<u64>,
        row: sessions::SessionRow,
        turn: &mut TurnContext,
    ) {
        // A changed subscription is removed and then added again.
        removed.extend(row.subscriptions.iter().map(|it| it.number));
        turn.consume_budget(2 * MESSAGE_COST * removed.len());
        let new = Vec::from_iter(row.subscriptions.into_iter().map(StoredSubscription::new));
        let mqtt = &self.mqtt;
        if let Some(proxy) = &session.proxy {
            for number in &removed {
                mqtt.server
                    .broker
                    .channels
                    .unsubscribe_number(proxy, *number);
            }
            mqtt.subscribe_proxy(proxy, new.iter().flat_map(|new| new.targets(session)), turn);
        }
        mqtt.update_index(|index| index.replace_subscriptions(session, &removed, new));
        session.version.store(row.version, Ordering::Relaxed);
    }

    /// Decodes a session row for the index. If the database is not shared, also creates the
    /// session's proxy: a placeholder client that makes peers forward its messages.
    fn decode_with_proxy(
        &self,
        key: SessionKey,
        row: sessions::SessionRow,
        turn: &mut TurnContext,
    ) -> Arc<StoredSession> {
        let mut stored = self.mqtt.decode_session(key, row, turn);
        if !self.mqtt.server.has_shared_database()
            && let Ok(name) = ClientName::parse(&stored.name)
        {
            let format = output_format(WireFormat::default());
            let clients = &self.mqtt.server.broker.clients;
            let proxy = clients.detached(name, format, turn.now);
            proxy.set_login(stored.login.clone());
            stored.proxy = Some(proxy);
        }
        // During startup, the account cache is newer than every disconnected session. If such a
        // session's principal is unknown, it must have been revoked, so it needs no grace period.
        stored.was_valid =
            AtomicBool::new(self.acl_version.is_none() && stored.disconnected_at.is_some());
        Arc::new(stored)
    }

    /// Replaces a session in the index with its state at `version`. If a local connection no longer
    /// owns the session, closes that connection.
    fn apply(
        &mut self,
        key: SessionKey,
        new: Option<Arc<StoredSession>>,
        version: i64,
        turn: &mut TurnContext,
    ) {
        let mqtt = self.mqtt.clone();
        let old = mqtt.update_index(|index| index.put(key, new.clone()));
        if let Some(new) = &new {
            if let Some(proxy) = &new.proxy {
                mqtt.subscribe_proxy(proxy, new.targets(), turn);
            }
            self.check_principal(new, turn.now);
        }
        if let Some(proxy) = old.as_ref().and_then(|old| old.proxy.as_ref())
            && let Some(closed) = proxy.mark_closed()
        {
            let channels = &mqtt.server.broker.channels;
            for subscription in &closed.subscriptions {
                turn.consume_budget(MESSAGE_COST);
                channels.remove_subscription(proxy, subscription);
            }
        }

        let id = new.as_ref().map(|new| new.fence.session);
        // Deleting a session queues the messages of its shared subscriptions for redelivery.
        if let Some(old) = old
            && Some(old.fence.session) != id
            && old.targets().iter().any(|it| it.route.group.is_some())
        {
            mqtt.wake_redelivery();
        }

        // A fencing token is the table version at which the connection attached. If the token is
        // newer than `version`, this change predates the connection and does not affect it.
        let Some((fence, session)) = mqtt
            .connected_session(key)
            .and_then(|session| Some((session.fence?, session)))
        else {
            return;
        };
        if Some(fence.session) != id
            && new.as_ref().map_or(version, |new| new.fence.token) >= fence.token
        {
            // Deleting the session redelivered its stored messages, but not those that are only in
            // memory.
            mqtt.queue_redelivery(&session, turn);
        }
        match new {
            Some(new) if new.fence.token > fence.token => self.evict(key, fence.token, turn),
            // A peer detached the session while this server was unreachable.
            Some(new) if new.fence == fence && new.connected_server.is_none() => {
                let reattach = Mutation::Reattach(mqtt.server.broker.origin.clone());
                mqtt.buffer
                    .push_change(key, fence, reattach, turn.now.instant);
            }
            None if fence.token <= version => self.evict(key, fence.token, turn),
            _ => {}
        }
    }

    /// Closes the connection that holds a stale fencing token. Its will is discarded, because the
    /// client did not fail.
    fn evict(&self, key: SessionKey, token: i64, turn: &mut TurnContext) {
        let Some(session) = self.mqtt.connected_session_by_token(key, token) else {
            return;
        };
        session.state.lock().will = None;
        // If the principal was revoked, report that as the close reason.
        self.mqtt.server.enforce_acl(&session.client, turn);
        let message = "the session was taken over by another connection, or deleted";
        let error = ProtocolError::new(Code::NameTaken, message);
        self.mqtt.close(&session.client, error, turn);
        self.mqtt.detach(&session, turn);
    }

    /// Deletes the sessions whose principal was revoked.
    async fn check_principals(&mut self) {
        let acl_version = Some(self.mqtt.server.access.acl_version(None));
        let mut sessions = Vec::new();
        if self.acl_version == acl_version {
            let mqtt = &self.mqtt;
            let unverified = &mut self.unverified_principals;
            unverified.retain(|key, _| mqtt.stored_session(*key).is_some());
            for (key, since) in unverified {
                if clock::since(*since) >= GRACE_PERIOD {
                    sessions.extend(mqtt.stored_session(*key));
                }
            }
        } else {
            self.acl_version = acl_version;
            sessions = self.mqtt.index.read().all();
        }

        for chunk in sessions.chunks(500) {
            let now = Now::read();
            for session in chunk {
                self.check_principal(session, now);
            }
            rt::acquire_time_slice().await;
        }
    }

    /// Deletes a session whose principal is revoked. If this server has never known the principal,
    /// it first waits for [`GRACE_PERIOD`].
    fn check_principal(&mut self, session: &StoredSession, now: Now) {
        let unverified = &mut self.unverified_principals;
        if !self.mqtt.is_revoked(session, now.wall) {
            session.was_valid.store(true, Ordering::Relaxed);
            unverified.remove(&session.key);
            return;
        }
        let since = *unverified.entry(session.key).or_insert(now.instant);
        if session.was_valid.load(Ordering::Relaxed) || clock::since(since) >= GRACE_PERIOD {
            unverified.remove(&session.key);
            let buffer = &self.mqtt.buffer;
            buffer.push_change(session.key, session.fence, Mutation::Delete, now.instant);
        }
    }

    /// Detaches the sessions whose server has disappeared, which starts their expiry timers. If
    /// that server was merely partitioned, it reattaches its sessions later.
    fn detach_orphans(&mut self) {
        let mqtt = &self.mqtt;
        let now = clock::now();
        let mut counts = mqtt.index.read().sessions_per_server.clone();
        counts.retain(|server_id, count| mqtt.has_orphans(server_id, *count));
        let missing = &mut self.missing_servers;
        missing.retain(|server_id, _| counts.contains_key(server_id));
        for server_id in counts.into_keys() {
            missing.entry(server_id).or_insert(now);
        }
        if self.is_failing || missing.values().all(|since| now - *since < GRACE_PERIOD) {
            return;
        }

        let sessions = mqtt.index.read().all();
        for session in sessions {
            let since = session
                .connected_server
                .as_ref()
                .and_then(|id| missing.get(id));
            let local = mqtt.connected_session(session.key);
            let is_local = local.is_some_and(|local| local.fence == Some(session.fence));
            if since.is_some_and(|since| now - *since >= GRACE_PERIOD) && !is_local {
                let detach = Mutation::Detach {
                    expiry_s: session.expiry_s.max(GRACE_PERIOD.as_secs() as u32),
                    will: None,
                };
                mqtt.buffer
                    .push_change(session.key, session.fence, detach, now);
            }
        }
        missing.retain(|_, since| now - *since < GRACE_PERIOD);
    }
}
