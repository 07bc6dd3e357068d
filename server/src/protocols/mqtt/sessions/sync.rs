//! The task that commits the write-behind buffer, keeps the index current, and follows the queues of connected sessions.

use super::super::buffer::{Progress, Redelivery, Write};
use super::super::hold::Hold;
use super::super::index::{Index, Stored, StoredSubscription, Target};
use super::super::message::format;
use super::super::queue::Entry;
use super::super::record::Key;
use super::super::session::STORED;
use super::super::write::Wire;
use super::commit::commit;
use super::lease::LEASE;
use super::{read_queue, Mqtt};
use crate::engine::{Hint, Poller, Refresh, POLL_INTERVAL};
use crate::rt;
use futures::future::select;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Batch, Farewell, Login, Now, PendingCommand, Principal};
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::session_queue::{self, Backlog};
use hubbub_store::repository::sessions::{self, Change, Changed};
use hubbub_store::repository::FeedCursor;
use hubbub_store::Transaction;
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a server or a principal must be unknown here before its sessions are detached or deleted. Links and the access
/// cache may lag behind. A guess at some polls.
const GRACE: Duration = Duration::from_secs(4);

impl Mqtt {
    /// Loads the index and starts the task. Fails with `storage` if the database cannot be read.
    pub(super) async fn start_sync(self: &Arc<Self>) -> Result<(), Refusal> {
        let mut task = Task {
            mqtt: self.clone(),
            cursor: FeedCursor::default(),
            is_failing: false,
            is_stale: false,
            unconfirmed: Vec::new(),
            changed: HashSet::new(),
            access_stamp: None,
            suspects: HashMap::new(),
            missing: HashMap::new(),
        };
        task.refresh().await?;
        rt::spawn(task.run());
        Ok(())
    }

    /// Routes messages to a session that another server has sent, until the index has caught up.
    pub(super) fn receive_session(&self, row: sessions::Session, batch: &mut Batch) {
        let Some(key) = Key::parse(&row.identity.key) else { return };
        let session = Arc::new(self.decode(key, row, batch));
        self.update_index(|index| index.push(session));
    }

    fn update_index<T>(&self, update: impl FnOnce(&mut Index) -> T) -> T {
        let mut index = self.index.write();
        let result = update(&mut index);
        self.has_targets.store(index.has_targets(), Ordering::Release);
        result
    }

    /// Decodes a session. It has no proxy.
    pub(super) fn decode(&self, key: Key, row: sessions::Session, batch: &mut Batch) -> Stored {
        let (server, identity) = (&self.server, row.identity);
        batch.worked(2 * STORED * (1 + row.subscriptions.len()));
        let subscriptions =
            row.subscriptions.into_iter().map(|row| (row.number, StoredSubscription::new(row)));
        let principal: Principal = serde_json::from_str(&identity.principal).unwrap_or_default();
        let login: Arc<Login> = server.access.login(principal).into();
        Stored {
            key,
            fence: row.fence,
            version: AtomicI64::new(row.version),
            name: identity.name.into(),
            login,
            owner: Tenant::parse(&identity.owner).unwrap_or_default(),
            extra_bytes: identity.extra_bytes,
            holder: identity.holder.map(Arc::from),
            left_ms: row.left_ms,
            expiry_s: identity.expiry_s,
            subscriptions: RwLock::new(subscriptions.collect()),
            proxy: None,
            was_valid: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
    }
}

struct Task {
    mqtt: Arc<Mqtt>,
    /// The version of the table that the index reflects.
    cursor: FeedCursor,
    /// Whether the buffer has writes whose commit has failed. Their retry shows when the database is back.
    is_failing: bool,
    /// Whether the index or a connected session may lack something.
    is_stale: bool,
    /// The clients whose subscriptions are committed, and not yet in every server's index.
    unconfirmed: Vec<PendingCommand>,
    /// The sessions of these clients.
    changed: HashSet<Key>,
    /// The state of the access rules when all principals were last checked.
    access_stamp: Option<u64>,
    /// The sessions whose principal this server has never seen valid, and since when.
    suspects: HashMap<Key, Instant>,
    /// The servers that hold sessions and are not linked, and since when.
    missing: HashMap<Arc<str>, Instant>,
}

impl Task {
    async fn run(mut self) {
        let mqtt = self.mqtt.clone();
        let (buffer, runtime) = (&mqtt.buffer, mqtt.runtime());
        let (mut poller, mut refresh) = (Poller::new(&runtime.engine, Hint::Sessions), Some(Refresh::Poll));
        loop {
            let woken = select(buffer.listen(), mqtt.server.access.changed.listen());
            let (waiters, now) = (buffer.take_waiters(), Instant::now());
            let is_awaited = !waiters.is_empty();

            let mut batch = Batch::new(Now::read());
            while let Some(key) = buffer.take_dirty(now) {
                mqtt.session(key).inspect(|session| session.save(self.is_failing, &mut batch));
                runtime.writer.pace(&mut batch).await;
            }
            self.commit_buffer(is_awaited).await;

            let mut is_refreshed = false;
            if self.is_stale || is_awaited || refresh.is_some() {
                self.is_stale = false;
                is_refreshed = self.refresh().await.is_ok();
            }
            if is_awaited && !self.is_failing {
                // The refresh may have closed a connection whose successor waits for its queue.
                self.commit_buffer(true).await;
            }
            for waiter in waiters.into_iter().filter(|_| is_refreshed) {
                let _ = waiter.send(());
            }
            self.confirm_subscriptions();

            self.check_principals().await;
            if refresh == Some(Refresh::Poll) {
                self.detach_orphans();
            }

            let deadline = if self.is_stale { Some(now) } else { buffer.deadline() };
            refresh = poller.wait(deadline, woken).await;
        }
    }

    /// Commits the buffer if it is due or `is_forced`.
    async fn commit_buffer(&mut self, is_forced: bool) {
        let mqtt = self.mqtt.clone();
        let engine = &mqtt.runtime().engine;
        let mut transactions = mqtt.buffer.take_writes((!is_forced).then(Instant::now));
        while let Some(writes) = transactions.pop_front() {
            // A connected session survives a crash without an fsync. It is only the power that may fail.
            let needs_fsync = writes.iter().any(|write| match write {
                Write::Enqueue(run) => {
                    let is_absent = |target: &Target| !mqtt.is_elsewhere(&target.session);
                    run.packet_ids.is_some() || run.hold.is_some() && run.targets.iter().any(is_absent)
                }
                Write::Progress(..) | Write::Redeliver(_) => false,
                Write::Change(.., hold) => hold.is_some(),
            });
            let writes = Arc::new(Mutex::new(writes));
            let (shared, hub) = (writes.clone(), mqtt.server.hub.clone());
            let work = move |sql: &mut dyn Transaction| commit(sql, &shared.lock(), &hub.limits);
            let store = &engine.store;
            let result =
                if needs_fsync { store.transact(work).await } else { store.transact_relaxed(work).await };

            let writes = std::mem::take(&mut *writes.lock());
            self.is_failing = false;
            match result {
                Ok(fenced) => self.committed(writes, &fenced),
                Err(refusal) => {
                    return self
                        .failed(writes.into_iter().chain(transactions.into_iter().flatten()), &refusal)
                }
            }
        }
    }

    fn committed(&mut self, writes: Vec<Write>, fenced: &HashSet<i64>) {
        let (mut is_news, mut batch) = (false, Batch::new(Now::read()));
        for write in writes {
            match write {
                Write::Enqueue(run) => {
                    if run.packet_ids.is_none_or(|(fence, _)| !fenced.contains(&fence.token)) {
                        run.hold.inspect(Hold::release);
                    }
                    is_news |= run.targets.iter().any(|target| target.session.holder.is_some());
                }
                Write::Progress(_, progress) => progress.add.iter().for_each(Entry::release_hold),
                Write::Redeliver(Redelivery { entries, dropped, .. }) => {
                    entries.iter().for_each(Entry::release_hold);
                    self.mqtt.log_dropped(dropped.into_inner(), "the quota for queued messages is used up");
                    self.mqtt.wake_redelivery();
                }
                Write::Change(key, fence, changes, hold) => {
                    if fenced.contains(&fence.token) {
                        self.evict(key, fence.token, &mut batch);
                    } else if changes.iter().any(Change::is_cached) {
                        (is_news, self.is_stale) = (true, true);
                        if let Some(hold) = hold {
                            self.unconfirmed.push(hold);
                            self.changed.insert(key);
                        }
                    }
                }
            }
        }

        let runtime = self.mqtt.runtime();
        let _ = runtime.writer.hand_over(batch);
        if is_news {
            runtime.engine.hints.announce(Hint::Sessions);
        }
    }

    /// Relays messages for connected sessions, refuses other writes that a client waits for, and keeps the rest for a retry.
    fn failed(&mut self, writes: impl Iterator<Item = Write>, refusal: &Refusal) {
        let (mqtt, mut batch) = (&self.mqtt, Batch::new(Now::read()));
        let kept = writes.filter_map(|mut write| {
            let is_kept = match &mut write {
                Write::Enqueue(run) => {
                    mqtt.relay(run);
                    let is_complete = run.targets.is_empty() && run.packet_ids.is_none();
                    if let Some(hold) = run.hold.as_ref().filter(|_| is_complete) {
                        // Each relayed copy has a hold of its own.
                        hold.release();
                    }
                    run.hold.is_none() && !run.targets.is_empty()
                }
                Write::Progress(_, Progress { add: entries, .. })
                | Write::Redeliver(Redelivery { entries, .. }) => {
                    for entry in entries {
                        entry.hold.take_if(|hold| hold.expire(batch.now.instant));
                    }
                    true
                }
                Write::Change(.., Some(hold)) => {
                    mqtt.server.hub.close(hold.client(), Farewell::Sent(refusal.clone()), &mut batch);
                    false
                }
                Write::Change(.., None) => true,
            };
            is_kept.then_some(write)
        });
        let kept: Vec<_> = kept.collect();
        self.is_failing = !kept.is_empty();
        mqtt.buffer.retry(kept, Instant::now() + POLL_INTERVAL);
        let _ = mqtt.runtime().writer.hand_over(batch);
    }

    /// Lets `SUBACK` and `UNSUBACK` go once the other servers have applied the change too.
    fn confirm_subscriptions(&mut self) {
        if !self.unconfirmed.is_empty() && !self.is_stale {
            let (mqtt, holds) = (self.mqtt.clone(), std::mem::take(&mut self.unconfirmed));
            let changed: Vec<_> = self.changed.drain().filter_map(|key| mqtt.stored(key)).collect();
            rt::spawn(async move {
                mqtt.await_servers(&changed).await;
                drop(holds);
            });
        }
    }

    /// Closes the connections that wait for `SUBACK` or `UNSUBACK`, because no index has their change.
    fn refuse_subscriptions(&mut self, refusal: &Refusal) {
        let mut batch = Batch::new(Now::read());
        self.changed.clear();
        for hold in self.unconfirmed.drain(..) {
            self.mqtt.server.hub.close(hold.client(), Farewell::Sent(refusal.clone()), &mut batch);
        }
        let _ = self.mqtt.runtime().writer.hand_over(batch);
    }

    /// Applies the changed sessions to the index, and loads what was queued for connected ones.
    async fn refresh(&mut self) -> Result<(), Refusal> {
        let mqtt = self.mqtt.clone();
        let (runtime, since, origin) = (mqtt.runtime(), self.cursor, mqtt.server.hub.origin.clone());
        let expiry = mqtt.is_shared.then(|| Instant::now() + LEASE);
        let read = runtime.engine.store.query(Tenant::default().id, move |sql| {
            Ok((sessions::changes(sql, since)?, session_queue::backlogs(sql, &origin)?))
        });
        let (changes, backlogs) = read.await.inspect_err(|refusal| self.refuse_subscriptions(refusal))?;

        let mut batch = Batch::new(Now::read());
        let present: HashSet<_> =
            changes.rows.iter().filter_map(|row| Key::parse(&row.session.identity.key)).collect();
        let deleted: Vec<Key> = if changes.is_snapshot {
            mqtt.index.read().all().iter().map(|session| session.key).collect()
        } else {
            changes.deleted.iter().filter_map(|key| Key::parse(key)).collect()
        };
        for key in deleted.into_iter().filter(|key| !present.contains(key)) {
            self.apply(key, None, changes.cursor.version, &mut batch);
            runtime.writer.pace(&mut batch).await;
        }
        for Changed { session: mut row, unsubscribed } in changes.rows {
            let Some(key) = Key::parse(&row.identity.key) else { continue };
            match (mqtt.stored(key), unsubscribed) {
                (Some(known), Some(unsubscribed)) if known.has_state_of(&row) => {
                    self.update_subscriptions(&known, unsubscribed, row, &mut batch);
                }
                (Some(known), None)
                    if !changes.is_snapshot && known.version.load(Ordering::Relaxed) == row.version => {}
                (known, unsubscribed) => {
                    if let Some((known, unsubscribed)) = known.zip(unsubscribed) {
                        let (mut kept, unsubscribed) =
                            (known.filters(), HashSet::<u64>::from_iter(unsubscribed));
                        kept.retain(|filter| !unsubscribed.contains(&filter.number));
                        // Of two with one number, the later counts.
                        row.subscriptions = kept.iter().map(Into::into).chain(row.subscriptions).collect();
                    }
                    let stored = self.decode(key, row, &mut batch);
                    self.apply(key, Some(stored), changes.cursor.version, &mut batch);
                }
            }
            runtime.writer.pace(&mut batch).await;
        }
        self.cursor = changes.cursor;
        mqtt.update_index(|index| index.advance(changes.cursor.version, changes.is_snapshot));
        *mqtt.index_expiry.lock() = expiry;
        for Backlog { key, overflow_token, .. } in &backlogs {
            let session = Key::parse(key).and_then(|key| mqtt.session(key));
            if let Some(session) =
                session.filter(|it| it.fence.is_some_and(|fence| fence.token == *overflow_token))
            {
                batch.pushed(&session.client, session.client.outbox.overflow());
            }
        }
        let _ = runtime.writer.hand_over(batch);

        let behind = backlogs.into_iter().filter_map(|Backlog { key, last_position: last, .. }| {
            let session = mqtt.session(Key::parse(&key)?)?;
            let cursor = session.state.lock().link.as_ref()?.cursor.filter(|cursor| *cursor < last)?;
            let (fence, tenant) = (session.fence?, session.client.tenant().id);
            Some((
                runtime.engine.store.query(tenant, move |sql| read_queue(sql, fence, cursor)),
                session,
                last,
            ))
        });
        for (read, session, last) in behind.collect::<Vec<_>>() {
            let (entries, position) = read.await?;
            let mut batch = Batch::new(Now::read());
            session.load(entries, position.max(last), &mut batch);
            let _ = runtime.writer.hand_over(batch);
        }
        Ok(())
    }

    /// Applies a row that has only the changed subscriptions of a session. `numbers` are those of the deleted ones.
    fn update_subscriptions(
        &self,
        session: &Arc<Stored>,
        mut numbers: Vec<u64>,
        row: sessions::Session,
        batch: &mut Batch,
    ) {
        numbers.extend(row.subscriptions.iter().map(|subscription| subscription.number));
        batch.worked(2 * STORED * numbers.len());
        let new: Vec<_> = row.subscriptions.into_iter().map(StoredSubscription::new).collect();
        if let Some(proxy) = &session.proxy {
            numbers
                .iter()
                .for_each(|number| self.mqtt.server.hub.channels.unsubscribe_number(proxy, *number));
            self.mqtt.announce_interest(proxy, new.iter().flat_map(|new| new.targets(session)), batch);
        }
        self.mqtt.update_index(|index| index.replace_subscriptions(session, &numbers, new));
        session.version.store(row.version, Ordering::Relaxed);
    }

    /// Decodes a session for the index, with its proxy if it needs one.
    fn decode(&self, key: Key, row: sessions::Session, batch: &mut Batch) -> Arc<Stored> {
        let mut stored = self.mqtt.decode(key, row, batch);
        stored.proxy = ClientName::parse(&stored.name).ok().filter(|_| !self.mqtt.is_shared).map(|name| {
            let proxy = self.mqtt.server.hub.clients.detached(name, format(Wire::default()), batch.now);
            proxy.set_login(stored.login.clone());
            proxy
        });
        // At the start, the access cache is newer than any session whose client has left.
        stored.was_valid = AtomicBool::new(self.access_stamp.is_none() && stored.left_ms.is_some());
        Arc::new(stored)
    }

    /// Replaces a session in the index with its state at `version`, and closes a connection that has lost it.
    fn apply(&mut self, key: Key, new: Option<Arc<Stored>>, version: i64, batch: &mut Batch) {
        let mqtt = self.mqtt.clone();
        let old = mqtt.update_index(|index| index.put(key, new.clone()));
        if let Some(new) = &new {
            if let Some(proxy) = &new.proxy {
                mqtt.announce_interest(proxy, new.targets(), batch);
            }
            self.check_principal(new, batch.now);
        }
        if let Some(proxy) = old.as_ref().and_then(|old| old.proxy.as_ref()) {
            for subscription in proxy.leave().iter().flat_map(|gone| &gone.subscriptions) {
                batch.worked(STORED);
                mqtt.server.hub.channels.leave(proxy, subscription);
            }
        }

        let id = new.as_ref().map(|new| new.fence.session);
        let is_member = |old: Arc<Stored>| old.targets().iter().any(|target| target.route().group.is_some());
        if old.filter(|old| Some(old.fence.session) != id).is_some_and(is_member) {
            mqtt.wake_redelivery();
        }

        // Tokens are versions. A connection whose token is newer than what was read is not affected.
        let Some((fence, session)) = mqtt.session(key).and_then(|it| Some((it.fence?, it))) else { return };
        if Some(fence.session) != id && new.as_ref().map_or(version, |new| new.fence.token) >= fence.token {
            // The database has passed on the stored messages of the deleted session, but lacks these.
            mqtt.queue_redelivery(&session, batch);
        }
        match new {
            Some(new) if new.fence.token > fence.token => self.evict(key, fence.token, batch),
            Some(new) if new.fence == fence && new.holder.is_none() => {
                let reattach = Change::Reattach(mqtt.server.hub.origin.clone());
                mqtt.buffer.push(Write::Change(key, fence, vec![reattach], None), batch.now.instant);
            }
            None if fence.token <= version => self.evict(key, fence.token, batch),
            _ => {}
        }
    }

    /// Closes the connection with a token that is no longer valid. It has no will, because its client has not failed.
    fn evict(&self, key: Key, token: i64, batch: &mut Batch) {
        let session = self.mqtt.session(key).filter(|it| it.fence.is_some_and(|fence| fence.token == token));
        let Some(session) = session else { return };
        session.state.lock().will = None;
        // If its principal was revoked, the client gets that reason.
        self.mqtt.server.enforce(&session.client, batch);
        let refusal =
            Refusal::new(Code::NameTaken, "the session was taken over by another connection, or deleted");
        self.mqtt.server.hub.close(&session.client, Farewell::Sent(refusal), batch);
        self.mqtt.leave(&session, batch);
    }

    /// Deletes the sessions whose principal was revoked.
    async fn check_principals(&mut self) {
        let stamp = Some(self.mqtt.server.access.stamp(None));
        let sessions = if std::mem::replace(&mut self.access_stamp, stamp) == stamp {
            let due = self.suspects.iter().filter(|(_, since)| since.elapsed() >= GRACE).map(|(key, _)| *key);
            let due: Vec<Key> = due.collect();
            let sessions: Vec<_> = due.iter().filter_map(|key| self.mqtt.stored(*key)).collect();
            self.suspects.retain(|key, _| self.mqtt.stored(*key).is_some());
            sessions
        } else {
            self.mqtt.index.read().all()
        };

        for part in sessions.chunks(500) {
            let now = Now::read();
            part.iter().for_each(|session| self.check_principal(session, now));
            rt::turn_of_long_work().await;
        }
    }

    fn check_principal(&mut self, session: &Stored, now: Now) {
        if self.mqtt.server.access.check_not_revoked(&session.login.principal, now.unix_ms).is_ok() {
            session.was_valid.store(true, Ordering::Relaxed);
        } else if session.was_valid.load(Ordering::Relaxed)
            || self.suspects.entry(session.key).or_insert(now.instant).elapsed() >= GRACE
        {
            let delete = Write::Change(session.key, session.fence, vec![Change::Delete], None);
            self.mqtt.buffer.push(delete, now.instant);
        } else {
            return;
        }
        self.suspects.remove(&session.key);
    }

    /// Starts the expiry of sessions whose server has gone without ending their connections. A server that was only cut off
    /// reverts this.
    fn detach_orphans(&mut self) {
        let (mqtt, now) = (&self.mqtt, Instant::now());
        let (own, peers) = (&mqtt.server.hub.origin, &mqtt.server.cluster.peers);
        let holders = mqtt.index.read().holders();
        // This server has orphans itself if it did not learn that a claim was committed.
        let is_missing = |(holder, count): &(Arc<str>, usize)| {
            if **holder != **own {
                return !peers.is_linked(holder);
            }
            let connected = mqtt.connected.lock().values().filter(|session| session.fence.is_some()).count();
            *count > connected && mqtt.opening.load(Ordering::Relaxed) == 0
        };
        let since = |(holder, _): (Arc<str>, usize)| {
            let since = self.missing.get(&holder).copied().unwrap_or(now);
            (holder, since)
        };
        self.missing = holders.into_iter().filter(is_missing).map(since).collect();
        if self.is_failing || self.missing.values().all(|since| now - *since < GRACE) {
            return;
        }

        let sessions = mqtt.index.read().all();
        for session in sessions {
            let since = session.holder.as_ref().and_then(|holder| self.missing.get(holder));
            let is_here = mqtt.session(session.key).is_some_and(|it| it.fence == Some(session.fence));
            if since.is_some_and(|since| now - *since >= GRACE) && !is_here {
                let detach =
                    Change::Detach { expiry_s: session.expiry_s.max(GRACE.as_secs() as u32), will: None };
                mqtt.buffer.push(Write::Change(session.key, session.fence, vec![detach], None), now);
            }
        }
        self.missing.retain(|_, since| now - *since < GRACE);
    }
}
