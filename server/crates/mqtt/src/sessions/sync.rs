//! The task that synchronizes persistent sessions with the database.
//!
//! It commits the write-behind buffer, refreshes the session index, and loads newly queued messages
//! into the sessions connected to this server.

use super::super::queue::QueueEntry;
use super::super::session::MESSAGE_COST;
use super::buffer::{QueueProgress, Redelivery, SessionWrite};
use super::commit::commit;
use super::hold::AckHold;
use super::index::{SessionIndex, SessionTarget, StoredSession, StoredSubscription};
use super::lease::INDEX_LEASE;
use super::record::SessionKey;
use super::{Mqtt, read_queue};
use crate::codec::encode::WireFormat;
use crate::codec::message::output_format;
use futures::future::select;
use hubbub_engine::{Hint, POLL_INTERVAL, Poller, RefreshTrigger};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Login, Now, PendingCommand, TurnContext};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::Transaction;
use hubbub_store::repository::FeedCursor;
use hubbub_store::repository::mqtt::session_queue;
use hubbub_store::repository::mqtt::sessions::{self, Mutation, SessionUpdate};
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
        let Some(key) = SessionKey::parse(&row.identity.key) else {
            return;
        };
        let session = Arc::new(self.decode_session(key, row, turn));
        self.update_index(|index| index.add_pushed(session));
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
        let server = &self.server;
        let identity = row.identity;
        turn.consume_budget(2 * MESSAGE_COST * (1 + row.subscriptions.len()));
        let subscriptions = row
            .subscriptions
            .into_iter()
            .map(|row| (row.number, StoredSubscription::new(row)));
        let login: Arc<Login> = server.access.login(identity.principal).into();
        StoredSession {
            key,
            fence: row.fence,
            version: AtomicI64::new(row.version),
            name: identity.name.into(),
            login,
            owner: identity.owner,
            extra_bytes: identity.extra_bytes,
            connected_server: identity.connected_server.map(Arc::from),
            disconnected_ms: row.disconnected_ms,
            expiry_s: identity.expiry_s,
            subscriptions: RwLock::new(subscriptions.collect()),
            proxy: None,
            was_valid: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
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
        let mut poller = Poller::new(&server.engine, Hint::Sessions);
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
        let engine = &mqtt.server.engine;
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
            let hub = mqtt.server.hub.clone();
            let work = move |sql: &mut dyn Transaction| commit(sql, &shared.lock(), &hub.limits);
            let store = &engine.store;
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
                    return self.on_commit_failed(
                        writes.into_iter().chain(transactions.into_iter().flatten()),
                        &error,
                    );
                }
            }
        }
    }

    fn on_committed(&mut self, writes: Vec<SessionWrite>, stale_tokens: &HashSet<i64>) {
        let mut should_notify_peers = false;
        let writer = self.mqtt.server.writer.clone();
        let mut turn = writer.turn();
        for write in writes {
            match write {
                SessionWrite::Enqueue(batch) => {
                    if batch
                        .packet_ids
                        .is_none_or(|(fence, _)| !stale_tokens.contains(&fence.token))
                    {
                        batch.hold.inspect(AckHold::release);
                    }
                    should_notify_peers |= batch
                        .targets
                        .iter()
                        .any(|target| target.session.connected_server.is_some());
                }
                SessionWrite::Progress(_, progress) => {
                    progress.add.iter().for_each(QueueEntry::release_hold)
                }
                SessionWrite::Redeliver(Redelivery {
                    entries, dropped, ..
                }) => {
                    entries.iter().for_each(QueueEntry::release_hold);
                    self.mqtt.log_dropped(
                        dropped.into_inner(),
                        "the quota for queued messages is exhausted",
                    );
                    self.mqtt.wake_redelivery();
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

        let server = &self.mqtt.server;
        drop(turn);
        if should_notify_peers {
            server.engine.hints.broadcast(Hint::Sessions);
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
        let retries = writes.filter_map(|mut write| {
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
            should_retry.then_some(write)
        });
        let retries: Vec<_> = retries.collect();
        self.is_failing = !retries.is_empty();
        mqtt.buffer.retry(retries, clock::now() + POLL_INTERVAL);
    }

    /// Sends the withheld `SUBACK` and `UNSUBACK` packets once the peers have applied the changes.
    fn confirm_subscriptions(&mut self) {
        if !self.unconfirmed.is_empty() && !self.is_stale {
            let mqtt = self.mqtt.clone();
            let pending = std::mem::take(&mut self.unconfirmed);
            let changed: Vec<_> = self
                .changed
                .drain()
                .filter_map(|key| mqtt.stored_session(key))
                .collect();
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
        let origin = mqtt.server.hub.origin.clone();
        let expiry = server
            .has_shared_database()
            .then(|| clock::now() + INDEX_LEASE);
        let read = server.store.query(Tenant::default().id, move |sql| {
            Ok((
                sessions::changes(sql, since)?,
                session_queue::backlogs(sql, &origin)?,
            ))
        });
        let (changes, backlogs) = read
            .await
            .inspect_err(|error| self.reject_subscriptions(error))?;

        let mut turn = server.writer.turn();
        let present: HashSet<_> = changes
            .rows
            .iter()
            .filter_map(|row| SessionKey::parse(&row.session.identity.key))
            .collect();
        let deleted: Vec<SessionKey> = if changes.is_snapshot {
            mqtt.index
                .read()
                .all()
                .iter()
                .map(|session| session.key)
                .collect()
        } else {
            changes
                .deleted
                .iter()
                .filter_map(|key| SessionKey::parse(key))
                .collect()
        };
        for key in deleted.into_iter().filter(|key| !present.contains(key)) {
            self.apply(key, None, changes.cursor.version, &mut turn);
            turn.yield_if_needed().await;
        }
        for SessionUpdate {
            session: mut row,
            unsubscribed,
        } in changes.rows
        {
            let Some(key) = SessionKey::parse(&row.identity.key) else {
                continue;
            };
            match (mqtt.stored_session(key), unsubscribed) {
                (Some(cached), Some(unsubscribed)) if cached.has_same_state(&row) => {
                    self.update_subscriptions(&cached, unsubscribed, row, &mut turn);
                }
                (Some(cached), None)
                    if !changes.is_snapshot
                        && cached.version.load(Ordering::Relaxed) == row.version => {}
                (cached, unsubscribed) => {
                    if let Some((cached, unsubscribed)) = cached.zip(unsubscribed) {
                        let mut filters = cached.filters();
                        let unsubscribed = HashSet::<u64>::from_iter(unsubscribed);
                        filters.retain(|filter| !unsubscribed.contains(&filter.number));
                        // If two subscriptions have the same number, the later one wins.
                        row.subscriptions = filters
                            .iter()
                            .map(Into::into)
                            .chain(row.subscriptions)
                            .collect();
                    }
                    let stored = self.decode_with_proxy(key, row, &mut turn);
                    self.apply(key, Some(stored), changes.cursor.version, &mut turn);
                }
            }
            turn.yield_if_needed().await;
        }

        self.cursor = changes.cursor;
        mqtt.update_index(|index| index.advance(changes.cursor.version, changes.is_snapshot));
        *mqtt.index_expiry.lock() = expiry;

        // Disconnect the clients whose durable queues have overflowed.
        for backlog in &backlogs {
            if let Some(key) = SessionKey::parse(&backlog.key)
                && let Some(session) = mqtt.connected_session_by_token(key, backlog.overflow_token)
            {
                turn.record_push(&session.client, session.client.outbox.overflow());
            }
        }
        drop(turn);

        // Read the messages that were queued for connected sessions since their last load.
        let queue_reads = backlogs.into_iter().filter_map(|backlog| {
            let last_queued = backlog.last_position;
            let session = mqtt.connected_session(SessionKey::parse(&backlog.key)?)?;
            let cursor = session
                .state
                .lock()
                .outbound
                .as_ref()?
                .cursor
                .filter(|cursor| *cursor < last_queued)?;
            let fence = session.fence?;
            let tenant = session.client.tenant().id;
            Some((
                server
                    .store
                    .query(tenant, move |sql| read_queue(sql, fence, cursor)),
                session,
                last_queued,
            ))
        });
        for (read, session, last_queued) in queue_reads.collect::<Vec<_>>() {
            let (entries, position) = read.await?;
            session.load_stored(
                entries,
                position.max(last_queued),
                &mut server.writer.turn(),
            );
        }
        Ok(())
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
        removed.extend(
            row.subscriptions
                .iter()
                .map(|subscription| subscription.number),
        );
        turn.consume_budget(2 * MESSAGE_COST * removed.len());
        let new: Vec<_> = row
            .subscriptions
            .into_iter()
            .map(StoredSubscription::new)
            .collect();
        if let Some(proxy) = &session.proxy {
            for number in &removed {
                self.mqtt
                    .server
                    .hub
                    .channels
                    .unsubscribe_number(proxy, *number);
            }
            self.mqtt
                .subscribe_proxy(proxy, new.iter().flat_map(|new| new.targets(session)), turn);
        }
        self.mqtt
            .update_index(|index| index.replace_subscriptions(session, &removed, new));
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
            let proxy = self.mqtt.server.hub.clients.detached(
                name,
                output_format(WireFormat::default()),
                turn.now,
            );
            proxy.set_login(stored.login.clone());
            stored.proxy = Some(proxy);
        }
        // During startup, the account cache is newer than every disconnected session. If such a
        // session's principal is unknown, it must have been revoked, so it needs no grace period.
        stored.was_valid =
            AtomicBool::new(self.acl_version.is_none() && stored.disconnected_ms.is_some());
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
        if let Some(proxy) = old.as_ref().and_then(|old| old.proxy.as_ref()) {
            for subscription in proxy
                .mark_closed()
                .iter()
                .flat_map(|closed| &closed.subscriptions)
            {
                turn.consume_budget(MESSAGE_COST);
                mqtt.server
                    .hub
                    .channels
                    .remove_subscription(proxy, subscription);
            }
        }

        let id = new.as_ref().map(|new| new.fence.session);
        let has_shared_subscription = |old: Arc<StoredSession>| {
            old.targets()
                .iter()
                .any(|target| target.route().group.is_some())
        };
        if old
            .filter(|old| Some(old.fence.session) != id)
            .is_some_and(has_shared_subscription)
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
                let reattach = Mutation::Reattach(mqtt.server.hub.origin.clone());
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
        let error = ProtocolError::new(
            Code::NameTaken,
            "the session was taken over by another connection, or deleted",
        );
        self.mqtt.close(&session.client, error, turn);
        self.mqtt.detach(&session, turn);
    }

    /// Deletes the sessions whose principal was revoked.
    async fn check_principals(&mut self) {
        let acl_version = Some(self.mqtt.server.access.acl_version(None));
        let sessions = if std::mem::replace(&mut self.acl_version, acl_version) == acl_version {
            let due = self
                .unverified_principals
                .iter()
                .filter(|(_, since)| clock::since(**since) >= GRACE_PERIOD)
                .map(|(key, _)| *key);
            let due: Vec<SessionKey> = due.collect();
            let sessions: Vec<_> = due
                .iter()
                .filter_map(|key| self.mqtt.stored_session(*key))
                .collect();
            self.unverified_principals
                .retain(|key, _| self.mqtt.stored_session(*key).is_some());
            sessions
        } else {
            self.mqtt.index.read().all()
        };

        for chunk in sessions.chunks(500) {
            let now = Now::read();
            for session in chunk {
                self.check_principal(session, now);
            }
            rt::acquire_time_slice().await;
        }
    }

    fn check_principal(&mut self, session: &StoredSession, now: Now) {
        if self
            .mqtt
            .server
            .access
            .check_not_revoked(&session.login.principal, now.unix_ms)
            .is_ok()
        {
            session.was_valid.store(true, Ordering::Relaxed);
        } else if session.was_valid.load(Ordering::Relaxed)
            || clock::since(
                *self
                    .unverified_principals
                    .entry(session.key)
                    .or_insert(now.instant),
            ) >= GRACE_PERIOD
        {
            let buffer = &self.mqtt.buffer;
            buffer.push_change(session.key, session.fence, Mutation::Delete, now.instant);
        } else {
            return;
        }
        self.unverified_principals.remove(&session.key);
    }

    /// Detaches the sessions whose server has disappeared, which starts their expiry timers. If
    /// that server was merely partitioned, it reattaches its sessions later.
    fn detach_orphans(&mut self) {
        let mqtt = &self.mqtt;
        let now = clock::now();
        let own_id = &mqtt.server.hub.origin;
        let peers = &mqtt.server.cluster.peers;
        let sessions_per_server = mqtt.index.read().sessions_per_server();
        // This server can also have orphaned sessions, if the transaction that attached one
        // committed but was reported as failed.
        let is_missing = |(server_id, count): &(Arc<str>, usize)| {
            if **server_id != **own_id {
                return !peers.is_linked(server_id);
            }
            let connected = mqtt
                .connected
                .lock()
                .values()
                .filter(|session| session.fence.is_some())
                .count();
            *count > connected && mqtt.opening.load(Ordering::Relaxed) == 0
        };

        let with_missing_since = |(server_id, _): (Arc<str>, usize)| {
            let since = self.missing_servers.get(&server_id).copied().unwrap_or(now);
            (server_id, since)
        };
        self.missing_servers = sessions_per_server
            .into_iter()
            .filter(is_missing)
            .map(with_missing_since)
            .collect();
        if self.is_failing
            || self
                .missing_servers
                .values()
                .all(|since| now - *since < GRACE_PERIOD)
        {
            return;
        }

        let sessions = mqtt.index.read().all();
        for session in sessions {
            let since = session
                .connected_server
                .as_ref()
                .and_then(|server_id| self.missing_servers.get(server_id));
            let is_local = mqtt
                .connected_session(session.key)
                .is_some_and(|local| local.fence == Some(session.fence));
            if since.is_some_and(|since| now - *since >= GRACE_PERIOD) && !is_local {
                let detach = Mutation::Detach {
                    expiry_s: session.expiry_s.max(GRACE_PERIOD.as_secs() as u32),
                    will: None,
                };
                mqtt.buffer
                    .push_change(session.key, session.fence, detach, now);
            }
        }
        self.missing_servers
            .retain(|_, since| now - *since < GRACE_PERIOD);
    }
}
