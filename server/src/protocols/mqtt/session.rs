//! The session of one connection: its subscriptions, and the messages on their way to it. [`super::sessions`] begins and
//! ends it.
//!
//! A new subscription gets its retained messages in parts (see [`super::scan`]). Meanwhile, all live messages of the session
//! are *deferred*, so the client sees the order of a broker that sends them at once. A burst of large messages
//! with QoS 0 is deferred too, once the outbox has no room for it.
//!
//! The lock of a session is taken inside those of channels. So nothing publishes or subscribes while it is held.

use super::buffer::{WriteBuffer, QueueProgress, SessionWrite};
use super::filter::{TopicFilter, ParsedFilter, RETAIN_AS_PUBLISHED, NO_LOCAL};
use super::message::{self, Delivery, MessageAttributes};
use super::packet::PUBREL;
use super::queue::{AckOutcome, QueueEntry, EntryId, SharedGroup, OutboundQueue};
use super::record::{SessionKey, PendingWill, Will};
use super::write::WireFormat;
use crate::access::ReadFilter;
use crate::operations::{Caller, Server};
use hubbub_hub::{memory, TurnContext, ChannelFilter, Client, Handler, Item, Login, Subscription, HandlerAction};
use hubbub_shared::access::{SubjectKind, Permission};
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::names::{is_dead_letter_channel, is_system_channel};
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_store::repository::sessions::{Change, Fence};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The work of copying or decoding a message, beside its bytes, in the batch's unit. A guess at two microseconds.
pub const MESSAGE_COST: usize = 512;
/// How long the progress of a persistent session is buffered. The same as for the history of a non-durable channel.
const WRITE_BEHIND_DELAY: Duration = Duration::from_millis(200);
/// How long a publisher waits for the subscriber's acknowledgement before the message is committed instead. A guess at a
/// round trip in a local network.
const ACK_WAIT: Duration = Duration::from_millis(2);

/// The payload bytes from which a message with QoS 0 is deferred if the outbox lacks room. A guess at a small camera image.
/// Smaller ones skip the check, which takes a lock.
const LARGE_PAYLOAD_BYTES: usize = 32 << 10;

/// Returns whether a channel is only for connected clients: the events of one server, or an inbox.
pub fn is_live_only(channel: &str) -> bool {
    is_system_channel(channel) && !is_dead_letter_channel(channel)
}

/// A session.
pub struct Session {
    /// Which one.
    pub key: SessionKey,
    /// The server.
    pub server: Arc<Server>,
    /// Its connection.
    pub client: Arc<Client>,
    /// The right to change the stored session, if it is persistent.
    pub fence: Option<Fence>,
    /// Where its changes go.
    pub buffer: Arc<WriteBuffer>,
    /// Whether live messages are deferred: from the start of a scan or a burst until the last of them is sent. Changes under
    /// the lock.
    pub is_deferring: AtomicBool,
    /// What changes.
    pub state: Mutex<SessionState>,
}

/// The state of a session.
#[derive(Default)]
pub struct SessionState {
    /// The sending side of its connection, until that ends.
    pub outbound: Option<Outbound>,
    /// Its subscriptions, in the order of their numbers.
    pub filters: Vec<TopicFilter>,
    /// The packet ids of the client's messages with QoS 2 that are published and not yet released.
    pub unreleased_packet_ids: BTreeSet<u16>,
    /// For how many seconds it outlives the connection.
    pub expiry_s: u32,
    /// What is published if the connection breaks.
    pub will: Option<Box<Will>>,
    /// Whether some subscription still lacks retained messages.
    pub is_scanning: bool,
    /// The retained messages that a deferred one replaces, by subscription number and channel. The scan skips them, because it
    /// would send the new value a second time.
    pub superseded: HashSet<(u64, Box<str>)>,
}

impl SessionState {
    /// Returns whether a subscription gets the latest retained message of a channel as a live one.
    pub fn is_superseded(&self, number: u64, channel: &str) -> bool {
        !self.superseded.is_empty() && self.superseded.contains(&(number, channel.into()))
    }

    /// Sets a live message aside until the retained ones are sent.
    fn defer(&mut self, entry: QueueEntry) {
        let Some(outbound) = &mut self.outbound else { return };
        if let Some((channel, message)) = entry.message.as_deref() {
            if self.is_scanning && MessageAttributes::from_headers(message.headers.as_json()).retain {
                self.superseded.insert((entry.id.1, channel.as_str().into()));
            }
        }
        outbound.queue.defer(entry);
    }

    /// Returns whether a stored subscription still exists.
    pub fn has_filter(&self, stored: &TopicFilter) -> bool {
        let found = self.filters.binary_search_by_key(&stored.number, |filter| filter.number);
        found.is_ok_and(|at| self.filters[at].text == stored.text)
    }
}

/// The sending side of a connection.
pub struct Outbound {
    /// The client's login, because the lock of a client must not be taken inside that of a session.
    login: Option<Arc<Login>>,
    wire: WireFormat,
    /// How many messages may be in flight.
    window: usize,
    /// The client accepts no longer packets.
    max_packet_size: usize,
    queue: OutboundQueue,
    /// The position up to which the stored queue is loaded. `None` until its backlog is, and nothing is sent before.
    pub cursor: Option<i64>,
    /// Stored entries that are delivered.
    delivered: Vec<EntryId>,
    /// When its progress is saved next.
    save_at: Option<Instant>,
}

impl Outbound {
    /// Creates the link of a new connection.
    pub fn new(client: &Client, wire: WireFormat, window: usize, max_packet_size: usize) -> Outbound {
        Outbound {
            login: client.login(),
            wire,
            window,
            max_packet_size,
            queue: OutboundQueue::default(),
            cursor: None,
            delivered: Vec::new(),
            save_at: None,
        }
    }

    /// Takes the changes that the stored queue lacks. New entries are included only if `adds`.
    fn take_progress(&mut self, include_new: bool) -> QueueProgress {
        let mut progress = QueueProgress { remove: std::mem::take(&mut self.delivered), ..QueueProgress::default() };
        for entry in self.queue.entries() {
            if !entry.is_stored && include_new {
                (entry.is_stored, entry.is_dirty, entry.store_at) = (true, false, None);
                progress.add.push(entry.clone());
            } else if entry.is_stored && std::mem::take(&mut entry.is_dirty) {
                progress.update.push(entry.clone());
            }
        }
        progress
    }
}

impl Session {
    /// Adds a subscription, or replaces the one with the same text. `admit` is asked for a new one.
    pub fn subscribe(
        self: &Arc<Self>,
        mut filter: TopicFilter,
        admit: impl FnOnce() -> Result<(), ProtocolError>,
        turn: &mut TurnContext,
    ) -> Result<TopicFilter, ProtocolError> {
        let (mut state, hub) = (self.state.lock(), &self.server.hub);
        let filters = &state.filters;
        let existing = filters.iter().find(|existing| existing.text == filter.text).map(|existing| existing.number);
        filter.number = existing.unwrap_or_else(|| filters.last().map_or(0, |last| last.number + 1));
        filter.retained_pending = filter.wants_retained(existing.is_none());
        if existing.is_none() && filters.len() >= hub.limits.max_subscriptions {
            let message = format!("a client may have at most {} subscriptions", hub.limits.max_subscriptions);
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        state.superseded.retain(|(number, _)| *number != filter.number);
        drop(state);

        if existing.is_none() {
            admit()?;
        }
        if filter.retained_pending {
            self.begin_scans();
        }
        self.route(&filter, turn)?;
        let filters = &mut self.state.lock().filters;
        match filters.binary_search_by_key(&filter.number, |existing| existing.number) {
            Ok(at) => filters[at] = filter.clone(),
            Err(at) => {
                if filters.is_empty() {
                    filters.reserve_exact(1);
                }
                filters.insert(at, filter.clone());
            }
        }
        Ok(filter)
    }

    /// Subscribes to the filters of a resumed session. Those that are refused now get no messages.
    pub fn route_all(self: &Arc<Self>, turn: &mut TurnContext) {
        let filters = self.state.lock().filters.clone();
        if filters.iter().any(|filter| filter.retained_pending) {
            self.begin_scans();
        }
        for filter in &filters {
            let _ = self.route(filter, turn);
        }
    }

    fn route(self: &Arc<Self>, filter: &TopicFilter, turn: &mut TurnContext) -> Result<(), ProtocolError> {
        let ParsedFilter { group, pattern, parent } = filter.parse()?;
        let has_no_size_limit = self.state.lock().outbound.as_ref().is_some_and(|outbound| outbound.max_packet_size == usize::MAX);
        let subscription_for = |pattern| {
            let route = Route {
                session: self.clone(),
                filter: filter.clone(),
                acl: ReadFilter::new(&self.server.access, &self.client, &pattern),
                group: Mutex::default(),
                uses_shared_encoding: filter.qos() == 0 && has_no_size_limit,
                is_indexed: self.fence.is_some() && group.is_none(),
            };
            Subscription {
                group: group.clone(),
                number: filter.number,
                handler: Some(Arc::new(route)),
                ..Subscription::new(pattern)
            }
        };

        // A rule for `a.>` or for `a` is enough for `a/#`.
        let is_authorized =
            |subscription: &Subscription| self.server.authorize_subscribe(&self.client, std::slice::from_ref(subscription)).is_ok();
        let parent = parent.map(subscription_for).filter(is_authorized);
        let primary = Some(subscription_for(pattern)).filter(|primary| parent.is_none() || is_authorized(primary));
        self.server.subscribe(&self.client, &primary.into_iter().chain(parent).collect::<Vec<_>>(), turn)
    }

    /// Ends a subscription, and returns its number.
    pub fn unsubscribe(&self, text: &str, turn: &mut TurnContext) -> Option<u64> {
        let mut state = self.state.lock();
        turn.consume_budget(state.filters.len());
        let at = state.filters.iter().position(|existing| *existing.text == *text)?;
        let number = state.filters.remove(at).number;
        drop(state);
        self.server.hub.channels.unsubscribe_number(&self.client, number);
        Some(number)
    }

    fn begin_scans(&self) {
        let mut state = self.state.lock();
        state.is_scanning = true;
        self.is_deferring.store(true, Ordering::Relaxed);
    }

    /// Records that all subscriptions have had their retained messages, and sends the oldest deferred message.
    pub fn resume_live(&self, turn: &mut TurnContext) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_scanning) {
            state.filters.iter_mut().for_each(|filter| filter.retained_pending = false);
            state.superseded = HashSet::new();
            if let Some(fence) = self.fence {
                let write = SessionWrite::Change(self.key, fence, vec![Change::RetainedSent], None);
                self.buffer.push(write, turn.now.instant);
            }
        }
        self.send_deferred(&mut state, turn);
    }

    /// Sends the oldest deferred message, or ends the deferral if there is none.
    fn send_deferred(&self, state: &mut SessionState, turn: &mut TurnContext) {
        let next = state.outbound.as_mut().and_then(|outbound| Some((outbound.queue.pop_deferred()?, outbound)));
        let Some((entry, outbound)) = next else {
            return self.is_deferring.store(false, Ordering::Relaxed);
        };
        turn.consume_budget(MESSAGE_COST / 4 + entry.bytes());
        if entry.delivery.qos > 0 {
            outbound.queue.push(entry);
            self.send_queued(outbound, turn);
        } else if let Some((channel, message)) = entry.message.as_deref() {
            if self.is_deliverable(&entry, outbound.login.as_deref(), turn) {
                self.write_publish((outbound.wire, outbound.max_packet_size), entry.delivery, channel, &message.item(), turn);
            }
        }
    }

    /// Adds what is needed to authorize a will after the connection has ended. It locks the client.
    pub fn pending_will(&self, will: Box<Will>) -> PendingWill {
        PendingWill {
            will,
            name: self.client.name().to_string(),
            principal: self.client.principal(),
            ip: Some(self.client.ip()),
            owner: self.client.tenant().to_string(),
        }
    }

    /// Whether the client may read a channel now.
    pub fn can_read(&self, channel: &str) -> bool {
        Caller::new(self.client.clone()).authorize(Permission::Read, SubjectKind::Channel, channel, &self.server.access).is_ok()
    }

    /// Whether messages wait for acknowledgements of earlier ones.
    pub fn is_backed_up(&self) -> bool {
        let is_filling =
            |queue: &OutboundQueue| queue.has_unsent() || queue.bytes() > self.server.hub.limits.max_queue / 4;
        self.state.lock().outbound.as_ref().is_some_and(|outbound| is_filling(&outbound.queue))
    }

    /// Returns whether a payload of `bytes` is large, and would leave less than a quarter of the outbox free.
    fn would_fill_outbox(&self, bytes: usize) -> bool {
        if bytes < LARGE_PAYLOAD_BYTES {
            return false;
        }
        let queued = self.client.outbox.queued();
        queued > 0 && queued + bytes > self.server.hub.limits.max_queue / 4 * 3
    }

    /// Sends a live message, or queues it to the connection.
    pub fn deliver(
        &self,
        state: &mut SessionState,
        entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) {
        if !self.is_deferring.load(Ordering::Relaxed) {
            if entry.delivery.qos > 0 || !self.would_fill_outbox(item.payload.len()) {
                return self.deliver_now(state, entry, channel, item, turn);
            }
            self.is_deferring.store(true, Ordering::Relaxed);
            // Its connection sends the deferred messages.
            self.client.waker.wake();
        }
        let Some(outbound) = &mut state.outbound else { return };
        let Some(entry) = self.copy_for_queue(outbound, entry, channel, item, turn) else { return };
        state.defer(entry);

        // Two for each new one, so that the deferral ends however fast the publishers are.
        for _ in 0..2 {
            if !state.is_scanning && !self.client.outbox.is_backlogged() {
                self.send_deferred(state, turn);
            }
        }
    }

    /// Like [`Session::deliver`], but ahead of the deferred messages.
    pub fn deliver_now(
        &self,
        state: &mut SessionState,
        entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) {
        let Some(outbound) = &mut state.outbound else { return };
        let encoding = (outbound.wire, outbound.max_packet_size);
        if entry.delivery.qos == 0 {
            self.write_publish(encoding, entry.delivery, channel, item, turn);
            return;
        }
        if self.fence.is_none() && entry.group.is_none() && !outbound.queue.has_unsent() && self.can_send(outbound) {
            // It is never sent again, so it needs no copy.
            outbound.queue.push(entry);
            if outbound.queue.send_next().is_some_and(|sent| !self.write_publish(encoding, sent.delivery, channel, item, turn)) {
                outbound.queue.remove_last_sent();
            }
            return;
        }

        if let Some(entry) = self.copy_for_queue(outbound, entry, channel, item, turn) {
            outbound.queue.push(entry);
            self.send_queued(outbound, turn);
        }
    }

    /// Copies a message that has to wait, and schedules its storage. Closes the client as a slow consumer if there is no room.
    fn copy_for_queue(
        &self,
        outbound: &mut Outbound,
        mut entry: QueueEntry,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) -> Option<QueueEntry> {
        // A full queue of an earlier time must leave room for what comes while it is sent.
        let (bytes, max) =
            (outbound.queue.bytes() + outbound.queue.deferred_bytes(), self.server.hub.limits.max_queue);
        if bytes > 2 * max || !memory::may_hold(bytes) {
            // A session over its quota loses new messages. Otherwise any subscriber could make the hub refuse publishers.
            if bytes > 2 * max {
                entry.release_hold();
            }
            turn.record_push(&self.client, self.client.outbox.overflow());
            // The other members of a group must not miss it. They get no more through a closed outbox.
            entry.group.as_ref()?;
        }
        turn.congested |= bytes > max / 2;
        turn.consume_budget(MESSAGE_COST / 4 + item.payload.len());
        if self.fence.is_some() && entry.delivery.qos > 0 {
            let at = turn.now.instant + if entry.hold.is_some() { ACK_WAIT } else { WRITE_BEHIND_DELAY };
            entry.store_at = Some(at);
            self.schedule_save(outbound, at);
        }
        Some(entry.with_message(channel, item))
    }

    /// Queues the stored entries up to `position`, and starts to send if they are the first.
    pub fn load(&self, mut entries: Vec<QueueEntry>, position: i64, turn: &mut TurnContext) {
        let mut state = self.state.lock();
        let Some(outbound) = &mut state.outbound else { return };
        turn.consume_budget(MESSAGE_COST / 16 * entries.len());
        if outbound.cursor.replace(position).is_none() {
            // What an earlier connection had in flight is repeated first (MQTT 5.0, section 4.4).
            entries.sort_by_key(|entry| entry.delivery.packet_id == 0);
            outbound.queue.prepend(entries);
        } else if self.is_deferring.load(Ordering::Relaxed) {
            return entries.into_iter().for_each(|entry| state.defer(entry));
        } else {
            entries.into_iter().for_each(|entry| outbound.queue.push(entry));
        }
        self.send_queued(outbound, turn);
    }

    /// Takes the messages that are only in memory, and go to other members of their groups when the session ends.
    pub fn take_redeliverable(&self) -> Vec<QueueEntry> {
        let Some(outbound) = &mut self.state.lock().outbound else { return Vec::new() };
        let entries = outbound.queue.entries().filter(|entry| !entry.is_stored && entry.redelivery_group().is_some());
        entries.map(|entry| QueueEntry { group: entry.group.take(), ..entry.clone() }).collect()
    }

    /// Takes an acknowledgement of the client. Returns false if its message needs another kind.
    pub fn ack(&self, kind: u8, packet_id: u16, code: u8, turn: &mut TurnContext) -> bool {
        let Some(outbound) = &mut self.state.lock().outbound else { return true };
        match outbound.queue.ack(kind, packet_id, code) {
            Some(AckOutcome::Done(entry)) => self.complete_entry(outbound, &entry, turn),
            Some(AckOutcome::Released(entry)) => {
                entry.release_hold();
                entry.is_dirty = true;
                // Until this is saved, a crash makes the client receive a stored message twice.
                let delay = if entry.is_stored { ACK_WAIT } else { WRITE_BEHIND_DELAY };
                self.schedule_save(outbound, turn.now.instant + delay);
            }
            Some(AckOutcome::Unexpected) => return false,
            None => {}
        }
        self.send_queued(outbound, turn);
        true
    }

    /// Passes the progress that is due to the buffer. Most messages are acknowledged before, and never written.
    ///
    /// While the database `is_failing`, messages stay in memory, and their publishers wait for the client.
    pub fn save(&self, is_failing: bool, turn: &mut TurnContext) {
        let (now, mut state) = (turn.now.instant, self.state.lock());
        let Some(outbound) = &mut state.outbound else { return };
        if outbound.save_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        turn.consume_budget(MESSAGE_COST + outbound.queue.entries().count());
        if is_failing {
            for entry in outbound.queue.entries() {
                entry.hold.take_if(|hold| hold.expire(now));
            }
            return self.schedule_save(outbound, now + WRITE_BEHIND_DELAY);
        }

        let next = outbound.queue.entries().filter_map(|entry| entry.store_at).min();
        self.push_progress(outbound, next.is_some_and(|at| at <= now), turn);
        if let Some(next) = next.filter(|at| *at > now) {
            self.schedule_save(outbound, next);
        }
    }

    /// Passes all progress to the buffer, including the messages that are not due.
    pub fn save_all(&self, turn: &mut TurnContext) {
        if let Some(outbound) = &mut self.state.lock().outbound {
            turn.consume_budget(outbound.queue.entries().count());
            self.push_progress(outbound, true, turn);
        }
    }

    /// Passes the changes that the stored queue lacks to the buffer. New entries are included only if `adds`.
    pub fn push_progress(&self, outbound: &mut Outbound, include_new: bool, turn: &mut TurnContext) {
        let Some(fence) = self.fence else { return };
        let progress =
            QueueProgress { member: Some((outbound.login.clone(), self.client.tenant())), ..outbound.take_progress(include_new) };
        if !progress.is_empty() {
            turn.consume_budget(progress.add.iter().map(QueueEntry::bytes).sum());
            self.buffer.push(SessionWrite::Progress(fence, progress), turn.now.instant);
        }
    }

    fn schedule_save(&self, outbound: &mut Outbound, at: Instant) {
        if self.fence.is_some() && outbound.save_at.is_none_or(|scheduled| at < scheduled) {
            outbound.save_at = Some(at);
            self.buffer.schedule(self.key, at);
        }
    }

    /// Whether another message may be in flight. Each acknowledgement is a reason to ask again.
    fn can_send(&self, outbound: &Outbound) -> bool {
        let in_flight = outbound.queue.in_flight();
        outbound.cursor.is_some() && (in_flight == 0 || in_flight < outbound.window && !self.client.outbox.is_backlogged())
    }

    /// Sends what waits, as far as the client takes it.
    fn send_queued(&self, outbound: &mut Outbound, turn: &mut TurnContext) {
        while outbound.queue.has_unsent() && self.can_send(outbound) {
            let wire = outbound.wire;
            let Some(entry) = outbound.queue.send_next() else { return };
            let delivery = entry.delivery;
            let Some((channel, message)) = entry.message.as_deref() else {
                turn.write(&self.client, 0, |out| {
                    wire.push_framed(out, |out| wire.push_ack(PUBREL, delivery.packet_id, 0, out))
                });
                continue;
            };
            if !self.is_deliverable(entry, outbound.login.as_deref(), turn)
                || !self.write_publish((wire, outbound.max_packet_size), delivery, channel, &message.item(), turn)
            {
                if let Some(entry) = outbound.queue.remove_last_sent() {
                    self.complete_entry(outbound, &entry, turn);
                }
            } else if entry.is_stored && !delivery.is_dup {
                entry.is_dirty = true;
                self.schedule_save(outbound, turn.now.instant + WRITE_BEHIND_DELAY);
            }
        }
    }

    /// Returns whether a message that has waited is neither expired nor denied by now.
    fn is_deliverable(&self, entry: &QueueEntry, login: Option<&Login>, turn: &TurnContext) -> bool {
        let Some((channel, message)) = entry.message.as_deref() else { return false };
        let is_unexpired =
            entry.delivery.is_dup || MessageAttributes::from_headers(message.headers.as_json()).expires_ms > turn.now.unix_ms;
        // An inbox depends on no rule.
        is_unexpired
            && (channel.starts_with("$inbox.") && !entry.is_stored
                || self.server.access.can_see(login, SubjectKind::Channel, channel))
    }

    /// Writes a message. Returns false if it is longer than the client accepts: it is left out then.
    fn write_publish(
        &self,
        (wire, max_packet_size): (WireFormat, usize),
        delivery: Delivery,
        channel: &str,
        item: &Item<'_>,
        turn: &mut TurnContext,
    ) -> bool {
        let mut fits = true;
        turn.write(&self.client, 1, |out| {
            wire.push_framed(out, |out| {
                let start = out.len();
                delivery.push_publish(channel, item, wire, out);
                fits = out.len() - start <= max_packet_size;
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
            outbound.delivered.push(entry.id);
            self.schedule_save(outbound, turn.now.instant + WRITE_BEHIND_DELAY);
        }
    }
}

/// Passes the messages of one subscription to its session.
struct Route {
    session: Arc<Session>,
    filter: TopicFilter,
    acl: Option<ReadFilter>,
    /// Its group. That changes with the client's rights.
    group: Mutex<Option<Box<SharedGroup>>>,
    /// Whether the client gets the same bytes as others, and the session has nothing to do.
    uses_shared_encoding: bool,
    /// Whether messages with QoS 1 and 2 come through the index of persistent sessions instead.
    is_indexed: bool,
}

impl Handler for Route {
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction {
        let (Route { session, filter, .. }, mut messages) = (self, messages.peekable());
        if messages.peek().is_some_and(|first| filter.excludes(first.channel)) {
            return HandlerAction::QueueFirst(0, 0);
        }
        if filter.has_option(NO_LOCAL) && publisher == Some(session.client.key) {
            // It still matches, so `PUBACK` does not report that there are no subscribers.
            return HandlerAction::Handled;
        }
        if self.uses_shared_encoding
            && !session.is_deferring.load(Ordering::Relaxed)
            && !messages.peek().is_some_and(|first| session.would_fill_outbox(first.payload.len()))
        {
            return HandlerAction::QueueFirst(messages.len(), message::encoding_key(filter.subscription_id, filter.has_option(RETAIN_AS_PUBLISHED)));
        }

        let group = self.group.lock().clone();
        let mut state = session.state.lock();
        for message in messages {
            let mut attrs = MessageAttributes::from_headers(message.headers);
            if attrs.is_transient(message.seq) {
                // A session would store it until it is acknowledged.
                attrs.qos = 0;
            }
            let entry = QueueEntry::new((message.id.unwrap_or_default(), filter.number), filter.delivery(&attrs));
            let entry = QueueEntry { group: group.clone(), ..entry };
            if !self.is_indexed || entry.delivery.qos == 0 || is_live_only(message.channel) {
                session.deliver(&mut state, entry, message.channel, &message::to_item(&message), turn);
            }
        }
        HandlerAction::Handled
    }

    fn filter(&self) -> Option<&dyn ChannelFilter> {
        Some(self.acl.as_ref()?)
    }

    fn set_group(&self, group: &Arc<str>) {
        *self.group.lock() =
            Some(Box::new(SharedGroup { name: Box::from(&**group), filter: self.filter.text.clone() }));
    }
}
