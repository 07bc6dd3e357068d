//! `subscribe … since=…`: sends a client the messages that it missed, and then the live ones, without a hole and without
//! repeats in between.
//!
//! It reads pages from all servers until there are no more. Then a stand-in takes the client's place as a subscriber, and
//! it reads once more. What was published before the stand-in came is in the last pages, and what was published after is
//! with the stand-in. In the end, the client takes its own place.
//!
//! Where servers share a database, a page may be ahead of what this server has delivered, or behind a commit that was under
//! way. The common numbers show both ([`Numbered`]).

use super::channels::subscribed;
use super::context::{Asker, Outcome, Result};
use super::durable::is_shared;
use crate::cluster::lists::{self, Listing};
use crate::cluster::questions::Question;
use crate::services::{Answers, Asked, Finished, LookUp, NewQuestion, Page, ReplyTo};
use hubbub_hub::order::End;
use hubbub_hub::{is_servers_own, memory, Batch, Client, Hub, Subscription};
use hubbub_shared::encoding::{MessageRef, Out};
use hubbub_shared::event::{Event, Incoming, Message};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The clocks of servers differ by less than this, it is hoped. A guess. Other servers' messages of this time are read
/// again rather than missed.
const CLOCKS_DIFFER_MS: i64 = 5_000;

/// How often a page is asked for again if this server's disk does not answer.
const MAX_TRIES: usize = 3;
/// How many reads it waits for this server to deliver what the client has already. A guess: one or two are enough.
const MAX_WAITS: usize = 100;

/// What all servers have found, and those that did not answer.
type Found = (Page, Vec<String>);

/// How much of a page was sent.
enum Progress {
    /// All of it.
    Complete,
    /// This many messages. The client's outbox must drain before the rest is sent.
    Paused(usize),
    /// The messages before a new gap in the sequence numbers. The missing one may have been committed after the read.
    Gap,
}

/// A subscription that catches up.
pub struct Replay {
    new: Vec<Subscription>,
    /// What the client had last, or a time.
    since: MessageId,
    /// Whether it is a time. All clocks count alike then.
    is_time: bool,
    /// Everything up to here was sent.
    after: MessageId,
    /// Whether a read from `since` starts earlier, to cover clock skew. It does not if a page merely ends there.
    may_rewind: bool,
    /// Later ones that were sent too.
    sent: BTreeSet<MessageId>,
    /// `sent` is pruned below this id, so `after` must not be rewound beyond it.
    floor: MessageId,
    /// This server's part of the next page, while it is made.
    here: Option<Listing<Page>>,
    found: Arc<Mutex<Option<Found>>>,
    is_asked: bool,
    tries: usize,
    /// Places of messages before `since` that may have been delivered after it.
    late: Vec<(u64, u64)>,
    stand_in: Option<Arc<Client>>,
    missing: BTreeSet<String>,
    numbered: Numbered,
}

/// What the client has of the messages that all servers number together.
#[derive(Default)]
struct Numbered {
    /// Whether the message of `since` was looked for.
    has_looked: bool,
    /// Its channel, if it is one of these. The client has everything before it there.
    since_in: Option<String>,
    /// The last one in each channel.
    last: HashMap<String, End>,
    /// The last message before which one seemed to be missing.
    hole: MessageId,
    /// How many reads it has waited after the last page.
    waits: usize,
}

impl Replay {
    /// Begins after a message, or at a time.
    pub fn new(new: Vec<Subscription>, since: MessageId, is_time: bool) -> Replay {
        Replay {
            new,
            since,
            is_time,
            after: since,
            may_rewind: true,
            sent: BTreeSet::new(),
            floor: MessageId::default(),
            here: None,
            found: Arc::default(),
            is_asked: false,
            tries: 0,
            late: Vec::new(),
            stand_in: None,
            missing: BTreeSet::new(),
            numbered: Numbered::default(),
        }
    }

    /// Does a part of it. Returns the reply at the end, and `None` if it waits or the batch is long.
    pub fn go_on(&mut self, mut asker: Asker<'_>) -> Option<Result<Outcome>> {
        let client = asker.caller.client.clone()?;
        // Rights may have changed since the last part.
        let done = match asker.server.may_subscribe(&client, &self.new) {
            Ok(()) => self.step(&client, &mut asker),
            Err(refusal) => Some(Err(refusal)),
        };
        if let Some(Err(_)) = &done {
            for new in &self.new {
                asker.server.hub.channels.unsubscribe(&client, &new.pattern);
            }
        }
        done
    }

    fn step(&mut self, client: &Arc<Client>, asker: &mut Asker<'_>) -> Option<Result<Outcome>> {
        loop {
            let found = self.found.lock().take();
            if let Some((page, missing)) = found {
                self.is_asked = false;
                if missing.contains(&asker.server.hub.name) && self.tries < MAX_TRIES {
                    // The disk is slow or fails. Without its part, something is missing in between.
                    self.tries += 1;
                    continue;
                }
                self.tries = 0;
                let hub = &asker.server.hub;
                if self.is_looking(hub) {
                    let had = page.messages.iter().find(|message| message.id == Some(self.since));
                    let had =
                        had.and_then(|message| Some((message.channel.clone(), numbered(message, hub)?)));
                    self.numbered.since_in = had.as_ref().map(|(channel, _)| channel.clone());
                    self.numbered.last.extend(had);
                    self.numbered.has_looked = true;
                    continue;
                }
                self.missing.extend(missing);
                // While it waits, the stand-in gets all that is new.
                let mut page = if self.numbered.waits > 0 { Page::default() } else { page };
                match self.send_page(&page, client, asker) {
                    Progress::Complete => {}
                    Progress::Paused(count) => {
                        // The rest is kept as far as memory allows: the history may have dropped it by the next read.
                        page.messages.drain(..count);
                        page.cut(usize::MAX, memory::share() / 2);
                        page.messages.shrink_to_fit();
                        *self.found.lock() = Some((page, Vec::new()));
                        return None;
                    }
                    Progress::Gap => {
                        self.after = earlier(self.after).max(self.floor);
                        continue;
                    }
                }
                if let Some(until) = page.until {
                    self.after = until;
                    self.prune_sent();
                } else if self.stand_in.is_none() {
                    if let Err(refusal) = self.hold(client, asker) {
                        return Some(Err(refusal));
                    }
                } else if !self.is_ahead(asker) && self.join(client, asker) {
                    let patterns = self.new.iter().map(|new| &new.pattern);
                    return Some(Ok(Outcome::Reply(subscribed(patterns, client, asker.server, asker.batch))));
                }
            }
            if self.is_asked || asker.batch.is_long() || client.outbox.is_filling() {
                return None;
            }
            self.ask(client, asker)?;
        }
    }

    /// Drops the ids that no later page or rewind can repeat, unless the stand-in may still hold them.
    fn prune_sent(&mut self) {
        if self.stand_in.as_ref().is_none_or(|stand_in| stand_in.outbox.is_overflowed()) {
            self.floor = self.floor.max(earlier(self.after));
            self.sent = self.sent.split_off(&self.floor);
        }
    }

    /// Whether the next page is only for finding the message of `since`.
    fn is_looking(&self, hub: &Hub) -> bool {
        !self.is_time && !self.numbered.has_looked && hub.channels.order.origin().is_some()
    }

    /// Sends as much of a page as the client's outbox has room for. A page may be larger than the whole outbox.
    fn send_page(&mut self, page: &Page, client: &Arc<Client>, asker: &mut Asker<'_>) -> Progress {
        let cursor = page.messages.iter().find(|message| message.id == Some(self.since));
        for (index, message) in page.messages.iter().enumerate() {
            if let Some((id, end)) = message.id.zip(numbered(message, &asker.server.hub)) {
                let last = self.numbered.last.entry(message.channel.clone()).or_insert(end);
                if end.seq > last.seq + 1 && id > self.numbered.hole {
                    self.numbered.hole = id;
                    return Progress::Gap;
                }
                *last = if end.seq > last.seq { end } else { *last };
            }
            // One origin delivers a channel in order, so the client has all of it up to the cursor. Repeating only the late
            // ones among those would look like a gap.
            let was_delivered = cursor.is_some_and(|cursor| {
                message.id <= cursor.id
                    && message.channel == cursor.channel
                    && message.origin == cursor.origin
            });
            let is_sent = !was_delivered && self.send(message, client, asker.server, asker.batch);
            if is_sent && client.outbox.is_filling() {
                return Progress::Paused(index + 1);
            }
        }
        Progress::Complete
    }

    /// Whether the client has messages that this server is still to deliver. It would get them twice.
    fn is_ahead(&mut self, asker: &Asker<'_>) -> bool {
        let (channels, mut is_ahead) = (&asker.server.hub.channels, false);
        for (name, last) in &self.numbered.last {
            channels.hear_of(name, *last, asker.batch.now);
            is_ahead |= channels.find(name).is_some_and(|channel| channel.end().seq < last.seq);
        }
        self.numbered.waits = if is_ahead { (self.numbered.waits + 1) % MAX_WAITS } else { 0 };
        self.numbered.waits > 0
    }

    /// Asks all servers, and this one's disk, for the next page.
    fn ask(&mut self, client: &Arc<Client>, asker: &mut Asker<'_>) -> Option<()> {
        let Asker { server, batch, .. } = asker;
        let patterns: Vec<Pattern> = self.new.iter().map(|new| new.pattern.clone()).collect();
        let is_looking = self.is_looking(&server.hub);
        let is_shared = patterns.iter().all(|one| !one.is_wild() && is_shared(one.as_str(), &server.hub));
        let everyone = server.cluster.everyone();
        let is_exact = is_shared && patterns.len() == 1 && self.numbered.since_in.is_some();
        if self.may_rewind && self.after == self.since && !self.is_time && !is_looking && !is_exact {
            self.may_rewind = false;
            let history = &server.hub.channels.history;
            // The messages of one channel are always delivered in the order of their ids.
            let has_many = patterns.len() > 1 || patterns.iter().any(Pattern::is_wild);
            if has_many && self.since.server == history.id(0).server {
                self.late = history.late(self.since.place);
            }
            // The server that the client comes from may have gone, with its clock.
            if !everyone.servers.is_empty() || self.since.server != history.id(0).server {
                self.after = earlier(self.since);
            } else if let Some(first) = self.late.iter().map(|(first, _)| first - 1).min() {
                self.after = MessageId { place: first, ..self.since };
            }
            self.after = self.after.max(self.floor);
        }
        let everyone = if is_shared || is_looking { Asked::default() } else { everyone };
        let place = match is_looking {
            true => self.since.place.saturating_sub(1),
            false => lists::place_after(self.after, &server.hub),
        };
        let here = self.here.get_or_insert_with(|| lists::after(patterns.clone(), place));
        let here = here(&server.hub, &server.services, batch)?.unwrap_or_default();
        self.here = None;
        self.is_asked = true;
        let has_disk = server.services.archive.get().is_some();
        let look_up = has_disk.then(|| LookUp::After { patterns: patterns.clone(), place });
        let to = Asked { look_up, ..everyone };
        if to.is_nobody() {
            *self.found.lock() = Some((Page::join([here]), to.missing));
            return Some(());
        }
        // Events about a server are stored on that server only, and each tells of all.
        let shared = patterns.iter().filter(|pattern| !is_servers_own(pattern.as_str()));
        let patterns = shared.map(Pattern::to_string).collect();
        let question = Question::After { patterns, id: self.after };
        let text = serde_json::to_string(&question).unwrap_or_default();
        let found = self.found.clone();
        let finish = move |from: Answers<'_>| {
            let (mut missing, own) = (from.missing.clone(), from.hub.name.clone());
            let (page, has_failed) = lists::page(here, from);
            missing.extend(has_failed.then_some(own));
            *found.lock() = Some((page, missing));
            Ok(Finished::GoesOn)
        };
        let within = question.deadline(server.cluster.peer_timeout);
        let reply_to = ReplyTo::Client(client.clone(), None);
        let new = NewQuestion { question: &text, to, within, reply_to, finish: Box::new(finish) };
        server.services.ask(&server.hub, new, batch);
        Some(())
    }

    /// Puts a stand-in into the client's place. What may have been published just before is read again.
    fn hold(&mut self, client: &Arc<Client>, asker: &mut Asker<'_>) -> Result<()> {
        let stand_in = client.stand_in();
        asker.server.subscribe_with(client, &stand_in, &self.new, asker.batch)?;
        asker.server.cluster.peers.tell_changes(&asker.server.hub, asker.batch);
        self.stand_in = Some(stand_in);
        self.may_rewind = true;
        if self.after > self.since {
            self.after = earlier(self.after).max(self.since).max(self.floor);
        }
        Ok(())
    }

    /// The client takes its own place. Returns whether it has everything: if too much was published meanwhile, there
    /// are more pages to read.
    fn join(&mut self, client: &Arc<Client>, asker: &mut Asker<'_>) -> bool {
        let Some(stand_in) = self.stand_in.take() else { return true };
        if stand_in.outbox.is_overflowed() {
            return false;
        }
        // `send` needs `self.new` to label each message with its pattern and filter.
        for subscription in &self.new.clone() {
            let first = || {
                for line in stand_in.outbox.take().split(|byte| *byte == b'\n') {
                    if let Ok(Incoming::Event(Event::Message(message))) = Incoming::parse(line) {
                        self.send(&message, client, asker.server, asker.batch);
                    }
                }
            };
            asker.server.hub.channels.join(client, subscription, first);
        }
        if !self.missing.is_empty() {
            let missing: Vec<&str> = self.missing.iter().map(String::as_str).collect();
            let notice =
                format!("{} did not answer; its earlier messages may be missing", missing.join(", "));
            asker.server.hub.tell(client, &Out::Notice("gap", &notice), 0, asker.batch);
        }
        true
    }

    /// Sends a message, unless the client has it. Returns whether it was sent.
    fn send(
        &mut self,
        message: &Message,
        client: &Arc<Client>,
        server: &super::Server,
        batch: &mut Batch,
    ) -> bool {
        let Some(id) = message.id else { return false };
        // The order of ids is certain for the messages of one server.
        let is_late = self.late.iter().any(|(first, last)| (*first..=*last).contains(&id.place));
        let is_certain = match numbered(message, &server.hub) {
            Some(_) if self.numbered.since_in.as_ref() == Some(&message.channel) => true,
            // It may have waited for another server's message, while a later one of another channel was delivered.
            Some(_) if server.cluster.peers.any() => false,
            _ => id.server == self.since.server && !is_late,
        };
        let is_old = id <= self.since && (self.is_time || is_certain);
        if is_old || !self.sent.insert(id) {
            return false;
        }
        let covers = |new: &&Subscription| new.pattern.matches(&message.channel);
        let by = self.new.iter().filter(covers).min_by_key(|new| new.pattern.is_wild());
        let (pattern, number) = by.map_or((None, 0), |new| (Some(&new.pattern), new.number));
        let via = pattern.filter(|pattern| pattern.is_wild()).map(Pattern::as_str);
        deliver(message, via, number, client, &server.hub, batch);
        true
    }
}

/// The number and place of a message, if all servers number it together.
fn numbered(message: &Message, hub: &Hub) -> Option<End> {
    let place = message.id?.place;
    (**hub.channels.order.origin()? == *message.origin).then_some(End { seq: message.seq, place })
}

/// An id that is so much earlier that clocks do not matter.
fn earlier(id: MessageId) -> MessageId {
    MessageId { place: MessageId::place_at(id.unix_ms() - CLOCKS_DIFFER_MS), server: 0 }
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
    let (headers, format) = (message.headers_json(), client.format());
    let message =
        MessageRef { id: message.id.filter(|_| format.has_ids), via, ..message.to_ref(headers.as_deref()) };
    if batch.write(client, 1, |out| (format.message)(&message, number, out)) {
        hub.counters.messages_out.add(1);
    }
}

/// The refusal for a group that wants to catch up.
pub fn not_for_groups() -> Refusal {
    Refusal::new(
        Code::BadArgument,
        "since is for groups with ack=on only: the members of others share new messages",
    )
}
