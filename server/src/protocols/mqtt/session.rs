//! One session: its subscriptions, and the way of their messages. They go to its connection, or into the hub's values
//! while it has none. [`super::sessions`] begins and ends it.
//!
//! The lock of a session is taken inside those of channels. So nothing publishes or subscribes while it is held.

use super::filter::{has_dollar, Filter, Parsed, KEEPS_RETAIN, NO_LOCAL, SHARE};
use super::message::{self, Delivery, Terms};
use super::packet::PUBREL;
use super::queue::{Acked, Entry, Queue};
use super::record::{check_room, may_queue, to_text, Key, Record, QUEUES, SESSIONS};
use super::write::Wire;
use crate::operations::{Caller, Server};
use hubbub_hub::{memory, Batch, Client, Handler, Item, Login, Subscription, Take};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::limits::MAX_SESSION_MESSAGES;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The work of storing or reading a value, beside its bytes, in the batch's unit. A guess at two microseconds.
pub const STORED: usize = 512;
/// A connection remembers so many messages. Just after it has moved, the other server may store what also comes live. A guess.
const REMEMBERED: usize = 256;
/// For so long after it began, it remembers as many as a session stores.
const MOVING: Duration = Duration::from_secs(3);

/// A session.
pub struct Session {
    /// Which one.
    pub key: Key,
    /// The server.
    pub server: Arc<Server>,
    /// Who has its subscriptions: the connection, or a detached client if it is persistent.
    pub subscriber: Arc<Client>,
    /// Whether it is stored, and may outlive its connection.
    pub is_persistent: bool,
    /// Whether some subscription still lacks retained messages.
    pub is_scanning: AtomicBool,
    /// What changes.
    pub state: Mutex<State>,
}

/// The state of a session.
#[derive(Default)]
pub struct State {
    /// What is stored of it.
    pub record: Record,
    /// Its connection.
    pub link: Option<Link>,
    /// How many messages and bytes are stored for it while it has none. Counted when the first one comes.
    pub stored: Option<(usize, usize)>,
    /// Set when another server has taken it over: until when this one still collects.
    pub lingers_until: Option<Instant>,
    /// Whether the log has said that its queue is full.
    pub has_warned: bool,
    /// The retained messages that other servers have replaced during a scan, by subscription number and channel. The cache
    /// may lag behind these live messages.
    superseded: HashSet<(u64, Box<str>)>,
}

impl State {
    /// Returns whether a subscription has had a newer retained message of a channel than the cache may have.
    pub fn is_superseded(&self, number: u64, channel: &str) -> bool {
        !self.superseded.is_empty() && self.superseded.contains(&(number, channel.into()))
    }

    /// Logs that messages are dropped, once each time that the client is away.
    pub fn warn(&mut self) {
        if !std::mem::replace(&mut self.has_warned, true) {
            log::warn!(client = &*self.record.name; "the queue of an MQTT session is full; new messages are dropped");
        }
    }
}

/// The connection of a session.
pub struct Link {
    /// The client.
    pub client: Arc<Client>,
    /// Its login, because the lock of a client must not be taken inside that of a session.
    login: Option<Arc<Login>>,
    wire: Wire,
    /// How many messages may be in flight.
    window: usize,
    /// The client accepts no longer packets.
    max_packet: usize,
    queue: Queue,
    last_ids: VecDeque<(MessageId, u64)>,
    known_ids: HashSet<(MessageId, u64), foldhash::fast::RandomState>,
}

impl Link {
    /// A new connection.
    pub fn new(client: Arc<Client>, wire: Wire, window: usize, max_packet: usize) -> Link {
        Link {
            login: client.login(),
            client,
            wire,
            window,
            max_packet,
            queue: Queue::default(),
            last_ids: VecDeque::new(),
            known_ids: HashSet::default(),
        }
    }

    /// Whether another message may be in flight. Each acknowledgement is a reason to ask again.
    fn may_send(&self) -> bool {
        self.queue.sent() == 0 || self.queue.sent() < self.window && !self.client.outbox.is_filling()
    }

    fn is_new(&mut self, id: (MessageId, u64), batch: &Batch) -> bool {
        let most = if batch.now.since(self.client.connected) < MOVING {
            2 * MAX_SESSION_MESSAGES
        } else {
            REMEMBERED
        };
        for old in self.last_ids.drain(..self.last_ids.len().saturating_sub(most)) {
            self.known_ids.remove(&old);
        }
        self.last_ids.shrink_to(2 * most);
        self.known_ids.shrink_to(2 * most);
        let is_new = self.known_ids.insert(id);
        self.last_ids.extend(is_new.then_some(id));
        is_new
    }
}

/// Writes a message. Returns false if it is longer than the client accepts: it is left out then.
fn write(
    to: (&Arc<Client>, Wire, usize),
    delivery: Delivery,
    channel: &str,
    item: &Item<'_>,
    batch: &mut Batch,
) -> bool {
    let ((client, wire, max_packet), mut fits) = (to, true);
    batch.write(client, 1, |out| {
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

impl Session {
    /// Adds a subscription, or replaces the one with the same text. Returns it as it is stored.
    pub fn subscribe(self: &Arc<Self>, mut filter: Filter, batch: &mut Batch) -> Result<Filter, Refusal> {
        let (state, hub) = (self.state.lock(), &self.server.hub);
        let filters = &state.record.filters;
        let known = filters.iter().find(|known| known.text == filter.text).map(|known| known.number);
        filter.number = known.unwrap_or_else(|| filters.last().map_or(0, |last| last.number + 1));
        filter.lacks_retained = filter.wants_retained(known.is_none());
        if known.is_none() && filters.len() >= hub.limits.max_subscriptions {
            let message = format!("a client may have at most {} subscriptions", hub.limits.max_subscriptions);
            return Err(Refusal::new(Code::TooMany, message));
        }
        drop(state);
        if self.is_persistent && known.is_none() {
            check_room(&hub.values, self.subscriber.tenant(), "", filter.text.len(), 100)?;
        }
        self.is_scanning.fetch_or(filter.lacks_retained, Ordering::Relaxed);
        self.state.lock().superseded.retain(|(number, _)| *number != filter.number);
        self.route(&filter, batch)?;
        let filters = &mut self.state.lock().record.filters;
        match filters.iter_mut().find(|known| known.number == filter.number) {
            Some(known) => *known = filter.clone(),
            None => {
                filters.reserve_exact(1);
                filters.push(filter.clone());
            }
        }
        Ok(filter)
    }

    /// Subscribes again to all filters. Those that are refused now get no messages.
    pub fn route_all(self: &Arc<Self>, batch: &mut Batch) {
        let filters = self.state.lock().record.filters.clone();
        for filter in &filters {
            if self.route(filter, batch).is_err() {
                self.server.hub.channels.unsubscribe_number(&self.subscriber, filter.number);
            }
        }
        self.server.enforce_subscriptions(&self.subscriber, batch);
    }

    /// While its client is away, a session takes the messages of a group only if that has no other member.
    pub fn mind_groups(self: &Arc<Self>, batch: &mut Batch) {
        let is_shared = |filter: &&Filter| filter.text.starts_with(SHARE);
        let shared: Vec<Filter> =
            self.state.lock().record.filters.iter().filter(is_shared).cloned().collect();
        if shared.is_empty() {
            return;
        }
        let (channels, own) = (&self.server.hub.channels, self.subscriber.subscriptions());
        for filter in shared {
            let Ok(Parsed { group: Some(group), pattern, .. }) = filter.parse() else { continue };
            let group = self.server.queue_group(&self.subscriber, &pattern, &group);
            let is_in = own.iter().any(|own| own.number == filter.number);
            batch.worked(STORED + own.len());
            match (is_in, filter.qos() > 0 && channels.members(&pattern, &group) == u32::from(is_in)) {
                (true, false) => channels.unsubscribe_number(&self.subscriber, filter.number),
                (false, true) => drop(self.route(&filter, batch)),
                _ => {}
            }
        }
    }

    fn route(self: &Arc<Self>, filter: &Filter, batch: &mut Batch) -> Result<(), Refusal> {
        let parsed = filter.parse()?;
        let takes_all = self.state.lock().link.as_ref().is_some_and(|link| link.max_packet == usize::MAX);
        let is_shared = filter.qos() == 0 && takes_all && !self.is_persistent;
        let route = Route {
            session: self.clone(),
            filter: filter.clone(),
            begins_wild: parsed.begins_wild(),
            is_shared,
        };
        let Parsed { group, pattern, parent } = parsed;
        let first = Subscription {
            group,
            number: filter.number,
            handler: Some(Arc::new(route)),
            ..Subscription::to(pattern)
        };
        // A rule for `a.>` is enough for `a/#`.
        let may = |new: &Subscription| {
            self.server.may_subscribe(&self.subscriber, std::slice::from_ref(new)).is_ok()
        };
        let second = parent.map(|pattern| Subscription { pattern, ..first.clone() }).filter(may);
        self.server.subscribe(&self.subscriber, &[first].into_iter().chain(second).collect::<Vec<_>>(), batch)
    }

    /// Ends a subscription. Returns whether there was one.
    pub fn unsubscribe(&self, text: &str, batch: &mut Batch) -> bool {
        let mut state = self.state.lock();
        batch.worked(state.record.filters.len());
        let Some(at) = state.record.filters.iter().position(|known| *known.text == *text) else {
            return false;
        };
        let number = state.record.filters.remove(at).number;
        drop(state);
        self.server.hub.channels.unsubscribe_number(&self.subscriber, number);
        true
    }

    /// Records that all subscriptions have had their retained messages.
    pub fn end_scans(&self) {
        let mut state = self.state.lock();
        state.record.filters.iter_mut().for_each(|filter| filter.lacks_retained = false);
        state.superseded = HashSet::new();
        self.is_scanning.store(false, Ordering::Relaxed);
    }

    /// Whether the client may read a channel now.
    pub fn may_read(&self, channel: &str) -> bool {
        Caller::new(self.subscriber.clone())
            .may(Right::Read, Kind::Channel, channel, &self.server.access)
            .is_ok()
    }

    /// Stores the record. It counts as of the start of its connection, so a later connection on another server wins.
    pub fn save(&self, batch: &mut Batch) {
        if self.is_persistent {
            let record = &self.state.lock().record;
            let text = to_text(record, self.subscriber.tenant());
            batch.worked(STORED + text.len());
            self.server.hub.values.set(&self.key.below(SESSIONS), Some(&text), record.since_ms);
        }
    }

    /// Whether messages wait for acknowledgements of earlier ones.
    pub fn is_backed_up(&self) -> bool {
        let is_filling =
            |queue: &Queue| queue.has_waiting() || queue.bytes() > self.server.hub.limits.max_queue / 4;
        self.state.lock().link.as_ref().is_some_and(|link| is_filling(&link.queue))
    }

    /// Sends a message, queues it, or stores it.
    pub fn deliver(
        &self,
        state: &mut State,
        entry: Entry,
        channel: &str,
        item: &Item<'_>,
        batch: &mut Batch,
    ) {
        let Some(link) = &mut state.link else {
            if entry.delivery.qos > 0 && self.is_persistent {
                self.collect(state, entry, channel, item, batch);
            }
            return;
        };
        let to = (&link.client, link.wire, link.max_packet);
        if entry.delivery.qos == 0 {
            write(to, entry.delivery, channel, item, batch);
        } else if !self.is_persistent && !link.queue.has_waiting() && link.may_send() {
            // It is never sent again, so it needs no copy.
            link.queue.push(entry);
            if link.queue.send().is_some_and(|sent| !write(to, sent.delivery, channel, item, batch)) {
                link.queue.take_back();
            }
        } else if !self.is_persistent || link.is_new(entry.id, batch) {
            // A full queue of an earlier time must leave room for what comes while it is sent.
            let (bytes, max) = (link.queue.bytes(), self.server.hub.limits.max_queue);
            if bytes > 2 * max || !memory::may_hold(bytes) {
                batch.pushed(&link.client, link.client.outbox.overflow());
                return;
            }
            batch.pressed |= bytes > max / 2;
            batch.worked(STORED / 4 + item.payload.raw().len());
            link.queue.push(entry.with(channel, item));
            self.send(link, batch);
        }
    }

    /// Stores a message for a client that is away. If there is no room, the new one is dropped.
    fn collect(&self, state: &mut State, entry: Entry, channel: &str, item: &Item<'_>, batch: &mut Batch) {
        let hub = &self.server.hub;
        let (count, bytes) = state.stored.get_or_insert_with(|| {
            let all = hub.values.all(&self.key.below(QUEUES));
            (all.len(), all.iter().map(|(_, text)| text.len()).sum())
        });
        let owner = self.subscriber.tenant();
        if may_queue(hub, owner, (*count, *bytes), item.payload.raw().len()) {
            let (key, text) = (self.key.entry(entry.id), to_text(&entry.with(channel, item), owner));
            (*count, *bytes) = (*count + 1, *bytes + text.len());
            batch.worked(STORED + text.len());
            hub.values.add(&key, &text);
        } else {
            state.warn();
        }
    }

    /// Queues stored entries to the connection, those first that an earlier one had in flight.
    pub fn load<'a>(&self, link: &mut Link, texts: impl Iterator<Item = &'a str>, batch: &mut Batch) {
        let texts = texts.inspect(|text| batch.worked(STORED + text.len()));
        let mut entries: Vec<Entry> = texts.filter_map(|text| serde_json::from_str(text).ok()).collect();
        entries.sort_by_key(|entry| entry.delivery.packet == 0);
        for entry in entries {
            let entry = Entry { is_stored: true, ..entry };
            let login = &link.login;
            let may_read = |(channel, _): &(String, _)| {
                self.server.access.may_see(login.as_deref(), Kind::Channel, channel)
            };
            if entry.message.as_deref().is_none_or(may_read) && link.is_new(entry.id, batch) {
                link.queue.push(entry);
                continue;
            }
            match link.queue.entries().find(|known| known.id == entry.id) {
                Some(known) => known.is_stored = true,
                None => self.forget(&entry, batch),
            }
        }
        self.send(link, batch);
    }

    /// Sends what waits, as far as the client takes it.
    fn send(&self, link: &mut Link, batch: &mut Batch) {
        while link.queue.has_waiting() && link.may_send() {
            let (client, wire) = (&link.client, link.wire);
            let Some(entry) = link.queue.send() else { return };
            let delivery = entry.delivery;
            let Some((channel, draft)) = entry.message.as_deref() else {
                batch.write(client, 0, |out| {
                    wire.push(out, |out| wire.push_ack(PUBREL, delivery.packet, 0, out))
                });
                continue;
            };
            let is_due =
                delivery.is_repeated || Terms::of(draft.headers.as_deref()).expires_ms > batch.now.unix_ms;
            // The right may have been revoked since the message was queued. An inbox depends on no rule.
            let may_read = channel.starts_with("$inbox.")
                || self.server.access.may_see(link.login.as_deref(), Kind::Channel, channel);
            if !is_due
                || !may_read
                || !write((client, wire, link.max_packet), delivery, channel, &draft.item(), batch)
            {
                link.queue.take_back().inspect(|entry| self.forget(entry, batch));
            } else if entry.is_stored && !delivery.is_repeated {
                self.store(entry, batch);
            }
        }
    }

    /// Takes an acknowledgement of the client.
    pub fn ack(&self, kind: u8, packet: u16, code: u8, batch: &mut Batch) {
        let Some(link) = &mut self.state.lock().link else { return };
        match link.queue.ack(kind, packet, code) {
            Some(Acked::Done(entry)) => self.forget(&entry, batch),
            Some(Acked::Released(entry)) if entry.is_stored => self.store(entry, batch),
            _ => {}
        }
        self.send(link, batch);
    }

    /// Stores what the client has not acknowledged. Most messages are acknowledged before this is called.
    /// Returns whether there was room for all.
    pub fn store_queue(&self, link: &mut Link, batch: &mut Batch) -> bool {
        let mut bytes = 0;
        for (count, entry) in link.queue.entries().enumerate() {
            if !entry.is_stored {
                if !may_queue(&self.server.hub, self.subscriber.tenant(), (count, bytes), entry.bytes()) {
                    return false;
                }
                self.store(entry, batch);
            }
            bytes += entry.bytes();
        }
        true
    }

    fn store(&self, entry: &mut Entry, batch: &mut Batch) {
        let text = to_text(entry, self.subscriber.tenant());
        batch.worked(STORED + text.len());
        // Without a time, so that it loses if another server has delivered it meanwhile.
        self.server.hub.values.set(&self.key.entry(entry.id), Some(&text), 1);
        entry.is_stored = true;
    }

    fn forget(&self, entry: &Entry, batch: &mut Batch) {
        if entry.is_stored {
            batch.worked(STORED);
            self.server.hub.values.set(&self.key.entry(entry.id), None, batch.now.unix_ms);
        }
    }
}

/// Passes the messages of one subscription to its session.
struct Route {
    session: Arc<Session>,
    filter: Filter,
    begins_wild: bool,
    /// Whether the client gets the same bytes as others, and the session has nothing to do.
    is_shared: bool,
}

impl Handler for Route {
    fn take<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        batch: &mut Batch,
    ) -> Take {
        let (Route { session, filter, .. }, mut messages) = (self, messages.peekable());
        let is_own =
            || session.state.lock().link.as_ref().is_some_and(|link| Some(link.client.key) == publisher);
        if filter.has(NO_LOCAL) && is_own()
            || self.begins_wild && messages.peek().is_some_and(|first| has_dollar(first.channel))
        {
            return Take::First(0, 0);
        }
        let may_supersede = filter.lacks_retained && session.is_scanning.load(Ordering::Relaxed);
        if self.is_shared && !may_supersede {
            return Take::First(messages.len(), message::shared_number(filter.id, filter.has(KEEPS_RETAIN)));
        }
        let mut state = session.state.lock();
        for one in messages {
            let terms = Terms::of(one.headers);
            if may_supersede && terms.retain && publisher.is_none() && state.link.is_some() {
                state.superseded.insert((filter.number, one.channel.into()));
            }
            let entry = Entry::new((one.id.unwrap_or_default(), filter.number), filter.delivery(&terms));
            session.deliver(&mut state, entry, one.channel, &message::item(&one), batch);
        }
        Take::Queued
    }
}
