//! Delivers one run of messages to the subscribers of this server. It encodes the run once per lane and queues it
//! once per subscriber. [`crate::remote`] sends it to other servers.

use crate::batch::Batch;
use crate::block::{Block, Encoded, SHARE_FROM};
use crate::client::{Client, Handler, Take};
use crate::format::{Format, TEXT};
use crate::matcher::PatternNode;
use crate::message::{Item, Publisher, Reach, Run, Wanted};
use crate::subscribers::{pick, Group, Lane, Member, Subscribers};
use bytes::Bytes;
use hubbub_shared::encoding::{MessageRef, Payload};
use indexmap::IndexMap;
use smallvec::SmallVec;
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// A set of client keys or addresses.
type Keys = HashSet<u64, foldhash::fast::RandomState>;

/// The cost of skipping a receiver, as work of the batch.
const PASSED_OVER: usize = 64;
/// How many members are skipped in the time that a message to one takes. A guess.
const SKIPS_A_MESSAGE: usize = 8;
/// Encodings of one run that do not shorten the following runs. A guess at the formats in ordinary use.
const FREE_ENCODINGS: usize = 8;
/// Bytes of a message from which filtered streams share its encoding. A guess at twenty microseconds of encoding.
const LARGE: usize = 4 << 10;
/// Bytes of a message from which handlers share a template of it. A guess at where a copy costs far more than a block.
const VERY_LARGE: usize = 32 << 10;

/// What all messages of a run have in common for one lane: the common fields and the subscription's number.
#[derive(Clone, Copy)]
struct Head<'a>(MessageRef<'a>, u64);

impl<'a> Head<'a> {
    fn to(self, via: Option<&'a str>, number: u64) -> Head<'a> {
        Head(MessageRef { via, ..self.0 }, number)
    }

    /// The n-th message.
    #[inline]
    fn message(&self, n: usize, item: &'a Item<'_>, format: &Format) -> MessageRef<'a> {
        item.in_run(&MessageRef { id: self.0.id.filter(|_| format.has_ids), ..self.0 }, n)
    }

    /// Appends the messages with the indexes `range`.
    fn encode(&self, items: &'a [Item<'_>], range: Range<usize>, format: &Format, out: &mut Vec<u8>) {
        match format.run {
            Some(run) if range.len() > 1 => {
                run(&self.message(range.start, &items[range.start], format), &items[range], out);
            }
            _ => range.for_each(|n| (format.message)(&self.message(n, &items[n], format), self.1, out)),
        }
    }
}

/// Returns whether the payload and headers of some message have at least this many bytes.
fn has_message_of(items: &[Item<'_>], bytes: usize) -> bool {
    items.iter().any(|item| item.payload.len() + item.headers.map_or(0, str::len) >= bytes)
}

/// The delivery of one run.
pub struct FanOut<'a, 'b> {
    head: Head<'a>,
    items: &'a [Item<'a>],
    publisher: &'a Publisher<'a>,
    batch: &'b mut Batch,
    /// For a run from another server: which subscribers here it is for.
    wanted: Option<Wanted<'a>>,
    /// Whether others than groups are left out.
    is_for_groups: bool,
    /// What was encoded last. Many lanes and groups may be sent the same bytes.
    last: Option<(Form<'a>, Encoded)>,
    /// How many clients each message was queued to.
    pub receivers: u64,
    /// How many groups and handlers had work with each message, and more if members had to be skipped or need many encodings.
    pub groups: usize,
    /// How often the first message was encoded.
    encodings: usize,
    /// Whether a message is [`VERY_LARGE`], once that was needed.
    is_very_large: Option<bool>,
    /// The templates for [`Handler::take_templates`], by format, number and index of the message.
    templates: HashMap<(*const Format, u64, usize), Bytes, foldhash::fast::FixedState>,
}

/// What decides how some of the messages are encoded.
#[derive(PartialEq)]
struct Form<'a> {
    format: &'static Format,
    number: u64,
    /// The pattern that matched.
    via: Option<&'a str>,
    range: Range<usize>,
}

/// The groups that have had the messages delivered to a member here; `None` if there are no groups.
pub type Served = Option<HashSet<Arc<str>, foldhash::fast::RandomState>>;

impl<'a, 'b> FanOut<'a, 'b> {
    /// Prepares the delivery of a run. `wanted` says which subscribers it is for if it comes from another server.
    pub fn new(
        run: &'a Run<'a>,
        publisher: &'a Publisher<'a>,
        wanted: Option<Wanted<'a>>,
        batch: &'b mut Batch,
    ) -> Self {
        let head = Head(
            MessageRef {
                channel: run.channel,
                from: run.from,
                seq: run.first_seq,
                id: Some(run.first_id),
                origin: run.origin,
                at: run.at.as_str(),
                payload: Payload::Json("null"),
                via: None,
                headers: None,
                reply: None,
            },
            0,
        );
        FanOut {
            head,
            items: run.items,
            publisher,
            batch,
            wanted,
            is_for_groups: false,
            last: None,
            receivers: 0,
            groups: 0,
            encodings: 0,
            is_very_large: None,
            templates: HashMap::default(),
        }
    }

    /// Leaves out the subscribers that are in no group: they get the messages another time.
    pub fn only_groups(&mut self) {
        self.is_for_groups = true;
    }

    /// Queues the run to all its subscribers here.
    #[inline]
    pub fn local(&mut self, exact: Option<&Subscribers>, nodes: &'a [Arc<PatternNode>]) -> Served {
        let served = if !nodes.is_empty() {
            self.overlapping(exact, nodes)
        } else if let Some(exact) = exact {
            self.lanes(exact, None, |_| true);
            self.groups(&[exact], |client| exact.has(client))
        } else {
            None
        };
        if let Some((_, encoded)) = self.last.take() {
            self.batch.reuse(encoded);
        }
        self.groups += self.encodings.saturating_sub(FREE_ENCODINGS);
        served
    }

    fn is_left_out(&self, client: &Client) -> bool {
        !self.publisher.echo && self.publisher.client.is_some_and(|p| p.key == client.key)
    }

    fn is_encoded(&self, form: &Form<'a>) -> bool {
        self.last.as_ref().is_some_and(|(last, _)| last == form)
    }

    /// Encodes some of the messages, unless that was done last. Large payloads are included by reference if the format
    /// allows it.
    fn encode(&mut self, form: Form<'a>) {
        if self.is_encoded(&form) {
            return;
        }
        if let Some((_, encoded)) = self.last.take() {
            self.batch.reuse(encoded);
        }
        self.encodings += usize::from(form.range.start == 0);
        let head = self.head.to(form.via, form.number);
        let mut block = self.batch.block();
        let mut one_by_one = form.range.clone();
        if self.publisher.received.is_none() {
            head.encode(self.items, std::mem::take(&mut one_by_one), form.format, block.out());
        }
        for n in one_by_one {
            let message = head.message(n, &self.items[n], form.format);
            // Check the length first. It costs more to find out whether the format writes the payload unchanged.
            let received = self.publisher.received.filter(|r| r.may_share(message.payload.len()));
            let shared = received.zip(form.format.verbatim).and_then(|(received, verbatim)| {
                let payload = (verbatim.payload)(&message)?;
                Some((verbatim, payload, received.share(payload)?))
            });
            match shared {
                Some((verbatim, payload, shared)) => {
                    let at = (verbatim.around)(&message, head.1, payload.len(), block.out());
                    block.insert(at, shared.bytes);
                }
                None => (form.format.message)(&message, head.1, block.out()),
            }
        }
        self.batch.worked(block.out().len());
        self.last = Some((form, Encoded::new(block)));
    }

    /// Queues to a client what was encoded last.
    #[inline]
    fn deliver(&mut self, client: &Arc<Client>, messages: u64) -> bool {
        let Some((_, encoded)) = &self.last else { return false };
        self.batch.deliver(client, encoded, messages)
    }

    /// Queues the run to the only subscriber of a lane, encoded straight into its outbox.
    fn deliver_alone(&mut self, client: &Arc<Client>, format: &Format, head: Head<'_>) {
        let items = self.items;
        let queued = self
            .batch
            .write(client, items.len() as u64, |out| head.encode(items, 0..items.len(), format, out));
        self.receivers += u64::from(queued);
        self.encodings += usize::from(format.filter.is_some());
    }

    /// Queues the run to filtered streams, encoding each message once per format instead of once per filter.
    #[cold]
    fn deliver_filtered(
        &mut self,
        mut streams: Vec<(&'static Format, u64, &Arc<Client>)>,
        via: Option<&'a str>,
    ) {
        streams.sort_by_key(|(format, ..)| std::ptr::from_ref(*format));
        let (head, items) = (self.head, self.items);
        for (n, item) in items.iter().enumerate() {
            for &(format, number, client) in &streams {
                if format.filter.is_some_and(|passes| passes(number, &head.message(n, item, format))) {
                    self.encode(Form { format, number: 0, via, range: n..n + 1 });
                    self.deliver(client, 1);
                }
            }
        }
        self.receivers += streams.len() as u64;
        self.groups += streams.len();
    }

    /// Queues very large messages with a head of the handler's own, and the rest by reference. Returns whether the client got
    /// any, or `None` if templates do not apply.
    fn deliver_templates(
        &mut self,
        client: &Arc<Client>,
        handler: &dyn Handler,
        range: Range<usize>,
        is_alone: bool,
    ) -> Option<bool> {
        let items = self.items;
        if is_alone || !*self.is_very_large.get_or_insert_with(|| has_message_of(items, VERY_LARGE)) {
            return None;
        }
        let (count, number) = handler.take_templates(range.len())?;
        if count == 0 || !client.outbox.is_open() {
            return Some(false);
        }

        let (format, mut block) = (client.format(), Block::default());
        for n in range.take(count) {
            let template = self.templates.entry((format, number, n)).or_insert_with(|| {
                let mut encoded = Vec::new();
                (format.message)(&self.head.message(n, &items[n], format), number, &mut encoded);
                self.batch.worked(encoded.len());
                encoded.into_boxed_slice().into()
            });
            let rest = template.slice(handler.rewrite_head(template, block.out())..);
            if rest.len() < SHARE_FROM {
                block.out().extend_from_slice(&rest);
            } else {
                let at = block.out().len();
                block.insert(at, rest);
            }
        }
        self.batch.worked(block.out().len());
        Some(self.batch.deliver(client, &Encoded::new(block), count as u64))
    }

    /// Queues some of the messages to a member, unless its handler does. `is_alone` says that the next member is unlikely to
    /// want the same bytes. Returns whether it got any.
    fn deliver_to(&mut self, member: &Member, mut range: Range<usize>, is_alone: bool) -> bool {
        let (client, format, mut number) = (&member.client, member.client.format(), member.number);
        let (head, items) = (self.head, self.items);
        let message = |n| head.message(n, &items[n], format);
        if let Some(handler) = &member.handler {
            let publisher = self.publisher.client.map(|publisher| publisher.key);
            self.batch.worked(PASSED_OVER);
            if handler.filter().is_some_and(|filter| !filter.passes(head.0.channel, self.batch)) {
                return false;
            }
            if let Some(is_queued) = self.deliver_templates(client, &**handler, range.clone(), is_alone) {
                return is_queued;
            }
            let with_id = |n| MessageRef { id: head.0.id.map(|first| first.after(n)), ..message(n) };
            match handler.take(&mut range.clone().map(with_id), publisher, self.batch) {
                Take::First(0, _) => return false,
                Take::First(count, own) => (range.end, number) = (range.end.min(range.start + count), own),
                Take::Queued => {
                    self.groups += usize::from(range.start == 0);
                    return true;
                }
            }
        }
        let count = range.len() as u64;
        if is_alone && self.last.is_none() && self.publisher.received.is_none() {
            return self
                .batch
                .write(client, count, |out| head.to(None, number).encode(items, range, format, out));
        }
        let form = Form { format, number, via: None, range };
        // A client with many subscriptions overflows after a few copies of a large message.
        if !self.is_encoded(&form) && !client.outbox.is_open() {
            return false;
        }
        self.encode(form);
        self.deliver(client, count)
    }

    /// Encodes the run once for each lane, and queues it to all clients for which `first` returns true: those that
    /// do not have it yet.
    fn lanes(
        &mut self,
        subscribers: &Subscribers,
        via: Option<&'a str>,
        mut first: impl FnMut(&Client) -> bool,
    ) {
        if self.wanted.is_some_and(|wanted| !wanted.plain) {
            return;
        }
        if self.is_for_groups {
            subscribers.lanes().iter().flat_map(|lane| lane.clients.values()).for_each(|client| {
                first(client);
            });
            return;
        }
        let handled = subscribers.handled();
        let is_alone = handled.len() == 1;
        for member in handled {
            let queued =
                !self.is_left_out(&member.client) && self.deliver_to(member, 0..self.items.len(), is_alone);
            self.receivers += u64::from(queued);
        }
        let (items, mut filtered) = (self.items, Vec::new());
        for &Lane { format, number, ref clients } in subscribers.lanes() {
            if number != 0 && format.filter.is_some() && has_message_of(items, LARGE) {
                let clients = clients.values().filter(|client| !self.is_left_out(client) && first(client));
                filtered.extend(clients.map(|client| (format, number, client)));
                continue;
            }
            // Text does not show it, so all text clients are sent the same.
            let via = via.filter(|_| *format != TEXT);
            // Encoded only when a client needs it. If patterns overlap, most lanes have no such client.
            let mut is_encoded = false;
            for client in clients.values() {
                if self.is_left_out(client) || !first(client) {
                    self.batch.worked(PASSED_OVER);
                } else if clients.len() == 1 && self.publisher.received.is_none() {
                    self.deliver_alone(client, format, self.head.to(via, number));
                } else {
                    if !std::mem::replace(&mut is_encoded, true) {
                        self.encode(Form { format, number, via, range: 0..self.items.len() });
                    }
                    let queued = self.deliver(client, self.items.len() as u64);
                    self.receivers += u64::from(queued);
                }
            }
        }
        if !filtered.is_empty() {
            self.deliver_filtered(filtered, via);
        }
    }

    /// The general case. A client gets one copy, however many of its patterns cover the channel. Subscribers of the
    /// channel itself come first, without `via`.
    fn overlapping(&mut self, exact: Option<&Subscribers>, nodes: &'a [Arc<PatternNode>]) -> Served {
        if let Some(exact) = exact {
            self.lanes(exact, None, |_| true);
        }
        let guards: Vec<_> = nodes.iter().map(|node| node.subscribers.read()).collect();
        self.batch.worked(PASSED_OVER * guards.len());
        let sources: SmallVec<[&Subscribers; 4]> =
            exact.into_iter().chain(guards.iter().map(|g| &**g)).collect();
        let has_groups = sources.iter().any(|subscribers| !subscribers.groups().is_empty());
        let is_exact = |client: &Client| exact.is_some_and(|exact| exact.has(client));
        let mut seen = Keys::default();
        for (node, subscribers) in nodes.iter().zip(&guards) {
            let is_first = nodes.len() == 1 && !has_groups;
            let first = |client: &Client| !is_exact(client) && (is_first || seen.insert(client.key));
            self.lanes(subscribers, Some(node.pattern.as_str()), first);
        }
        self.groups(&sources, |client| is_exact(client) || seen.contains(&client.key))
    }

    /// Delivers each message to one member of each group. Groups with the same name are one group, whatever
    /// patterns their members subscribed to. Clients that get the messages anyway are skipped.
    fn groups(&mut self, sources: &[&Subscribers], gets_them: impl Fn(&Client) -> bool) -> Served {
        if sources.iter().all(|subscribers| subscribers.groups().is_empty()) {
            return None;
        }
        let mut served = HashSet::default();
        let wanted = self.wanted.map(|wanted| wanted.groups);
        let mut by_name: IndexMap<&str, SmallVec<[&Group; 1]>, foldhash::fast::RandomState> =
            IndexMap::default();
        for group in sources.iter().flat_map(|subscribers| subscribers.groups()) {
            if group.durable.is_some() {
                // The server that accepted a message enqueues its jobs.
                if wanted.is_none() && self.publisher.reach != Reach::Live {
                    self.receivers += 1;
                    self.groups += 1;
                    self.batch.matched_groups += 1;
                }
            } else if wanted.is_none_or(|wanted| wanted.contains(&&*group.name)) {
                by_name.entry(&group.name).or_default().push(group);
            }
        }
        let skipped = Cell::new(0);
        let mut unserved = vec![false; by_name.len()];
        for n in 0..self.items.len() {
            for (same, is_unserved) in by_name.values().zip(&mut unserved) {
                if *is_unserved {
                    continue;
                }
                let skip = |Member { client, handler, .. }: &Member| {
                    let has_enough =
                        || handler.as_ref().map_or_else(|| gets_them(client), |own| !own.wants_more());
                    let acl = handler.as_ref().and_then(|handler| handler.filter());
                    let skip = self.is_left_out(client)
                        || !client.outbox.is_open()
                        || has_enough()
                        || acl.is_some_and(|acl| !acl.passes(self.head.0.channel, self.batch));
                    skipped.set(skipped.get() + usize::from(skip));
                    skip
                };
                let Some(member) = pick(same, skip) else {
                    *is_unserved = true;
                    continue;
                };
                if self.deliver_to(member, n..n + 1, by_name.len() == 1) && !served.contains(&same[0].name) {
                    served.insert(same[0].name.clone());
                }
            }
        }
        self.batch.worked(PASSED_OVER * skipped.get());
        // Skipping some members costs as much as serving one.
        self.groups += by_name.len() + skipped.get() / SKIPS_A_MESSAGE / self.items.len().max(1);
        self.receivers += served.len() as u64;
        Some(served)
    }
}
