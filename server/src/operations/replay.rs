//! `subscribe … since=…`: sends a client the messages that it has missed, and then switches to live delivery.
//!
//! A replay reads pages from the database and from the memory of all servers until there are no more. Then it subscribes with a
//! [`ReplayBuffer`], and reads once more. Each message is now in a page, in the buffer, or in both. Finally it flushes the buffer
//! and removes it from the subscription. A poll ends before it would subscribe.
//!
//! Durable messages are read by their position, up to the one that this server has delivered. The others are read by their ids,
//! which are only approximately ordered across servers.

use super::channels::subscribed;
use super::context::{in_parts, Asker, Caller, Outcome, Result};
use super::durable::is_shared;
use super::memory_pages::MemoryPages;
use super::Server;
use crate::cluster::lists;
use crate::cluster::questions::Question;
use crate::rt;
use crate::services::{
    message_bytes, unreadable, Answers, Asked, Finished, LookUp, NewQuestion, Page, ReplyTo, DATABASE,
    DISK_DEADLINE,
};
use hubbub_hub::{is_servers_own, memory, Batch, Client, Handler, Hub, Stamp, Subscription, Take};
use hubbub_shared::cursor::Cursor;
use hubbub_shared::encoding::{MessageRef, Out};
use hubbub_shared::event::Message;
use hubbub_shared::limits::MAX_REPLAYED_PATTERNS;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::history;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How far the id clocks of linked servers may differ, in milliseconds. They synchronize with each heartbeat, once a second.
const MAX_SKEW_MS: i64 = 5_000;
/// How often a page is read before the database counts as unavailable.
const MAX_TRIES: usize = 4;

/// A page, and the servers that have not answered.
type Response = (Page, Vec<String>);

/// Where a replay starts.
#[derive(Debug, Clone, Copy)]
pub enum Start {
    /// After what a client has received, possibly from another server.
    After(Cursor),
    /// Exactly after a cursor that this server has just made.
    Exactly(Cursor),
    /// At a time, in milliseconds since the Unix epoch.
    At(i64),
}

impl Start {
    /// Returns the id after which the replay starts.
    pub fn id(self) -> MessageId {
        match self {
            Start::After(cursor) | Start::Exactly(cursor) => cursor.id,
            Start::At(at_ms) => MessageId::before(at_ms),
        }
    }

    /// Returns the time from which there are messages after it, in milliseconds since the Unix epoch.
    pub(super) fn unix_ms(self) -> i64 {
        match self {
            Start::After(Cursor { id, position }) | Start::Exactly(Cursor { id, position }) => {
                position.map_or(id, |position| id.min(MessageId::durable(position))).unix_ms()
            }
            Start::At(at_ms) => at_ms,
        }
    }
}

/// Whether a replay continues as a live subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayMode {
    /// The reply to the subscription, and live messages.
    Follow,
    /// Nothing. The client is never subscribed.
    Poll,
}

/// Sends the caller the messages since `start`, for subscriptions that it does not have yet.
///
/// # Errors
/// `too-many` above [`MAX_REPLAYED_PATTERNS`] wildcards, `not-allowed` if the caller may not read all channels, and `storage` if
/// durable messages cannot be read.
pub fn replay(asker: Asker<'_>, new: Vec<Subscription>, start: Start, mode: ReplayMode) -> Result<Outcome> {
    if new.iter().filter(|new| new.pattern.is_wild()).count() > MAX_REPLAYED_PATTERNS {
        let message = format!(
            "since works with at most {MAX_REPLAYED_PATTERNS} wildcard patterns at a time; subscribe to the others separately"
        );
        return Err(Refusal::new(Code::TooMany, message));
    }
    let mut replay = Replay::new(new, start, mode, asker.server);
    in_parts(asker, move |asker| replay.resume(asker))
}

/// A subscription that is catching up.
struct Replay {
    subscriptions: Vec<Subscription>,
    mode: ReplayMode,
    start: Start,
    /// What the client has received, while the retention may pass it without a notice having been sent.
    unchecked: Option<Cursor>,
    /// Whether other servers may have accepted messages that the client lacks, with ids shortly before the start.
    has_skew: bool,
    /// The position up to which the durable messages were sent.
    position: u64,
    /// This server's position when the current page was requested. Later durable messages are delivered live.
    delivered: u64,
    /// The database's position at the first read. The replay ends only when it has got there.
    head: Option<u64>,
    /// The id after which the next page of non-durable messages starts.
    after: MessageId,
    /// The non-durable messages that were sent, and that a later page or the buffer may repeat.
    sent: BTreeSet<MessageId>,
    /// `sent` is pruned below this id, so `after` must not be rewound beyond it.
    floor: MessageId,
    /// This server's part of the pages.
    local: MemoryPages,
    response: Arc<Mutex<Option<Response>>>,
    is_requested: bool,
    tries: usize,
    buffer: Option<Arc<ReplayBuffer>>,
    missing: BTreeSet<String>,
    /// Whether the database was unavailable, so that the durable messages after `position` were not sent.
    is_lagging: bool,
}

impl Replay {
    fn new(subscriptions: Vec<Subscription>, start: Start, mode: ReplayMode, server: &Server) -> Replay {
        let (hub, id) = (&server.hub, start.id());
        let is_foreign = id.position().is_none() && id.server != hub.channels.history.id(0).server;
        let is_from_elsewhere =
            matches!(start, Start::After(_)) && (is_foreign || server.cluster.peers.any());
        let has_skew = is_from_elsewhere && !subscriptions.iter().all(|new| is_durable(&new.pattern, hub));

        let position = match start {
            Start::After(Cursor { position: Some(position), .. })
            | Start::Exactly(Cursor { position: Some(position), .. }) => position,
            Start::After(_) if id.position().is_none() => {
                let known = hub.channels.tail.lock().position_at(id.place);
                let estimate = rewind(id).place;
                known.map_or(estimate, |known| if is_from_elsewhere { known.min(estimate) } else { known })
            }
            _ => id.place,
        };
        Replay {
            subscriptions,
            mode,
            start,
            unchecked: if let Start::After(cursor) = start { Some(cursor) } else { None },
            has_skew,
            position,
            delivered: 0,
            head: None,
            after: if has_skew { rewind(id) } else { id },
            sent: BTreeSet::new(),
            floor: if has_skew { rewind(id) } else { id },
            local: MemoryPages::default(),
            response: Arc::default(),
            is_requested: false,
            tries: 0,
            buffer: None,
            missing: BTreeSet::new(),
            is_lagging: false,
        }
    }

    /// Continues the replay. Returns the reply at its end, and `None` if it has to wait or to yield.
    fn resume(&mut self, mut asker: Asker<'_>) -> Option<Result<Outcome>> {
        let client = asker.caller.client.clone()?;
        // Rights may have changed in the meantime.
        let done = asker
            .server
            .may_subscribe(&client, &self.subscriptions)
            .and_then(|()| self.step(&client, &mut asker));
        if done.is_err() {
            for new in &self.subscriptions {
                asker.server.hub.channels.unsubscribe(&client, &new.pattern);
            }
        }
        done.transpose()
    }

    fn step(&mut self, client: &Arc<Client>, asker: &mut Asker<'_>) -> Result<Option<Outcome>> {
        let hub = &asker.server.hub;
        loop {
            let response = self.response.lock().take();
            if let Some((mut page, missing)) = response {
                self.is_requested = false;
                if missing.iter().any(|name| name == DATABASE) {
                    self.tries += 1;
                    if self.tries < MAX_TRIES {
                        continue;
                    }
                    self.skip_database(hub)?;
                    // The tail cannot get there either.
                    self.head = None;
                }
                self.tries = 0;
                self.missing.extend(missing);
                self.head = self.head.or(page.head);
                self.unchecked.take_if(|cursor| report_evicted(&page, *cursor, client, hub, asker.batch));

                if let Some(count) = self.send_page(&page, client, hub, asker.batch) {
                    // The rest is kept as far as memory allows: the history may have dropped it by the next read.
                    page.messages.drain(..count);
                    page.cut(usize::MAX, memory::share() / 2);
                    page.messages.shrink_to_fit();
                    *self.response.lock() = Some((page, Vec::new()));
                    return Ok(None);
                }
                if !self.is_lagging {
                    let covered = page.until.map_or(u64::MAX, |until| until.place);
                    self.position = self.position.max(covered.min(self.delivered));
                }

                if !self.is_lagging && self.head.is_some_and(|head| self.delivered < head) {
                    hub.channels.tail.request_read();
                } else if page.until.is_none() && self.mode == ReplayMode::Poll {
                    self.report_missing(client, hub, asker.batch);
                    return Ok(Some(Outcome::Later));
                } else if page.until.is_none()
                    && self.buffer.is_some()
                    && self.go_live(client, hub, asker.batch)
                {
                    let patterns = self.subscriptions.iter().map(|new| &new.pattern);
                    return Ok(Some(Outcome::Reply(subscribed(patterns, client, asker.server, asker.batch))));
                } else if page.until.is_none() && self.buffer.is_none() {
                    self.start_buffering(client, asker.server, asker.batch)?;
                }
                if let Some(until) = page.until {
                    self.after = self.after.max(until);
                    self.prune_sent();
                }
            }
            if self.is_requested || asker.batch.is_long() || client.outbox.is_filling() {
                return Ok(None);
            }
            self.request_page(client, asker.server, asker.batch);
        }
    }

    /// Continues without the database.
    ///
    /// # Errors
    /// `storage` if durable messages may be missing, and other messages would move the client's cursor past them.
    fn skip_database(&mut self, hub: &Hub) -> Result<()> {
        let may_be_durable = |new: &Subscription| new.pattern.is_wild() || is_durable(&new.pattern, hub);
        if self.position >= self.delivered || !self.subscriptions.iter().any(may_be_durable) {
            return Ok(());
        }
        if !matches!(self.start, Start::After(Cursor { position: Some(_), .. })) {
            return Err(unreadable());
        }
        self.is_lagging = true;
        Ok(())
    }

    /// Drops the ids that no later page can repeat, unless the buffer may still hold them.
    fn prune_sent(&mut self) {
        if self.buffer.as_ref().is_none_or(|buffer| buffer.has_overflowed()) {
            self.floor = self.floor.max(rewind(self.after));
            self.sent = self.sent.split_off(&self.floor);
        }
    }

    /// Sends a page. If the client's outbox has to drain first, returns how many of its messages are done.
    fn send_page(
        &mut self,
        page: &Page,
        client: &Arc<Client>,
        hub: &Hub,
        batch: &mut Batch,
    ) -> Option<usize> {
        let delivered = self.delivered;
        let is_live = |message: &Message| message.id.and_then(MessageId::position) > Some(delivered);
        let last = page.messages.iter().position(|message| {
            !is_live(message) && self.send(message, client, hub, batch) && client.outbox.is_filling()
        });
        last.map(|index| index + 1)
    }

    /// Collects this server's part of the next page until the batch is long, and then asks the database and the other servers.
    fn request_page(&mut self, client: &Arc<Client>, server: &Server, batch: &mut Batch) {
        let hub = &server.hub;
        let patterns: Vec<Pattern> = self.subscriptions.iter().map(|new| new.pattern.clone()).collect();
        let place = lists::place_after(self.after, hub);
        let Some(local) = self.local.after(&patterns, place, hub, &server.services, batch) else { return };
        self.is_requested = true;
        self.delivered = hub.channels.tail.lock().position();

        let is_all_stored = patterns.iter().all(|pattern| is_durable(pattern, hub));
        let servers = if is_all_stored { Asked::default() } else { server.cluster.everyone() };
        let reads_database = server.services.archive.get().is_some() && !self.is_lagging;
        let look_up = reads_database.then(|| LookUp::After {
            patterns: patterns.clone(),
            place,
            position: self.position,
            finds_evicted: self.unchecked.is_some(),
        });
        let to = Asked { look_up, ..servers };
        if to.is_nobody() {
            *self.response.lock() = Some((Page::join([local]), to.missing));
            return;
        }

        // Each server publishes the events about all servers by itself.
        let shared = patterns.iter().filter(|pattern| !is_servers_own(pattern.as_str()));
        let question = Question::After { patterns: shared.map(Pattern::to_string).collect(), id: self.after };
        let text = serde_json::to_string(&question).unwrap_or_default();
        let response = self.response.clone();
        let finish = move |from: Answers<'_>| {
            let mut missing = from.missing.clone();
            let (page, has_failed) = lists::page(local, from);
            missing.extend(has_failed.then(|| DATABASE.to_owned()));
            *response.lock() = Some((page, missing));
            Ok(Finished::GoesOn)
        };
        let within = question.deadline(server.cluster.peer_timeout);
        let reply_to = ReplyTo::Client(client.clone(), None);
        let new = NewQuestion { question: &text, to, within, reply_to, finish: Box::new(finish) };
        server.services.ask(hub, new, batch);
    }

    /// Subscribes the client with a buffer, and rewinds to read what was published just before.
    fn start_buffering(&mut self, client: &Arc<Client>, server: &Server, batch: &mut Batch) -> Result<()> {
        // An overflow costs another read, not the connection.
        let buffer = Arc::new(ReplayBuffer { max_bytes: client.outbox.max() / 4, state: Mutex::default() });
        let buffered = |new: &Subscription| Subscription { handler: Some(buffer.clone()), ..new.clone() };
        server.subscribe(client, &self.subscriptions.iter().map(buffered).collect::<Vec<_>>(), batch)?;
        server.cluster.peers.tell_changes(&server.hub, batch);
        self.buffer = Some(buffer);
        self.unchecked = None;
        self.after = rewind(self.after).max(self.floor);
        Ok(())
    }

    /// Flushes the buffer and switches to live delivery. Returns false if the buffer has overflowed, so that there is more to read.
    fn go_live(&mut self, client: &Arc<Client>, hub: &Hub, batch: &mut Batch) -> bool {
        let Some(buffer) = self.buffer.clone() else { return true };
        // Held throughout, so that the patterns switch at the same position.
        let mut tail = hub.channels.tail.lock();
        if !buffer.close() {
            self.after = rewind(self.after).max(self.floor);
            return false;
        }
        if self.is_lagging {
            tail.add_lagging(client, self.position);
        }
        for subscription in &self.subscriptions.clone() {
            let flush = || {
                for message in buffer.take_messages() {
                    self.send(&message, client, hub, batch);
                }
            };
            hub.channels.remove_handler(client, &subscription.pattern, flush);
        }
        self.report_missing(client, hub, batch);
        true
    }

    /// Sends the notice `gap` if a server or the database has not answered.
    fn report_missing(&self, client: &Arc<Client>, hub: &Hub, batch: &mut Batch) {
        if !self.missing.is_empty() {
            let missing: Vec<&str> = self.missing.iter().map(String::as_str).collect();
            let notice =
                format!("{} did not answer; its earlier messages may be missing", missing.join(", "));
            hub.tell(client, &Out::Notice("gap", &notice), 0, batch);
        }
    }

    /// Sends a message, unless the client has it. Returns whether it was sent.
    fn send(&mut self, message: &Message, client: &Arc<Client>, hub: &Hub, batch: &mut Batch) -> bool {
        let Some(id) = message.id else { return false };
        match id.position() {
            Some(position) if self.is_lagging || position <= self.position => return false,
            Some(position) => self.position = position,
            None => {
                let start = self.start.id();
                // The ids of one server are exactly ordered.
                let was_received = id <= start && (!self.has_skew || id.server == start.server);
                if was_received || !self.sent.insert(id) {
                    return false;
                }
            }
        }
        // Ids may be ahead of the clock, so for a time they only give a lower bound.
        if matches!(self.start, Start::At(at_ms) if *message.at < *Stamp::of(at_ms).as_str()) {
            return false;
        }

        self.unchecked = self.unchecked.map(|cursor| Cursor::advance(Some(cursor), id));
        let covers = |new: &&Subscription| new.pattern.matches(&message.channel);
        let by = self.subscriptions.iter().filter(covers).min_by_key(|new| new.pattern.is_wild());
        let (pattern, number) = by.map_or((None, 0), |new| (Some(&new.pattern), new.number));
        let via = pattern.filter(|pattern| pattern.is_wild()).map(Pattern::as_str);
        deliver(message, via, number, client, hub, batch);
        true
    }
}

/// Makes a trial read of the database, if there is one. Fails with `storage` if that fails or takes too long.
///
/// A replay continues without the database, so a protocol that can report errors only before the first message calls this first.
pub async fn check_database(server: &Server, caller: &Caller) -> Result<()> {
    let Ok(engine) = server.engine() else { return Ok(()) };
    let read = engine.store.query(server.tenant_of(caller).id, |sql| history::last_position(sql).map(drop));
    rt::before(std::time::Instant::now() + DISK_DEADLINE, read).await.unwrap_or_else(|| Err(unreadable()))
}

/// Holds the live messages of a subscription until the older ones are sent.
struct ReplayBuffer {
    max_bytes: usize,
    state: Mutex<Buffered>,
}

#[derive(Default)]
struct Buffered {
    messages: Vec<Message>,
    /// The size of all messages that have arrived, including dropped ones.
    bytes: usize,
    /// Whether it is being flushed, and so must not drop anything.
    is_closing: bool,
}

impl ReplayBuffer {
    fn has_overflowed(&self) -> bool {
        self.state.lock().bytes > self.max_bytes
    }

    /// Prepares the flush. If messages were dropped, starts over and returns false instead.
    fn close(&self) -> bool {
        let mut state = self.state.lock();
        state.is_closing = state.bytes <= self.max_bytes;
        if !state.is_closing {
            *state = Buffered::default();
        }
        state.is_closing
    }

    fn take_messages(&self) -> Vec<Message> {
        std::mem::take(&mut self.state.lock().messages)
    }
}

impl Handler for ReplayBuffer {
    fn take<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        batch: &mut Batch,
    ) -> Take {
        let mut state = self.state.lock();
        for message in messages {
            if state.bytes > self.max_bytes && !state.is_closing {
                state.messages = Vec::new();
                break;
            }
            let Some(message) = Message::of(&message) else { continue };
            let bytes = message_bytes(&message);
            batch.worked(bytes);
            state.bytes += bytes;
            state.messages.push(message);
        }
        Take::Queued
    }
}

/// Sends the notice `gap` if the retention has deleted messages after a cursor. Returns whether it has.
fn report_evicted(page: &Page, cursor: Cursor, client: &Arc<Client>, hub: &Hub, batch: &mut Batch) -> bool {
    let channels: BTreeSet<&str> = page
        .evicted
        .iter()
        .filter(|(_, id)| cursor.precedes(*id))
        .map(|(channel, _)| channel.as_str())
        .collect();
    let Some(first) = channels.first() else { return false };
    let others = if channels.len() > 1 {
        format!(" and {} other channels", channels.len() - 1)
    } else {
        String::new()
    };
    let notice = format!("messages of {first}{others} may be missing: they are beyond the retention");
    hub.tell(client, &Out::Notice("gap", &notice), 0, batch);
    true
}

/// Returns whether a pattern is the name of a durable channel.
fn is_durable(pattern: &Pattern, hub: &Hub) -> bool {
    !pattern.is_wild() && is_shared(pattern.as_str(), hub)
}

/// Returns an id before all that other servers have assigned at the same time as `id`.
fn rewind(id: MessageId) -> MessageId {
    MessageId::before(id.unix_ms() - MAX_SKEW_MS)
}

/// Queues a message from the history to a client, for its subscription with this number.
pub(super) fn deliver(
    message: &Message,
    via: Option<&str>,
    number: u64,
    client: &Arc<Client>,
    hub: &Hub,
    batch: &mut Batch,
) {
    let format = client.format();
    let message = MessageRef { id: message.id.filter(|_| format.has_ids), via, ..message.to_ref() };
    if batch.write(client, 1, |out| (format.message)(&message, number, out)) {
        hub.counters.messages_out.add(1);
    }
}
