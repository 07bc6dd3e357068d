//! The session of one MQTT connection: its subscriptions and its outgoing messages.
//!
//! A new subscription receives its retained messages incrementally, in a *scan*. Until all scans
//! are complete, newly published (*live*) messages are *deferred*. The client therefore sees the
//! same order as if the retained messages had been sent atomically. Large QoS 0 messages are also
//! deferred while the client's outbox (its socket write buffer) is nearly full. In a cluster, a
//! scan may first have to wait for the peers; see [`SessionState::unconfirmed`].
//!
//! The hub acquires the session lock while it holds a channel lock. To avoid a deadlock, never
//! publish or subscribe while holding the session lock.

use super::codec::encode::WireFormat;
use super::codec::message::{self, MessageAttributes, PublishFields};
use super::codec::packet::PUBREL;
use super::filter::{NO_LOCAL, RETAIN_AS_PUBLISHED, TopicFilter};
use super::queue::{AckOutcome, EntryId, OutboundQueue, QueueEntry, SharedGroup};
use super::sessions::buffer::{QueueProgress, SessionWrite, WriteBuffer};
use super::sessions::record::{PendingWill, SessionKey, Will};
use hubbub_app::mqtt::db::sessions::{Fence, Mutation};
use hubbub_app::{Caller, Server};
use hubbub_auth::ReadFilter;
use hubbub_broker::quota::memory;
use hubbub_broker::{
    ChannelFilter, Client, ClientSubscription, Handler, HandlerAction, Item, Login, TurnContext,
};
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::names::{is_dead_letter_channel, is_system_channel};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The work budget charged for copying or decoding one message, in addition to its size in bytes.
/// Corresponds to roughly two microseconds.
pub(super) const MESSAGE_COST: usize = 512;
/// How long changes to a persistent session's queue are buffered before they are written. The
/// history of non-durable channels uses the same delay.
const WRITE_BEHIND_DELAY: Duration = Duration::from_millis(200);
/// How long to delay storing a message whose publisher is waiting: roughly one LAN round trip. If
/// the subscriber acknowledges the message in that time, it is never stored.
const ACK_WAIT: Duration = Duration::from_millis(2);
/// Replaces [`ACK_WAIT`] while a subscriber keeps acknowledging within that time. An occasional
/// late acknowledgment then causes no write, and the timer fires less often.
const RESPONSIVE_ACK_WAIT: Duration = Duration::from_millis(20);

/// The minimum payload size for which a QoS 0 message is deferred if the outbox is nearly full.
/// Smaller messages skip the check, because it takes a lock.
const LARGE_PAYLOAD_BYTES: usize = 32 << 10;

/// Returns `true` for channels that are never queued for offline clients: server events and
/// inboxes.
pub(super) fn is_live_only(channel: &str) -> bool {
    is_system_channel(channel) && !is_dead_letter_channel(channel)
}

/// An MQTT session that is attached to a connection on this server.
pub(super) struct LiveSession {
    pub key: SessionKey,
    pub server: Arc<Server>,
    pub client: Arc<Client>,
    /// The fencing token for writes to the stored session, or `None` if the session is not
    /// persistent.
    pub fence: Option<Fence>,
    pub buffer: Arc<WriteBuffer>,
    /// Whether live messages are being deferred, either during a scan of the retained messages or
    /// because the outbox is nearly full. Modified only while `state` is locked.
    pub is_deferring: AtomicBool,
    pub state: Mutex<SessionState>,
}

/// The mutable state of a [`LiveSession`].
#[derive(Default)]
pub(super) struct SessionState {
    /// `None` once the connection has closed.
    pub outbound: Option<Outbound>,
    /// The subscriptions, sorted by number.
    pub filters: Vec<TopicFilter>,
    /// The IDs of incoming QoS 2 messages that are published and awaiting `PUBREL`.
    pub unreleased_packet_ids: BTreeSet<u16>,
    /// The session expiry interval in seconds.
    pub expiry_s: u32,
    /// The message to publish if the connection is lost.
    pub will: Option<Box<Will>>,
    /// Whether any subscription still has retained messages pending.
    pub is_scanning: bool,
    /// The `(subscription number, channel)` pairs whose latest retained message is among the
    /// deferred messages. Scans skip these channels, so that the message is not sent twice.
    pub superseded: HashSet<(u64, Box<str>)>,
    /// The numbers of the new subscriptions whose scans wait for the peers to confirm them. These
    /// have not started, and so receive no live messages. Otherwise, one could supersede a newer
    /// retained message that a peer accepts without forwarding it.
    pub unconfirmed: BTreeSet<u64>,
}

impl SessionState {
    /// Returns `true` if the subscription will receive the channel's latest retained message as a
    /// live message.
    pub(super) fn is_superseded(&self, number: u64, channel: &str) -> bool {
        !self.superseded.is_empty() && self.superseded.contains(&(number, channel.into()))
    }

    /// Returns the number that a new subscription would get.
    pub(super) fn next_number(&self) -> u64 {
        self.filters.last().map_or(0, |last| last.number + 1)
    }

    /// Returns whether a subscription from the database still exists in this session.
    pub(super) fn has_filter(&self, stored: &TopicFilter) -> bool {
        let found = self.find_filter(stored.number);
        found.is_ok_and(|at| self.filters[at].text == stored.text)
    }

    /// Returns the index of a subscription in `filters`, or else the index at which to insert it.
    fn find_filter(&self, number: u64) -> Result<usize, usize> {
        self.filters.binary_search_by_key(&number, |it| it.number)
    }
}

/// How the `PUBLISH` packets to one client are encoded.
#[derive(Clone, Copy)]
pub(super) struct PublishFormat {
    pub wire: WireFormat,
    /// The size of the largest packet that the client accepts, in bytes.
    pub max_packet_size: usize,
}

/// The sending side of a connection.
pub(super) struct Outbound {
    /// A copy of the client's login, because the client lock must not be acquired inside the
    /// session lock.
    login: Option<Arc<Login>>,
    format: PublishFormat,
    /// The maximum number of messages in flight.
    window: usize,
    queue: OutboundQueue,
    /// The position up to which the session's stored queue has been loaded. `None` until the first
    /// load; no queued message is sent before then.
    cursor: Option<i64>,
    /// Delivered entries that have yet to be removed from the stored queue.
    pending_removals: Vec<EntryId>,
    /// When the queue's unsaved changes (its *progress*) are next due to be saved.
    save_at: Option<Instant>,
    /// Whether the client's latest acknowledgment arrived within [`ACK_WAIT`], and no message has
    /// had to be stored since.
    is_responsive: bool,
}

impl Outbound {
    pub(super) fn new(client: &Client, format: PublishFormat, window: usize) -> Outbound {
        Outbound {
            login: client.login(),
            format,
            window,
            queue: OutboundQueue::default(),
            cursor: None,
            pending_removals: Vec::new(),
            save_at: None,
            is_responsive: false,
        }
    }

    /// Takes the changes that have not been written to the stored queue. Entries that have never
    /// been stored are included only if `include_new` is set.
    fn take_progress(&mut self, include_new: bool) -> QueueProgress {
        let mut progress = QueueProgress {
            remove: std::mem::take(&mut self.pending_removals),
            ..QueueProgress::default()
        };
        for entry in self.queue.entries() {
            if !entry.is_stored && include_new {
                entry.is_stored = true;
                entry.is_dirty = false;
                entry.store_at = None;
                self.is_responsive = false;
                progress.add.push(entry.clone());
            } else if entry.is_stored && std::mem::take(&mut entry.is_dirty) {
                progress.update.push(entry.clone());
            }
        }
        progress
    }
}

impl LiveSession {
    /// Returns `true` if the session is stored in the database, and outlives its connection.
    pub(super) fn is_persistent(&self) -> bool {
        self.fence.is_some()
    }

    /// Returns `true` if an incoming QoS 2 message with this packet ID awaits its `PUBREL`.
    pub(super) fn is_unreleased(&self, packet_id: u16) -> bool {
        self.state.lock().unreleased_packet_ids.contains(&packet_id)
    }

    /// Releases a QoS 2 packet ID, so that its next use is treated as a new message. Returns `true`
    /// if it was in use.
    pub(super) fn release_packet_id(&self, packet_id: u16) -> bool {
        self.state.lock().unreleased_packet_ids.remove(&packet_id)
    }

    /// Adds a subscription, or replaces the one with the same filter text. `check_quota` is called
    /// only for a new subscription, and can reject it.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        mut filter: TopicFilter,
        check_quota: impl FnOnce() -> Result<(), ProtocolError>,
        turn: &mut TurnContext,
    ) -> Result<TopicFilter, ProtocolError> {
        let max = self.server.broker.limits.max_subscriptions;
        let peers_share_retained =
            self.server.has_shared_database() && self.server.cluster.peers.has_links();
        let mut state = self.state.lock();
        let filters = &state.filters;
        let existing = filters.iter().find(|it| it.text == filter.text);
        let existing = existing.map(|it| it.number);
        filter.number = existing.unwrap_or_else(|| state.next_number());
        filter.retained_pending = filter.wants_retained(existing.is_none());
        if existing.is_none() && filters.len() >= max {
            let message = format!("a client may have at most {max} subscriptions");
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        state
            .superseded
            .retain(|(number, _)| *number != filter.number);
        if existing.is_none() && filter.retained_pending && peers_share_retained {
            state.unconfirmed.insert(filter.number);
        } else if existing.is_none() {
            state.unconfirmed.remove(&filter.number);
        }
        drop(state);

        if existing.is_none() {
            check_quota()?;
        }
        if filter.retained_pending {
            self.begin_scans();
        }
        self.register_filter(&filter, turn)?;

        let mut state = self.state.lock();
        match state.find_filter(filter.number) {
            Ok(at) => state.filters[at] = filter.clone(),
            Err(at) => {
                if state.filters.is_empty() {
                    state.filters.reserve_exact(1);
                }
                state.filters.insert(at, filter.clone());
            }
        }
        Ok(filter)
    }

    /// Registers the filters of a resumed session with the hub. If the hub now rejects a filter,
    /// that filter receives no messages.
    pub(super) fn register_filters(self: &Arc<Self>, turn: &mut TurnContext) {
        let filters = self.state.lock().filters.clone();
        if filters.iter().any(|filter| filter.retained_pending) {
            self.begin_scans();
        }
        for filter in &filters {
            let _ = self.register_filter(filter, turn);
        }
    }

    /// Subscribes the client to the hub patterns of `filter`.
    fn register_filter(
        self: &Arc<Self>,
        filter: &TopicFilter,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let parsed = filter.parse()?;
        let format = self.state.lock().outbound.as_ref().map(|it| it.format);
        let has_no_size_limit = format.is_some_and(|it| it.max_packet_size == usize::MAX);
        let subscription_for = |pattern| {
            let handler = SubscriptionHandler {
                session: self.clone(),
                filter: filter.clone(),
                acl: ReadFilter::new(&self.server.access, &self.client, &pattern),
                group: Mutex::default(),
                uses_shared_encoding: filter.qos() == 0 && has_no_size_limit,
                is_indexed: self.is_persistent() && parsed.group.is_none(),
            };
            ClientSubscription {
                group: parsed.group.clone(),
                number: filter.number,
                handler: Some(Arc::new(handler)),
                ..ClientSubscription::new(pattern)
            }
        };

        // The MQTT filter `a/#` becomes the two patterns `a.>` and `a`. Permission for either is
        // enough to subscribe.
        let is_authorized = |subscription: &ClientSubscription| {
            self.server
                .authorize_subscribe(&self.client, std::slice::from_ref(subscription))
                .is_ok()
        };
        let mut subscriptions = Vec::from_iter(parsed.parent.map(subscription_for));
        subscriptions.retain(is_authorized);
        let primary = subscription_for(parsed.pattern);
        if subscriptions.is_empty() || is_authorized(&primary) {
            subscriptions.insert(0, primary);
        }
        self.server.subscribe(&self.client, &subscriptions, turn)
    }

    /// Removes the subscription with this filter text and returns its number.
    pub(super) fn unsubscribe(&self, text: &str, turn: &mut TurnContext) -> Option<u64> {
        let mut state = self.state.lock();
        turn.consume_budget(state.filters.len());
        let at = state.filters.iter().position(|it| *it.text == *text)?;
        let number = state.filters.remove(at).number;
        drop(state);
        let channels = &self.server.broker.channels;
        channels.unsubscribe_number(&self.client, number);
        Some(number)
    }

    /// Records that the peers have confirmed the subscriptions whose numbers are below `end`.
    pub(super) fn confirm_subscriptions(&self, end: u64) {
        let unconfirmed = &mut self.state.lock().unconfirmed;
        *unconfirmed = unconfirmed.range(end..).copied().collect();
    }

    fn begin_scans(&self) {
        let mut state = self.state.lock();
        state.is_scanning = true;
        self.is_deferring.store(true, Ordering::Relaxed);
    }

    /// Marks all scans of retained messages as complete, and sends the oldest deferred message.
    pub(super) fn resume_live(&self, turn: &mut TurnContext) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_scanning) {
            for filter in &mut state.filters {
                filter.retained_pending = false;
            }
            state.superseded = HashSet::new();
            if let Some(fence) = self.fence {
                self.buffer
                    .push_change(self.key, fence, Mutation::RetainedSent, turn.now.instant);
            }
        }
        self.send_deferred(&mut state, turn);
    }

    /// Sends the oldest deferred message, or stops deferring if there is none.
    fn send_deferred(&self, state: &mut SessionState, turn: &mut TurnContext) {
        let entry = state
            .outbound
            .as_mut()
            .and_then(|it| it.queue.pop_deferred());
        let (Some(entry), Some(outbound)) = (entry, &mut state.outbound) else {
            return self.is_deferring.store(false, Ordering::Relaxed);
        };
        turn.consume_budget(MESSAGE_COST / 4 + entry.bytes());
        if entry.delivery.qos > 0 {
            outbound.queue.push(entry);
            self.send_queued(outbound, turn);
        } else {
            self.write_entry(&entry, outbound.format, outbound.login.as_deref(), turn);
        }
    }

    /// Captures the client's identity, so that `will` can be authorized after the connection
    /// closes. Acquires the client lock.
    pub(super) fn pending_will(&self, will: Box<Will>) -> PendingWill {
        PendingWill {
            will,
            name: self.client.name().to_string(),
            principal: self.client.principal(),
            ip: Some(self.client.ip()),
            owner: self.client.tenant(),
        }
    }

    /// Returns `true` if the client currently has read permission for `channel`.
    pub(super) fn can_read(&self, channel: &str) -> bool {
        let caller = Caller::new(self.client.clone());
        let access = &self.server.access;
        caller
            .authorize(Permission::Read, SubjectKind::Channel, channel, access)
            .is_ok()
    }

    /// Returns `true` if messages are waiting to be sent, or the queue has reached a quarter of its
    /// size limit.
    pub(super) fn has_send_backlog(&self) -> bool {
        let Some(Outbound { queue, .. }) = &self.state.lock().outbound else {
            return false;
        };
        queue.has_unsent() || queue.bytes() > self.server.broker.limits.max_queue / 4
    }

    /// Returns `true` if a payload of `bytes` is large and would leave less than a quarter of the
    /// outbox free.
    fn would_fill_outbox(&self, bytes: usize) -> bool {
        if bytes < LARGE_PAYLOAD_BYTES {
            return false;
        }
        let queued = self.client.outbox.queued();
        queued > 0 && queued + bytes > self.server.broker.limits.max_queue / 4 * 3
    }

    /// Sends, queues or defers a live message.
    pub(super) fn send_or_defer(
        &self,
        state: &mut SessionState,
        entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) {
        if !self.is_deferring.load(Ordering::Relaxed) {
            if entry.delivery.qos > 0 || !self.would_fill_outbox(item.payload.len()) {
                return self.send_now(state, entry, channel, item, turn);
            }
            self.is_deferring.store(true, Ordering::Relaxed);
            // The connection's task sends the deferred messages.
            self.client.waker.wake();
        }

        let Some(outbound) = &mut state.outbound else {
            return;
        };
        let Some(entry) = self.copy_for_queue(outbound, entry, channel, item, turn) else {
            return;
        };
        self.defer(state, entry, turn);

        // Send two deferred messages for each new one, so that the backlog drains at any publish
        // rate.
        for _ in 0..2 {
            if !state.is_scanning && !self.client.outbox.is_backlogged() {
                self.send_deferred(state, turn);
            }
        }
    }

    /// Holds back a live message until the retained messages have been sent.
    fn defer(&self, state: &mut SessionState, entry: QueueEntry, turn: &TurnContext) {
        let Some(outbound) = &mut state.outbound else {
            return;
        };
        let number = entry.id.1;
        if state.unconfirmed.contains(&number) {
            return self.complete_entry(outbound, &entry, turn);
        }
        if let Some((channel, message)) = entry.message.as_deref()
            && state.is_scanning
            && MessageAttributes::of(message).retain
        {
            state.superseded.insert((number, channel.as_str().into()));
        }
        outbound.queue.defer(entry);
    }

    /// Like [`Self::send_or_defer`], but never defers the message, so it overtakes deferred ones.
    pub(super) fn send_now(
        &self,
        state: &mut SessionState,
        entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) {
        let Some(outbound) = &mut state.outbound else {
            return;
        };
        let format = outbound.format;
        if entry.delivery.qos == 0 {
            self.write_publish(format, entry.delivery, channel, item, turn);
            return;
        }
        if !self.is_persistent()
            && entry.group.is_none()
            && !outbound.queue.has_unsent()
            && self.can_send(outbound)
        {
            // The message can never be retransmitted, so it need not be copied.
            outbound.queue.push(entry);
            if let Some(sent) = outbound.queue.send_next()
                && !self.write_publish(format, sent.delivery, channel, item, turn)
            {
                outbound.queue.remove_last_sent();
            }
            return;
        }

        if let Some(entry) = self.copy_for_queue(outbound, entry, channel, item, turn) {
            outbound.queue.push(entry);
            self.send_queued(outbound, turn);
        }
    }

    /// Copies a message into `entry` and schedules it for storage.
    ///
    /// If the queue is full, disconnects the client as a slow consumer. Returns `None` in that
    /// case, unless the subscription is shared.
    fn copy_for_queue(
        &self,
        outbound: &mut Outbound,
        mut entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) -> Option<QueueEntry> {
        // Allow twice `max_queue`, because a resumed session may start with a full backlog and
        // still needs space for new messages.
        let bytes = outbound.queue.bytes() + outbound.queue.deferred_bytes();
        let max = self.server.broker.limits.max_queue;
        if bytes > 2 * max || !memory::may_hold(bytes) {
            // If this session's own limit was exceeded, rather than the server's memory, let the
            // publish succeed anyway. Otherwise, any slow subscriber could make publishes fail.
            if bytes > 2 * max {
                entry.release_hold();
            }
            turn.record_push(&self.client, self.client.outbox.overflow());
            // Keep a shared subscription's message, so that it can be redelivered to another
            // member. The outbox is now closed, so no more messages will arrive.
            entry.group.as_ref()?;
        }

        turn.congested |= bytes > max / 2;
        turn.consume_budget(MESSAGE_COST / 4 + item.payload.len());
        if self.is_persistent() && entry.delivery.qos > 0 {
            let delay = match (&entry.hold, outbound.is_responsive) {
                (Some(_), true) => RESPONSIVE_ACK_WAIT,
                (Some(_), false) => ACK_WAIT,
                (None, _) => WRITE_BEHIND_DELAY,
            };
            let at = turn.now.instant + delay;
            (entry.queued_at, entry.store_at) = (Some(turn.now.instant), Some(at));
            self.schedule_save(outbound, at);
        }
        Some(entry.with_message(channel, item))
    }

    /// Returns the position up to which the stored queue has been loaded, or `None` before the
    /// first load and after the connection has closed.
    pub(super) fn cursor(&self) -> Option<i64> {
        self.state.lock().outbound.as_ref()?.cursor
    }

    /// Queues entries that were read from the stored queue, and advances the cursor to `position`.
    /// No queued message is sent before the first call.
    pub(super) fn load_stored(
        &self,
        mut entries: Vec<QueueEntry>,
        position: i64,
        turn: &mut TurnContext,
    ) {
        let mut state = self.state.lock();
        let Some(outbound) = &mut state.outbound else {
            return;
        };
        turn.consume_budget(MESSAGE_COST / 16 * entries.len());
        if outbound.cursor.replace(position).is_none() {
            // Messages that were in flight on the previous connection are retransmitted first (MQTT
            // 5.0, section 4.4).
            entries.sort_by_key(|entry| entry.delivery.packet_id == 0);
            outbound.queue.prepend(entries);
        } else if self.is_deferring.load(Ordering::Relaxed) {
            for entry in entries {
                self.defer(&mut state, entry, turn);
            }
            return;
        } else {
            for entry in entries {
                outbound.queue.push(entry);
            }
        }
        self.send_queued(outbound, turn);
    }

    /// Takes the shared-subscription messages that exist only in memory and must be redelivered to
    /// other members when the session ends.
    pub(super) fn take_redeliverable(&self) -> Vec<QueueEntry> {
        let Some(outbound) = &mut self.state.lock().outbound else {
            return Vec::new();
        };
        outbound
            .queue
            .entries()
            .filter(|entry| !entry.is_stored && entry.redelivery_group().is_some())
            .map(|entry| QueueEntry {
                group: entry.group.take(),
                ..entry.clone()
            })
            .collect()
    }

    /// Processes an acknowledgment. Returns `false` if its type does not match the message's QoS.
    pub(super) fn ack(&self, kind: u8, packet_id: u16, code: u8, turn: &mut TurnContext) -> bool {
        let Some(outbound) = &mut self.state.lock().outbound else {
            return true;
        };
        let now = turn.now.instant;
        let is_prompt = |queued_at: Instant| now.duration_since(queued_at) < ACK_WAIT;
        match outbound.queue.ack(kind, packet_id, code) {
            Some(AckOutcome::Done(entry)) => {
                outbound.is_responsive = entry.queued_at.map_or(outbound.is_responsive, is_prompt);
                self.complete_entry(outbound, &entry, turn);
            }
            Some(AckOutcome::Released(entry)) => {
                outbound.is_responsive = entry.queued_at.take().is_some_and(is_prompt);
                entry.release_hold();
                entry.is_dirty = true;
                // Until the release is saved, a crash would cause a stored message to be delivered
                // twice.
                let delay = if entry.is_stored {
                    ACK_WAIT
                } else {
                    WRITE_BEHIND_DELAY
                };
                self.schedule_save(outbound, now + delay);
            }
            Some(AckOutcome::WrongAckType) => return false,
            None => {}
        }
        self.send_queued(outbound, turn);
        true
    }

    /// Submits the queue's unsaved changes to the write buffer if they are due. Most messages are
    /// acknowledged before they are due, and so are never written.
    ///
    /// If `is_database_failing`, the messages stay in memory instead. Their publishers then wait
    /// for this client's acknowledgment.
    pub(super) fn save_if_due(&self, is_database_failing: bool, turn: &mut TurnContext) {
        let now = turn.now.instant;
        let mut state = self.state.lock();
        let Some(outbound) = &mut state.outbound else {
            return;
        };
        if outbound.save_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        turn.consume_budget(MESSAGE_COST + outbound.queue.entries().count());
        if is_database_failing {
            for entry in outbound.queue.entries() {
                entry.hold.take_if(|hold| hold.expire(now));
            }
            return self.schedule_save(outbound, now + WRITE_BEHIND_DELAY);
        }

        let next = outbound.queue.entries().filter_map(|it| it.store_at).min();
        self.submit_progress(outbound, next.is_some_and(|at| at <= now), turn);
        if let Some(next) = next.filter(|at| *at > now) {
            self.schedule_save(outbound, next);
        }
    }

    /// Submits all of the queue's unsaved changes to the write buffer, even those that are not yet
    /// due.
    pub(super) fn save_all(&self, turn: &mut TurnContext) {
        if let Some(outbound) = &mut self.state.lock().outbound {
            turn.consume_budget(outbound.queue.entries().count());
            self.submit_progress(outbound, true, turn);
        }
    }

    /// Submits the queue's unsaved changes to the write buffer. Entries that have never been stored
    /// are included only if `include_new` is set.
    pub(super) fn submit_progress(
        &self,
        outbound: &mut Outbound,
        include_new: bool,
        turn: &mut TurnContext,
    ) {
        let Some(fence) = self.fence else {
            return;
        };
        let progress = QueueProgress {
            subscriber: Some((outbound.login.clone(), self.client.tenant())),
            ..outbound.take_progress(include_new)
        };
        if !progress.is_empty() {
            turn.consume_budget(progress.add.iter().map(QueueEntry::bytes).sum());
            self.buffer
                .push(SessionWrite::Progress(fence, progress), turn.now.instant);
        }
    }

    fn schedule_save(&self, outbound: &mut Outbound, at: Instant) {
        if self.is_persistent() && outbound.save_at.is_none_or(|scheduled| at < scheduled) {
            outbound.save_at = Some(at);
            self.buffer.schedule(self.key, at);
        }
    }

    /// Returns `true` if another message may be put in flight. If not, the next acknowledgment
    /// triggers another attempt.
    fn can_send(&self, outbound: &Outbound) -> bool {
        let in_flight = outbound.queue.in_flight();
        outbound.cursor.is_some()
            && (in_flight == 0
                || in_flight < outbound.window && !self.client.outbox.is_backlogged())
    }

    /// Sends queued messages while the window and the outbox have capacity.
    fn send_queued(&self, outbound: &mut Outbound, turn: &mut TurnContext) {
        while outbound.queue.has_unsent() && self.can_send(outbound) {
            let wire = outbound.format.wire;
            let Some(entry) = outbound.queue.send_next() else {
                return;
            };
            let delivery = entry.delivery;
            // An entry without content is a QoS 2 message that the client has already received.
            if entry.message.is_none() {
                turn.write(&self.client, 0, |out| {
                    wire.push_framed(out, |out| wire.push_ack(PUBREL, delivery.packet_id, 0, out))
                });
            } else if !self.write_entry(entry, outbound.format, outbound.login.as_deref(), turn) {
                if let Some(entry) = outbound.queue.remove_last_sent() {
                    self.complete_entry(outbound, &entry, turn);
                }
            } else if entry.is_stored && !delivery.is_dup {
                entry.is_dirty = true;
                self.schedule_save(outbound, turn.now.instant + WRITE_BEHIND_DELAY);
            }
        }
    }

    /// Writes the `PUBLISH` of a queued message. Returns `false`, writing nothing, if the message
    /// has expired or is too large, or if the client may no longer read it.
    fn write_entry(
        &self,
        entry: &QueueEntry,
        format: PublishFormat,
        login: Option<&Login>,
        turn: &mut TurnContext,
    ) -> bool {
        let Some((channel, message)) = entry.message.as_deref() else {
            return false;
        };
        if !entry.delivery.is_dup && MessageAttributes::of(message).expires_at <= turn.now.wall {
            return false;
        }
        // Inboxes are not subject to ACLs.
        let access = &self.server.access;
        let may_read = channel.starts_with("$inbox.") && !entry.is_stored
            || access.can_see(login, SubjectKind::Channel, channel);
        may_read && self.write_publish(format, entry.delivery, channel, &message.item(), turn)
    }

    /// Writes a `PUBLISH`. Returns `false`, writing nothing, if it exceeds the client's maximum
    /// packet size.
    fn write_publish(
        &self,
        format: PublishFormat,
        delivery: PublishFields,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) -> bool {
        let mut fits = true;
        turn.write(&self.client, 1, |out| {
            format.wire.push_framed(out, |out| {
                let start = out.len();
                delivery.push_publish(channel, item, format.wire, out);
                fits = out.len() - start <= format.max_packet_size;
                if !fits {
                    out.truncate(start);
                }
            })
        });
        fits
    }

    fn complete_entry(&self, outbound: &mut Outbound, entry: &QueueEntry, turn: &TurnContext) {
        entry.release_hold();
        if entry.is_stored {
            outbound.pending_removals.push(entry.id);
            self.schedule_save(outbound, turn.now.instant + WRITE_BEHIND_DELAY);
        }
    }
}

/// The hub handler that forwards one subscription's messages to its session.
struct SubscriptionHandler {
    session: Arc<LiveSession>,
    filter: TopicFilter,
    acl: Option<ReadFilter>,
    /// The subscription's group, if it is shared. The group's name changes with the client's
    /// permissions.
    group: Mutex<Option<Box<SharedGroup>>>,
    /// Whether messages can bypass the session, so that the hub encodes them once for all QoS 0
    /// subscribers.
    uses_shared_encoding: bool,
    /// Whether this handler ignores QoS 1 and 2 messages, because they reach the session through
    /// the index of persistent sessions instead.
    is_indexed: bool,
}

impl Handler for SubscriptionHandler {
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction {
        let session = &self.session;
        let filter = &self.filter;
        let mut messages = messages.peekable();
        let first = messages.peek();
        if first.is_some_and(|first| filter.excludes(first.channel)) {
            // Deliver none of the messages.
            return HandlerAction::Deliver(0, 0);
        }
        if filter.has_option(NO_LOCAL) && publisher == Some(session.client.key) {
            // This still counts as a match, so `PUBACK` does not report "no matching subscribers".
            return HandlerAction::Handled;
        }
        if self.uses_shared_encoding
            && !session.is_deferring.load(Ordering::Relaxed)
            && !first.is_some_and(|first| session.would_fill_outbox(first.payload.len()))
        {
            let keeps_retain = filter.has_option(RETAIN_AS_PUBLISHED);
            let key = message::encoding_key(filter.subscription_id, keeps_retain);
            return HandlerAction::Deliver(messages.len(), key);
        }

        let group = self.group.lock().clone();
        let mut state = session.state.lock();
        for message in messages {
            let mut attrs = MessageAttributes::from_headers(message.headers);
            if attrs.is_transient(message.seq) {
                // Downgrade to QoS 0, because transient messages must not be stored while they
                // await an acknowledgment.
                attrs.qos = 0;
            }
            let id = message.id.unwrap_or_default();
            let entry = QueueEntry::for_filter(id, &attrs, filter, group.clone());
            if !self.is_indexed || entry.delivery.qos == 0 || is_live_only(message.channel) {
                let item = message::to_item(&message);
                session.send_or_defer(&mut state, entry, message.channel, &item, turn);
            }
        }
        HandlerAction::Handled
    }

    fn filter(&self) -> Option<&dyn ChannelFilter> {
        Some(self.acl.as_ref()?)
    }

    fn set_group(&self, group: &Arc<str>) {
        *self.group.lock() = Some(Box::new(SharedGroup {
            name: Box::from(&**group),
            filter: self.filter.text.clone(),
        }));
    }
}
