//! Dispatches published messages to the persistent MQTT sessions that subscribe to them.
//!
//! This is normally done by the server that *accepts* a message from its publisher. A *target* is
//! one matching subscription of a session.

use super::super::filter::NO_LOCAL;
use super::super::queue::{QueueEntry, SharedGroup};
use super::super::quota;
use super::super::session::{LiveSession, MESSAGE_COST, is_live_only};
use super::Mqtt;
use super::buffer::{EnqueueBatch, SessionWrite};
use super::commit::commit;
use super::hold::{AckHold, AckWaiter};
use super::index::{SessionIndex, SessionTarget, StoredSession};
use super::packet_ids::PacketIds;
use super::record::SessionKey;
use crate::codec::message::MessageAttributes;
use hubbub_app::mqtt::db::sessions;
use hubbub_broker::quota::memory;
use hubbub_broker::{
    AcceptedBatch, Audience, Client, ClientSubscription, Handler, HandlerAction, Item, Now,
    PendingCommand, PublishHook, TurnContext,
};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::message::alert::is_monitor_alert;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::hints::Hint;
use hubbub_store::{CommitHook, WriteOp};
use hubbub_store::{Error, Transaction};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long messages for offline clients are buffered when no publisher is waiting for them.
const LINGER: Duration = Duration::from_millis(20);

impl PublishHook for Mqtt {
    #[inline]
    fn on_accepted(&self, batch: &AcceptedBatch<'_>, turn: &mut TurnContext) -> u64 {
        if !self.has_targets.load(Ordering::Acquire) {
            return 0;
        }
        let mut targets = self.select_targets_for_accepted(batch.channel, true, turn);

        // For non-shared subscriptions, a durable batch was already queued in the transaction that
        // committed it. Only shared subscriptions remain, because the receiving member is chosen
        // now.
        let is_durable = batch.first_id.position().is_some();
        let mut offline_count = 0;
        let mut any_connected = false;
        for SessionTarget { session, .. } in
            targets.extract_if(.., |target| is_durable && target.route.group.is_none())
        {
            let is_local = self.connection_of(&session).is_some();
            offline_count += u64::from(!is_local && !self.is_connected_to_peer(&session));
            any_connected |= is_local || session.connected_server.is_some();
        }
        if any_connected {
            self.server.store.hints.broadcast(Hint::Sessions);
        }
        offline_count + self.dispatch(batch, targets, None, turn)
    }

    fn on_forwarded(
        &self,
        batch: &hubbub_broker::MessageBatch<'_>,
        audience: Audience<'_>,
        turn: &mut TurnContext,
    ) {
        // Without a shared database, the sending peer has no record of this server's sessions.
        let ungrouped = audience.ungrouped && !self.server.has_shared_database();
        if !self.has_targets.load(Ordering::Acquire) || !ungrouped && audience.groups.is_empty() {
            return;
        }
        if let Some(first) = batch.items.first()
            && MessageAttributes::from_headers(first.headers).is_transient(batch.first_seq)
        {
            return;
        }

        // A group's last local member may have disconnected while the batch was in transit. In that
        // case, queue the batch for an offline member.
        let channels = &self.server.broker.channels;
        let skip_group = |pattern: &Pattern, group: &str| {
            !audience.has_group(group) || channels.interest(pattern).groups.contains_key(group)
        };
        let targets = self.select_targets(batch.channel, ungrouped, skip_group, turn);
        let batch = AcceptedBatch {
            channel: batch.channel,
            first_id: batch.first_id,
            items: batch.items,
            publisher: None,
            commit_status: None,
            needs_enqueue: false,
        };
        self.dispatch(&batch, targets, None, turn);
    }
}

impl CommitHook for Mqtt {
    fn write(
        &self,
        transaction: &mut dyn Transaction,
        jobs: &[Box<dyn WriteOp>],
    ) -> Result<(), Error> {
        if !jobs.iter().any(|job| has_batches(&**job)) {
            return Ok(());
        }
        let mut writes = Vec::new();
        let mut turn = TurnContext::new(Now::read());
        let unindexed = self.read_unindexed(transaction, &mut turn)?;
        if !unindexed.has_targets() && !self.has_targets.load(Ordering::Acquire) {
            return Ok(());
        }

        let mut collect = |batch: &AcceptedBatch<'_>| {
            let mut targets = self.select_targets(batch.channel, true, |_, _| true, &mut turn);
            if !is_live_only(batch.channel) {
                unindexed.overlay(batch.channel, &mut targets);
            }
            targets.retain(|target| {
                self.can_receive(target, batch.channel) && !self.is_suppressed_echo(batch, target)
            });
            if !targets.is_empty() {
                let messages = queueable_messages(batch);
                let batch = EnqueueBatch::new(batch.channel, &messages, targets, None);
                writes.push(SessionWrite::Enqueue(batch));
            }
        };
        for job in jobs {
            job.for_each_batch(&mut collect);
        }
        commit(transaction, &writes, &self.server.broker.limits).map(drop)
    }
}

impl Mqtt {
    /// Reads the sessions that have changed since the last index refresh. Runs no query if there
    /// are none.
    fn read_unindexed(
        &self,
        transaction: &mut dyn Transaction,
        turn: &mut TurnContext,
    ) -> Result<SessionIndex, Error> {
        let stored = transaction.sessions_version()?;
        let indexed = self.index.read().version();
        let mut unindexed = SessionIndex::default();
        if stored == indexed {
            return Ok(unindexed);
        }
        // The index's version may be ahead of the database's, because the index has just been
        // refreshed or the database has lost commits.
        for row in sessions::changed_after(transaction, indexed.min(stored))? {
            if let Some(key) = SessionKey::parse(&row.identity.key) {
                unindexed.put(key, Some(Arc::new(self.decode_session(key, row, turn))));
            }
        }
        Ok(unindexed)
    }

    /// Returns the persistent subscriptions that should receive a channel's messages.
    ///
    /// Non-shared subscriptions are included if `include_ungrouped` is set. For each shared
    /// subscription, one member is chosen: the one that disconnected most recently. Groups for
    /// which `skip_group` returns `true` are omitted.
    fn select_targets(
        &self,
        channel: &str,
        include_ungrouped: bool,
        skip_group: impl Fn(&Pattern, &str) -> bool,
        turn: &mut TurnContext,
    ) -> Vec<SessionTarget> {
        if is_live_only(channel) {
            return Vec::new();
        }
        let mut matching = self.index.read().matching(channel);
        turn.consume_budget(MESSAGE_COST / 4 * matching.len());
        matching.retain(|target| self.can_receive(target, channel));

        let mut targets = Vec::new();
        let mut groups = HashMap::<Arc<str>, Option<SessionTarget>>::new();
        for mut target in matching {
            let route = &target.route;
            let Some(name) = &route.group else {
                if include_ungrouped {
                    targets.push(target);
                }
                continue;
            };
            let login = Some(&*target.session.login);
            let group = self.server.queue_group_name(login, &route.pattern, name);
            target.group = Some(Box::new(SharedGroup {
                name: Box::from(&*group),
                filter: route.filter.text.clone(),
            }));
            let chosen = groups
                .entry(group.clone())
                .or_insert_with(|| Some(target.clone()));
            if let Some(best) = chosen.take()
                && !skip_group(&target.route.pattern, &group)
            {
                *chosen = Some(std::cmp::max_by_key(best, target, recency));
            }
        }
        targets.extend(groups.into_values().flatten());
        targets
    }

    /// Like [`Mqtt::select_targets`], for a message that this server accepted. Skips the groups
    /// that have a connected member on any server.
    fn select_targets_for_accepted(
        &self,
        channel: &str,
        include_ungrouped: bool,
        turn: &mut TurnContext,
    ) -> Vec<SessionTarget> {
        let channels = &self.server.broker.channels;
        let has_member = |pattern: &Pattern, group: &str| channels.member_count(pattern, group) > 0;
        self.select_targets(channel, include_ungrouped, has_member, turn)
    }

    /// Queues a batch for the most recently disconnected member of `group`, if there is one.
    ///
    /// The returned receiver yields `()` if the queued copy is lost. It closes without a value once
    /// the copy is committed or acknowledged.
    pub(super) fn dispatch_to_offline_member(
        &self,
        batch: &AcceptedBatch<'_>,
        group: &str,
        turn: &mut TurnContext,
    ) -> Option<async_channel::Receiver<()>> {
        let targets = self.select_targets(batch.channel, false, |_, other| other != group, turn);
        if targets.is_empty() {
            return None;
        }
        let (sender, failures) = async_channel::bounded(1);
        self.dispatch(batch, targets, Some(AckWaiter::Task(sender)), turn);
        Some(failures)
    }

    /// Returns `true` if `channel` has a shared subscription whose members are all offline.
    ///
    /// Such a group's copy of a durable message is queued in a separate, later commit.
    pub(crate) fn has_offline_group(&self, channel: &str, turn: &mut TurnContext) -> bool {
        let targets = self.select_targets_for_accepted(channel, false, turn);
        !targets.is_empty()
    }

    /// Returns `true` if the target's session has read permission for `channel` and may receive
    /// it through the target's pattern.
    fn can_receive(&self, target: &SessionTarget, channel: &str) -> bool {
        let access = &self.server.access;
        let login = Some(&*target.session.login);
        access.matches(login, &target.route.pattern, channel)
            && access.can_see(login, SubjectKind::Channel, channel)
    }

    /// Returns `true` if the target has No Local set and published the batch itself.
    fn is_suppressed_echo(&self, batch: &AcceptedBatch<'_>, target: &SessionTarget) -> bool {
        batch.publisher.is_some_and(|client| {
            target.route.filter.has_option(NO_LOCAL)
                && self
                    .connected_session(target.session.key)
                    .is_some_and(|session| session.client.key == client.key)
        })
    }

    /// Delivers a batch to the targets connected to this server, and buffers it for the rest.
    ///
    /// Returns the number of offline targets, which the hub has not counted as subscribers. If
    /// `waiter` is given, it waits instead of the publisher until the copies are stored or
    /// acknowledged.
    fn dispatch(
        &self,
        batch: &AcceptedBatch<'_>,
        mut targets: Vec<SessionTarget>,
        waiter: Option<AckWaiter>,
        turn: &mut TurnContext,
    ) -> u64 {
        if targets.is_empty() {
            return 0;
        }

        let messages = queueable_messages(batch);
        // Only MQTT publishers have a commit status, and wait until the sessions' copies are safe. For
        // other protocols, the hub does not guarantee delivery to persistent sessions.
        let must_wait = !messages.is_empty() && batch.commit_status.is_some();
        let publisher = if must_wait { batch.publisher } else { None };
        let pending =
            publisher.map(|client| PendingCommand::with_status(client, batch.commit_status));
        let waiter = waiter.or(pending.map(AckWaiter::Publisher)).map(Arc::new);
        let deadline = turn.now.instant + self.timeout();
        let hold = || waiter.as_ref().map(|waiter| AckHold::new(waiter, deadline));

        // The publisher's QoS 2 packet IDs can be stored together with the queued copies only if
        // the batch causes no other write. Durable history and the jobs of groups and routes are
        // written in separate transactions.
        let is_only_write = batch.first_id.position().is_none() && !batch.needs_enqueue;
        let commit_status = if is_only_write {
            batch.commit_status
        } else {
            None
        };
        let packet_ids = || PacketIds::from_status(commit_status);
        let mut connected = Vec::new();

        targets.retain(|target| {
            let filter = &target.route.filter;
            let Some(session) = self.connection_of(&target.session) else {
                return true;
            };
            let is_echo = self.is_suppressed_echo(batch, target);
            let mut state = session.state.lock();
            if state.outbound.is_none() {
                return true;
            }
            if state.has_filter(filter) && !is_echo {
                for (id, attrs, item) in &messages {
                    let mut entry =
                        QueueEntry::for_filter(*id, attrs, filter, target.group.clone());
                    entry.hold = hold();
                    session.send_or_defer(&mut state, entry, batch.channel, item, turn);
                }
                if packet_ids().is_some() {
                    connected.push(session.clone());
                }
            }
            false
        });

        let is_offline = |it: &&SessionTarget| !self.is_connected_to_peer(&it.session);
        let offline_count = targets.iter().filter(is_offline).count();
        // Copies that were sent immediately are usually acknowledged before they need to be stored.
        let must_store =
            !targets.is_empty() || connected.iter().any(|session| session.has_send_backlog());
        if !must_store || messages.is_empty() {
            return offline_count as u64;
        }

        let hold = hold();
        let buffered = self.buffer.bytes();
        let capacity = quota::capacity(&self.server.broker.limits);
        turn.congested |= buffered > capacity / 16;
        if buffered > capacity / 2 || !memory::may_hold(buffered) {
            let message = "the database cannot keep up with persistent sessions";
            let client = targets.first().map_or("", |target| &target.session.name);
            self.log_loss(client, &ProtocolError::new(Code::Storage, message), turn);
            return 0;
        }

        for (.., item) in &messages {
            turn.consume_budget(MESSAGE_COST / 4 + item.payload.len());
        }
        let is_urgent = hold.is_some() || offline_count < targets.len();
        // Once a packet ID is stored, retransmissions of its message are ignored. The in-memory
        // copies must therefore be committed no later than the ID.
        for session in &connected {
            session.save_all(turn);
        }
        let mut write = EnqueueBatch::new(batch.channel, &messages, targets, hold);
        write.packet_ids = packet_ids().map(PacketIds::claim);
        let at = turn.now.instant + if is_urgent { Duration::ZERO } else { LINGER };
        self.buffer.push(SessionWrite::Enqueue(write), at);
        offline_count as u64
    }

    /// Returns the connection that a stored session has on this server.
    fn connection_of(&self, stored: &StoredSession) -> Option<Arc<LiveSession>> {
        self.connected_session_by_id(stored.key, stored.fence.session)
    }

    /// Returns `true` if the session is connected to another server that this one can currently
    /// reach.
    pub(super) fn is_connected_to_peer(&self, session: &StoredSession) -> bool {
        let server_id = session.connected_server.as_ref();
        server_id.is_some_and(|server_id| self.server.cluster.peers.is_linked(server_id))
    }

    /// Subscribes `proxy`, a session's placeholder client, to the session's patterns. Peers that do
    /// not share the database then forward matching messages to this server.
    pub(super) fn subscribe_proxy(
        &self,
        proxy: &Arc<Client>,
        targets: impl IntoIterator<Item = SessionTarget>,
        turn: &mut TurnContext,
    ) {
        let channels = &self.server.broker.channels;
        for target in targets.into_iter().filter(|it| it.route.group.is_none()) {
            turn.consume_budget(MESSAGE_COST);
            let subscription = ClientSubscription {
                number: target.route.filter.number,
                handler: Some(Arc::new(Discard)),
                ..ClientSubscription::new(target.route.pattern.clone())
            };
            let _ = channels.subscribe(proxy, subscription, usize::MAX, turn.now);
        }
    }
}

/// Ranks the members of a group by when they were last connected.
fn recency(SessionTarget { session, .. }: &SessionTarget) -> (Timestamp, i64) {
    let disconnected_at = session.disconnected_at.unwrap_or(Timestamp::MAX);
    (disconnected_at, session.fence.token)
}

/// Returns `true` if `job` appended durable messages.
fn has_batches(job: &dyn WriteOp) -> bool {
    let mut found = false;
    job.for_each_batch(&mut |_| found = true);
    found
}

/// Returns the QoS 1 and 2 messages of a batch, which are the only ones that sessions queue. Those
/// about the alerts of a device's monitor, which are always durable, are left out.
fn queueable_messages<'a>(
    batch: &AcceptedBatch<'a>,
) -> Vec<(MessageId, MessageAttributes, &'a Item<'a>)> {
    let is_durable = batch.first_id.position().is_some();
    let mut messages = Vec::new();
    for (index, item) in batch.items.iter().enumerate() {
        let attrs = MessageAttributes::from_headers(item.headers);
        if attrs.qos > 0 && !(is_durable && is_monitor_alert(batch.channel, item.headers)) {
            messages.push((batch.first_id.offset_by(index), attrs, item));
        }
    }
    messages
}

/// The handler of a placeholder client, which discards all messages. The session receives them
/// through [`PublishHook::on_forwarded`] instead.
struct Discard;

impl Handler for Discard {
    fn on_messages<'a>(
        &self,
        _: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        _: &mut TurnContext,
    ) -> HandlerAction {
        HandlerAction::Deliver(0, 0)
    }
}
