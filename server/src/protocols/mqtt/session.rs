//! The session of one connection: its subscriptions, and the messages on their way to it. [`super::sessions`] begins and
//! ends it.
//!
//! A new subscription gets its retained messages in parts (see [`super::scan`]). Meanwhile, all live messages of the session
//! are *deferred*, so the client sees the order of a broker that sends them at once. A burst of large messages
//! with QoS 0 is deferred too, once the outbox has no room for it.
//!
//! The lock of a session is taken inside those of channels. So nothing publishes or subscribes while it is held.

use super::buffer::{Buffer, Progress, Write};
use super::filter::{Filter, Parsed, KEEPS_RETAIN, NO_LOCAL};
use super::message::{self, Delivery, Terms};
use super::packet::PUBREL;
use super::queue::{Acked, Entry, EntryId, Group, Queue};
use super::record::{Key, PendingWill, Will};
use super::write::Wire;
use crate::access::ReadFilter;
use crate::operations::{Caller, Server};
use hubbub_hub::{memory, Batch, ChannelFilter, Client, Handler, Item, Login, Subscription, Take};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::names::{is_dead, is_hubs_own};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::sessions::{Change, Fence};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The work of copying or decoding a message, beside its bytes, in the batch's unit. A guess at two microseconds.
pub const STORED: usize = 512;
/// How long the progress of a persistent session is buffered. The same as for the history of a non-durable channel.
const WRITE_BEHIND: Duration = Duration::from_millis(200);
/// How long a publisher waits for the subscriber's acknowledgement before the message is committed instead. A guess at a
/// round trip in a local network.
const ACK_WAIT: Duration = Duration::from_millis(2);

/// The payload bytes from which a message with QoS 0 is deferred if the outbox lacks room. A guess at a small camera image.
/// Smaller ones skip the check, which takes a lock.
const LARGE: usize = 32 << 10;

/// Returns whether a channel is only for connected clients: the events of one server, or an inbox.
pub fn is_live_only(channel: &str) -> bool {
    is_hubs_own(channel) && !is_dead(channel)
}

/// A session.
pub struct Session {
    /// Which one.
    pub key: Key,
    /// The server.
    pub server: Arc<Server>,
    /// Its connection.
    pub client: Arc<Client>,
    /// The right to change the stored session, if it is persistent.
    pub fence: Option<Fence>,
    /// Where its changes go.
    pub buffer: Arc<Buffer>,
    /// Whether live messages are deferred: from the start of a scan or a burst until the last of them is sent. Changes under
    /// the lock.
    pub is_deferring: AtomicBool,
    /// What changes.
    pub state: Mutex<State>,
}

/// The state of a session.
#[derive(Default)]
pub struct State {
    /// The sending side of its connection, until that ends.
    pub link: Option<Link>,
    /// Its subscriptions, in the order of their numbers.
    pub filters: Vec<Filter>,
    /// The packet ids of the client's messages with QoS 2 that are published and not yet released.
    pub received: BTreeSet<u16>,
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

impl State {
    /// Returns whether a subscription gets the latest retained message of a channel as a live one.
    pub fn is_superseded(&self, number: u64, channel: &str) -> bool {
        !self.superseded.is_empty() && self.superseded.contains(&(number, channel.into()))
    }

    /// Sets a live message aside until the retained ones are sent.
    fn defer(&mut self, entry: Entry) {
        let Some(link) = &mut self.link else { return };
        if let Some((channel, draft)) = entry.message.as_deref() {
            if self.is_scanning && Terms::of(draft.headers.as_json()).retain {
                self.superseded.insert((entry.id.1, channel.as_str().into()));
            }
        }
        link.queue.defer(entry);
    }

    /// Returns whether a stored subscription still exists.
    pub fn has_filter(&self, stored: &Filter) -> bool {
        let found = self.filters.binary_search_by_key(&stored.number, |filter| filter.number);
        found.is_ok_and(|at| self.filters[at].text == stored.text)
    }
}

/// The sending side of a connection.
pub struct Link {
    /// The client's login, because the lock of a client must not be taken inside that of a session.
    login: Option<Arc<Login>>,
    wire: Wire,
    /// How many messages may be in flight.
    window: usize,
    /// The client accepts no longer packets.
    max_packet: usize,
    queue: Queue,
    /// The position up to which the stored queue is loaded. `None` until its backlog is, and nothing is sent before.
    pub cursor: Option<i64>,
    /// Stored entries that are delivered.
    delivered: Vec<EntryId>,
    /// When its progress is saved next.
    save_at: Option<Instant>,
}

impl Link {
    /// Creates the link of a new connection.
    pub fn new(client: &Client, wire: Wire, window: usize, max_packet: usize) -> Link {
        Link {
            login: client.login(),
            wire,
            window,
            max_packet,
            queue: Queue::default(),
            cursor: None,
            delivered: Vec::new(),
            save_at: None,
        }
    }

    /// Takes the changes that the stored queue lacks. New entries are included only if `adds`.
    fn take_progress(&mut self, adds: bool) -> Progress {
        let mut progress = Progress { remove: std::mem::take(&mut self.delivered), ..Progress::default() };
        for entry in self.queue.entries() {
            if !entry.is_stored && adds {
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
        mut filter: Filter,
        admit: impl FnOnce() -> Result<(), Refusal>,
        batch: &mut Batch,
    ) -> Result<Filter, Refusal> {
        let (mut state, hub) = (self.state.lock(), &self.server.hub);
        let filters = &state.filters;
        let known = filters.iter().find(|known| known.text == filter.text).map(|known| known.number);
        filter.number = known.unwrap_or_else(|| filters.last().map_or(0, |last| last.number + 1));
        filter.lacks_retained = filter.wants_retained(known.is_none());
        if known.is_none() && filters.len() >= hub.limits.max_subscriptions {
            let message = format!("a client may have at most {} subscriptions", hub.limits.max_subscriptions);
            return Err(Refusal::new(Code::TooMany, message));
        }
        state.superseded.retain(|(number, _)| *number != filter.number);
        drop(state);

        if known.is_none() {
            admit()?;
        }
        if filter.lacks_retained {
            self.begin_scans();
        }
        self.route(&filter, batch)?;
        let filters = &mut self.state.lock().filters;
        match filters.binary_search_by_key(&filter.number, |known| known.number) {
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
    pub fn route_all(self: &Arc<Self>, batch: &mut Batch) {
        let filters = self.state.lock().filters.clone();
        if filters.iter().any(|filter| filter.lacks_retained) {
            self.begin_scans();
        }
        for filter in &filters {
            let _ = self.route(filter, batch);
        }
    }

    fn route(self: &Arc<Self>, filter: &Filter, batch: &mut Batch) -> Result<(), Refusal> {
        let Parsed { group, pattern, parent } = filter.parse()?;
        let takes_all = self.state.lock().link.as_ref().is_some_and(|link| link.max_packet == usize::MAX);
        let to = |pattern| {
            let route = Route {
                session: self.clone(),
                filter: filter.clone(),
                acl: ReadFilter::new(&self.server.access, &self.client, &pattern),
                group: Mutex::default(),
                is_shared: filter.qos() == 0 && takes_all,
                is_indexed: self.fence.is_some() && group.is_none(),
            };
            Subscription {
                group: group.clone(),
                number: filter.number,
                handler: Some(Arc::new(route)),
                ..Subscription::to(pattern)
            }
        };

        // A rule for `a.>` or for `a` is enough for `a/#`.
        let may =
            |new: &Subscription| self.server.may_subscribe(&self.client, std::slice::from_ref(new)).is_ok();
        let parent = parent.map(to).filter(may);
        let own = Some(to(pattern)).filter(|own| parent.is_none() || may(own));
        self.server.subscribe(&self.client, &own.into_iter().chain(parent).collect::<Vec<_>>(), batch)
    }

    /// Ends a subscription, and returns its number.
    pub fn unsubscribe(&self, text: &str, batch: &mut Batch) -> Option<u64> {
        let mut state = self.state.lock();
        batch.worked(state.filters.len());
        let at = state.filters.iter().position(|known| *known.text == *text)?;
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
    pub fn resume_live(&self, batch: &mut Batch) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_scanning) {
            state.filters.iter_mut().for_each(|filter| filter.lacks_retained = false);
            state.superseded = HashSet::new();
            if let Some(fence) = self.fence {
                let write = Write::Change(self.key, fence, vec![Change::RetainedSent], None);
                self.buffer.push(write, batch.now.instant);
            }
        }
        self.send_deferred(&mut state, batch);
    }

    /// Sends the oldest deferred message, or ends the deferral if there is none.
    fn send_deferred(&self, state: &mut State, batch: &mut Batch) {
        let next = state.link.as_mut().and_then(|link| Some((link.queue.pop_deferred()?, link)));
        let Some((entry, link)) = next else {
            return self.is_deferring.store(false, Ordering::Relaxed);
        };
        batch.worked(STORED / 4 + entry.bytes());
        if entry.delivery.qos > 0 {
            link.queue.push(entry);
            self.send(link, batch);
        } else if let Some((channel, draft)) = entry.message.as_deref() {
            if self.is_deliverable(&entry, link.login.as_deref(), batch) {
                self.write((link.wire, link.max_packet), entry.delivery, channel, &draft.item(), batch);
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
    pub fn may_read(&self, channel: &str) -> bool {
        Caller::new(self.client.clone()).may(Right::Read, Kind::Channel, channel, &self.server.access).is_ok()
    }

    /// Whether messages wait for acknowledgements of earlier ones.
    pub fn is_backed_up(&self) -> bool {
        let is_filling =
            |queue: &Queue| queue.has_waiting() || queue.bytes() > self.server.hub.limits.max_queue / 4;
        self.state.lock().link.as_ref().is_some_and(|link| is_filling(&link.queue))
    }

    /// Returns whether a payload of `bytes` is large, and would leave less than a quarter of the outbox free.
    fn lacks_room(&self, bytes: usize) -> bool {
        if bytes < LARGE {
            return false;
        }
        let queued = self.client.outbox.queued();
        queued > 0 && queued + bytes > self.server.hub.limits.max_queue / 4 * 3
    }

    /// Sends a live message, or queues it to the connection.
    pub fn deliver(
        &self,
        state: &mut State,
        entry: Entry,
        channel: &str,
        item: &Item<'_>,
        batch: &mut Batch,
    ) {
        if !self.is_deferring.load(Ordering::Relaxed) {
            if entry.delivery.qos > 0 || !self.lacks_room(item.payload.len()) {
                return self.deliver_now(state, entry, channel, item, batch);
            }
            self.is_deferring.store(true, Ordering::Relaxed);
            // Its connection sends the deferred messages.
            self.client.task.wake();
        }
        let Some(link) = &mut state.link else { return };
        let Some(entry) = self.copy(link, entry, channel, item, batch) else { return };
        state.defer(entry);

        // Two for each new one, so that the deferral ends however fast the publishers are.
        for _ in 0..2 {
            if !state.is_scanning && !self.client.outbox.is_filling() {
                self.send_deferred(state, batch);
            }
        }
    }

    /// Like [`Session::deliver`], but ahead of the deferred messages.
    pub fn deliver_now(
        &self,
        state: &mut State,
        entry: Entry,
        channel: &str,
        item: &Item<'_>,
        batch: &mut Batch,
    ) {
        let Some(link) = &mut state.link else { return };
        let to = (link.wire, link.max_packet);
        if entry.delivery.qos == 0 {
            self.write(to, entry.delivery, channel, item, batch);
            return;
        }
        if self.fence.is_none() && entry.group.is_none() && !link.queue.has_waiting() && self.may_send(link) {
            // It is never sent again, so it needs no copy.
            link.queue.push(entry);
            if link.queue.send().is_some_and(|sent| !self.write(to, sent.delivery, channel, item, batch)) {
                link.queue.take_back();
            }
            return;
        }

        if let Some(entry) = self.copy(link, entry, channel, item, batch) {
            link.queue.push(entry);
            self.send(link, batch);
        }
    }

    /// Copies a message that has to wait, and schedules its storage. Closes the client as a slow consumer if there is no room.
    fn copy(
        &self,
        link: &mut Link,
        mut entry: Entry,
        channel: &str,
        item: &Item<'_>,
        batch: &mut Batch,
    ) -> Option<Entry> {
        // A full queue of an earlier time must leave room for what comes while it is sent.
        let (bytes, max) =
            (link.queue.bytes() + link.queue.deferred_bytes(), self.server.hub.limits.max_queue);
        if bytes > 2 * max || !memory::may_hold(bytes) {
            // A session over its quota loses new messages. Otherwise any subscriber could make the hub refuse publishers.
            if bytes > 2 * max {
                entry.release_hold();
            }
            batch.pushed(&self.client, self.client.outbox.overflow());
            // The other members of a group must not miss it. They get no more through a closed outbox.
            entry.group.as_ref()?;
        }
        batch.pressed |= bytes > max / 2;
        batch.worked(STORED / 4 + item.payload.len());
        if self.fence.is_some() && entry.delivery.qos > 0 {
            let at = batch.now.instant + if entry.hold.is_some() { ACK_WAIT } else { WRITE_BEHIND };
            entry.store_at = Some(at);
            self.save_by(link, at);
        }
        Some(entry.with(channel, item))
    }

    /// Queues the stored entries up to `position`, and starts to send if they are the first.
    pub fn load(&self, mut entries: Vec<Entry>, position: i64, batch: &mut Batch) {
        let mut state = self.state.lock();
        let Some(link) = &mut state.link else { return };
        batch.worked(STORED / 16 * entries.len());
        if link.cursor.replace(position).is_none() {
            // What an earlier connection had in flight is repeated first (MQTT 5.0, section 4.4).
            entries.sort_by_key(|entry| entry.delivery.packet == 0);
            link.queue.prepend(entries);
        } else if self.is_deferring.load(Ordering::Relaxed) {
            return entries.into_iter().for_each(|entry| state.defer(entry));
        } else {
            entries.into_iter().for_each(|entry| link.queue.push(entry));
        }
        self.send(link, batch);
    }

    /// Takes the messages that are only in memory, and go to other members of their groups when the session ends.
    pub fn take_redeliverable(&self) -> Vec<Entry> {
        let Some(link) = &mut self.state.lock().link else { return Vec::new() };
        let entries = link.queue.entries().filter(|it| !it.is_stored && it.redelivery_group().is_some());
        entries.map(|entry| Entry { group: entry.group.take(), ..entry.clone() }).collect()
    }

    /// Takes an acknowledgement of the client. Returns false if its message needs another kind.
    pub fn ack(&self, kind: u8, packet: u16, code: u8, batch: &mut Batch) -> bool {
        let Some(link) = &mut self.state.lock().link else { return true };
        match link.queue.ack(kind, packet, code) {
            Some(Acked::Done(entry)) => self.forget(link, &entry, batch),
            Some(Acked::Released(entry)) => {
                entry.release_hold();
                entry.is_dirty = true;
                // Until this is saved, a crash makes the client receive a stored message twice.
                let delay = if entry.is_stored { ACK_WAIT } else { WRITE_BEHIND };
                self.save_by(link, batch.now.instant + delay);
            }
            Some(Acked::Unexpected) => return false,
            None => {}
        }
        self.send(link, batch);
        true
    }

    /// Passes the progress that is due to the buffer. Most messages are acknowledged before, and never written.
    ///
    /// While the database `is_failing`, messages stay in memory, and their publishers wait for the client.
    pub fn save(&self, is_failing: bool, batch: &mut Batch) {
        let (now, mut state) = (batch.now.instant, self.state.lock());
        let Some(link) = &mut state.link else { return };
        if link.save_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        batch.worked(STORED + link.queue.entries().count());
        if is_failing {
            for entry in link.queue.entries() {
                entry.hold.take_if(|hold| hold.expire(now));
            }
            return self.save_by(link, now + WRITE_BEHIND);
        }

        let next = link.queue.entries().filter_map(|entry| entry.store_at).min();
        self.push_progress(link, next.is_some_and(|at| at <= now), batch);
        if let Some(next) = next.filter(|at| *at > now) {
            self.save_by(link, next);
        }
    }

    /// Passes all progress to the buffer, including the messages that are not due.
    pub fn save_all(&self, batch: &mut Batch) {
        if let Some(link) = &mut self.state.lock().link {
            batch.worked(link.queue.entries().count());
            self.push_progress(link, true, batch);
        }
    }

    /// Passes the changes that the stored queue lacks to the buffer. New entries are included only if `adds`.
    pub fn push_progress(&self, link: &mut Link, adds: bool, batch: &mut Batch) {
        let Some(fence) = self.fence else { return };
        let progress =
            Progress { member: Some((link.login.clone(), self.client.tenant())), ..link.take_progress(adds) };
        if !progress.is_empty() {
            batch.worked(progress.add.iter().map(Entry::bytes).sum());
            self.buffer.push(Write::Progress(fence, progress), batch.now.instant);
        }
    }

    fn save_by(&self, link: &mut Link, at: Instant) {
        if self.fence.is_some() && link.save_at.is_none_or(|planned| at < planned) {
            link.save_at = Some(at);
            self.buffer.schedule(self.key, at);
        }
    }

    /// Whether another message may be in flight. Each acknowledgement is a reason to ask again.
    fn may_send(&self, link: &Link) -> bool {
        let sent = link.queue.sent();
        link.cursor.is_some() && (sent == 0 || sent < link.window && !self.client.outbox.is_filling())
    }

    /// Sends what waits, as far as the client takes it.
    fn send(&self, link: &mut Link, batch: &mut Batch) {
        while link.queue.has_waiting() && self.may_send(link) {
            let wire = link.wire;
            let Some(entry) = link.queue.send() else { return };
            let delivery = entry.delivery;
            let Some((channel, draft)) = entry.message.as_deref() else {
                batch.write(&self.client, 0, |out| {
                    wire.push(out, |out| wire.push_ack(PUBREL, delivery.packet, 0, out))
                });
                continue;
            };
            if !self.is_deliverable(entry, link.login.as_deref(), batch)
                || !self.write((wire, link.max_packet), delivery, channel, &draft.item(), batch)
            {
                if let Some(entry) = link.queue.take_back() {
                    self.forget(link, &entry, batch);
                }
            } else if entry.is_stored && !delivery.is_repeated {
                entry.is_dirty = true;
                self.save_by(link, batch.now.instant + WRITE_BEHIND);
            }
        }
    }

    /// Returns whether a message that has waited is neither expired nor denied by now.
    fn is_deliverable(&self, entry: &Entry, login: Option<&Login>, batch: &Batch) -> bool {
        let Some((channel, draft)) = entry.message.as_deref() else { return false };
        let is_due =
            entry.delivery.is_repeated || Terms::of(draft.headers.as_json()).expires_ms > batch.now.unix_ms;
        // An inbox depends on no rule.
        is_due
            && (channel.starts_with("$inbox.") && !entry.is_stored
                || self.server.access.may_see(login, Kind::Channel, channel))
    }

    /// Writes a message. Returns false if it is longer than the client accepts: it is left out then.
    fn write(
        &self,
        (wire, max_packet): (Wire, usize),
        delivery: Delivery,
        channel: &str,
        item: &Item<'_>,
        batch: &mut Batch,
    ) -> bool {
        let mut fits = true;
        batch.write(&self.client, 1, |out| {
            wire.push(out, |out| {
                let start = out.len();
                delivery.push(channel, item, wire, out);
                fits = out.len() - start <= max_packet;
                if !fits {
                    out.truncate(start);
                }
            })
        });
        fits
    }

    fn forget(&self, link: &mut Link, entry: &Entry, batch: &Batch) {
        entry.release_hold();
        if entry.is_stored {
            link.delivered.push(entry.id);
            self.save_by(link, batch.now.instant + WRITE_BEHIND);
        }
    }
}

/// Passes the messages of one subscription to its session.
struct Route {
    session: Arc<Session>,
    filter: Filter,
    acl: Option<ReadFilter>,
    /// Its group. That changes with the client's rights.
    group: Mutex<Option<Box<Group>>>,
    /// Whether the client gets the same bytes as others, and the session has nothing to do.
    is_shared: bool,
    /// Whether messages with QoS 1 and 2 come through the index of persistent sessions instead.
    is_indexed: bool,
}

impl Handler for Route {
    fn take<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        batch: &mut Batch,
    ) -> Take {
        let (Route { session, filter, .. }, mut messages) = (self, messages.peekable());
        if messages.peek().is_some_and(|first| filter.excludes(first.channel)) {
            return Take::First(0, 0);
        }
        if filter.has(NO_LOCAL) && publisher == Some(session.client.key) {
            // It still matches, so `PUBACK` does not report that there are no subscribers.
            return Take::Queued;
        }
        if self.is_shared
            && !session.is_deferring.load(Ordering::Relaxed)
            && !messages.peek().is_some_and(|first| session.lacks_room(first.payload.len()))
        {
            return Take::First(messages.len(), message::shared_number(filter.id, filter.has(KEEPS_RETAIN)));
        }

        let group = self.group.lock().clone();
        let mut state = session.state.lock();
        for one in messages {
            let mut terms = Terms::of(one.headers);
            if terms.is_transient(one.seq) {
                // A session would store it until it is acknowledged.
                terms.qos = 0;
            }
            let entry = Entry::new((one.id.unwrap_or_default(), filter.number), filter.delivery(&terms));
            let entry = Entry { group: group.clone(), ..entry };
            if !self.is_indexed || entry.delivery.qos == 0 || is_live_only(one.channel) {
                session.deliver(&mut state, entry, one.channel, &message::item(&one), batch);
            }
        }
        Take::Queued
    }

    fn filter(&self) -> Option<&dyn ChannelFilter> {
        Some(self.acl.as_ref()?)
    }

    fn set_group(&self, group: &Arc<str>) {
        *self.group.lock() =
            Some(Box::new(Group { name: Box::from(&**group), filter: self.filter.text.clone() }));
    }
}
