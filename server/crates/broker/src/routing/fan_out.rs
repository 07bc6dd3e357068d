//! Delivers a message batch to this server's subscribers.
//!
//! Subscribers that receive identical bytes form an *encoding group*. The batch is encoded once per
//! encoding group and queued once per subscriber. The word *group* on its own means a
//! load-balancing group, in which each message goes to only one member.
//!
//! See [`crate::routing::remote`] for delivery to other servers.

use crate::client::{Client, Handler, HandlerAction};
use crate::message::{Audience, DeliveryScope, Item, MessageBatch, Publisher, ServedGroups};
use crate::outbox::block::{Block, EncodedBlock, MIN_SHARED_LEN};
use crate::outbox::format::{Format, TEXT};
use crate::routing::matcher::PatternNode;
use crate::routing::subscribers::{
    EncodingGroup, QueueGroup, SubscriberEntry, Subscribers, select_member,
};
use crate::turn::TurnContext;
use bytes::Bytes;
use hubbub_shared::encoding::{MessageRef, Payload};
use hubbub_shared::message::alert::is_monitor_alert;
use indexmap::IndexMap;
use smallvec::SmallVec;
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

type ClientKeys = HashSet<u64, foldhash::fast::RandomState>;

/// Cost of skipping a receiver. Costs are in work units, and count against the budget of the
/// current turn.
const SKIP_COST: usize = 64;
/// Skipping this many group members costs as much as one delivery.
const SKIPS_PER_DELIVERY: usize = 8;
/// Number of encodings of a batch that do not count toward [`FanOut::per_message_load`]. Enough for
/// the commonly used formats.
const FREE_ENCODINGS: usize = 8;
/// Messages of at least this size are encoded once for all filtered HTTP streams, instead of once
/// per filter. Encoding such a message takes about 20 µs.
const MIN_BYTES_FOR_SHARED_FILTERING: usize = 4 << 10;
/// Messages of at least this size are encoded once for all subscriptions with handlers. Each
/// handler then replaces only a prefix. See [`Handler::on_large_messages`].
const MIN_BYTES_FOR_SHARED_BODY: usize = 32 << 10;

/// The fields that all messages of a batch have in common, and the subscription number to encode.
#[derive(Clone, Copy)]
struct BatchHeader<'a> {
    common: MessageRef<'a>,
    number: u64,
}

impl<'a> BatchHeader<'a> {
    /// Returns the header for one subscription. `via` is the wildcard pattern that matched, if any.
    fn for_subscription(self, via: Option<&'a str>, number: u64) -> BatchHeader<'a> {
        BatchHeader {
            common: MessageRef { via, ..self.common },
            number,
        }
    }

    /// Returns the message at index `n`.
    #[inline]
    fn message(&self, n: usize, item: &'a Item<'_>, format: &Format) -> MessageRef<'a> {
        item.in_batch(
            &MessageRef {
                id: if format.has_ids { self.common.id } else { None },
                ..self.common
            },
            n,
        )
    }

    /// Encodes `items[range]` into `out`.
    fn encode(
        &self,
        items: &'a [Item<'_>],
        range: Range<usize>,
        format: &Format,
        out: &mut Vec<u8>,
    ) {
        match format.encode_batch {
            Some(encode_batch) if range.len() > 1 => {
                encode_batch(
                    &self.message(range.start, &items[range.start], format),
                    &items[range],
                    out,
                );
            }
            _ => range.for_each(|n| {
                (format.encode_message)(&self.message(n, &items[n], format), self.number, out)
            }),
        }
    }
}

/// Returns `true` if the payload and headers of any message add up to at least `bytes`.
fn has_message_at_least(items: &[Item<'_>], bytes: usize) -> bool {
    items
        .iter()
        .any(|item| item.payload.len() + item.headers.map_or(0, str::len) >= bytes)
}

/// The state of one batch's fan-out.
pub(crate) struct FanOut<'a, 'b> {
    header: BatchHeader<'a>,
    items: &'a [Item<'a>],
    publisher: &'a Publisher<'a>,
    turn: &'b mut TurnContext,
    /// Restricts delivery to some subscribers, as for a batch from a peer.
    audience: Option<Audience<'a>>,
    /// Whether ungrouped subscribers are skipped.
    groups_only: bool,
    /// Whether some formats skip a message; see [`Format::skips_monitor_alerts`].
    has_monitor_alert: bool,
    /// The most recent encoding, which several encoding groups or group members may be able to
    /// reuse.
    cached: Option<(EncodingKey<'a>, EncodedBlock)>,
    /// Number of clients that each message was queued to.
    pub receivers: u64,
    /// Number of consumer groups that take the batch.
    pub consumer_groups: usize,
    /// An estimate of the work per message, which limits the length of later batches. One unit is
    /// the cost of delivering a message to one group. Handlers, skipped members and extra encodings
    /// also add to it.
    pub per_message_load: usize,
    /// Number of times that the first message was encoded.
    encodings: usize,
    /// Whether any message has at least [`MIN_BYTES_FOR_SHARED_BODY`] bytes. Computed lazily.
    has_large_message: Option<bool>,
    /// The encoded messages that handlers share, by format, subscription number and message index.
    large_encodings: HashMap<(*const Format, u64, usize), Bytes, foldhash::fast::FixedState>,
}

/// The inputs that determine the encoded bytes of a range of messages.
#[derive(PartialEq)]
struct EncodingKey<'a> {
    format: &'static Format,
    number: u64,
    /// The wildcard pattern that matched, if any.
    via: Option<&'a str>,
    range: Range<usize>,
}

impl<'a, 'b> FanOut<'a, 'b> {
    /// Prepares the fan-out of a batch. `audience` restricts it to some subscribers, as for a batch
    /// from a peer.
    pub(crate) fn new(
        batch: &'a MessageBatch<'a>,
        publisher: &'a Publisher<'a>,
        audience: Option<Audience<'a>>,
        turn: &'b mut TurnContext,
    ) -> Self {
        let header = BatchHeader {
            common: MessageRef {
                channel: batch.channel,
                from: batch.from,
                seq: batch.first_seq,
                id: Some(batch.first_id),
                origin: batch.origin,
                at: batch.at.as_str(),
                payload: Payload::Json("null"),
                via: None,
                headers: None,
                reply: None,
            },
            number: 0,
        };
        // The messages of alerts are always durable, so other batches need no scan.
        let has_monitor_alert = batch.first_id.position().is_some()
            && (batch.items.iter()).any(|item| is_monitor_alert(batch.channel, item.headers));
        FanOut {
            header,
            items: batch.items,
            publisher,
            turn,
            audience,
            groups_only: false,
            has_monitor_alert,
            cached: None,
            receivers: 0,
            consumer_groups: 0,
            per_message_load: 0,
            encodings: 0,
            has_large_message: None,
            large_encodings: HashMap::default(),
        }
    }

    /// Skips ungrouped subscribers, which receive the batch separately.
    pub(crate) fn restrict_to_groups(&mut self) {
        self.groups_only = true;
    }

    /// Delivers the batch to the channel's own subscribers (`exact`) and to those of the matching
    /// patterns (`nodes`).
    #[inline]
    pub(crate) fn deliver_local(
        &mut self,
        exact: Option<&Subscribers>,
        nodes: &'a [Arc<PatternNode>],
    ) -> ServedGroups {
        let served = if !nodes.is_empty() {
            self.deliver_overlapping(exact, nodes)
        } else if let Some(exact) = exact {
            self.deliver_ungrouped(exact, None, |_| true);
            self.deliver_to_groups(&[exact], |client| exact.is_in_encoding_group(client))
        } else {
            None
        };

        if let Some((_, encoded)) = self.cached.take() {
            self.turn.recycle(encoded);
        }
        self.per_message_load += self.encodings.saturating_sub(FREE_ENCODINGS);
        served
    }

    fn is_suppressed_echo(&self, client: &Client) -> bool {
        !self.publisher.echo && self.publisher.client.is_some_and(|p| p.key == client.key)
    }

    /// Returns `true` if the format of `client` skips the message at index `n`.
    fn is_withheld(&self, client: &Client, n: usize) -> bool {
        self.has_monitor_alert
            && client.format().skips_monitor_alerts
            && is_monitor_alert(self.header.common.channel, self.items[n].headers)
    }

    fn is_cached(&self, key: &EncodingKey<'a>) -> bool {
        self.cached
            .as_ref()
            .is_some_and(|(cached_key, _)| cached_key == key)
    }

    /// Encodes a range of messages into the cache, unless it is already there. Large payloads are
    /// included by reference if the format allows it.
    fn encode(&mut self, key: EncodingKey<'a>) {
        if self.is_cached(&key) {
            return;
        }
        if let Some((_, encoded)) = self.cached.take() {
            self.turn.recycle(encoded);
        }

        self.encodings += usize::from(key.range.start == 0);
        let header = self.header.for_subscription(key.via, key.number);
        let mut block = self.turn.new_block();
        let mut remaining = key.range.clone();
        if self.publisher.receive_buffer.is_none() {
            header.encode(
                self.items,
                std::mem::take(&mut remaining),
                key.format,
                block.buffer_mut(),
            );
        }
        for n in remaining {
            let message = header.message(n, &self.items[n], key.format);
            // Check the length first, because checking whether the payload needs escaping is more
            // expensive.
            let buffer = self
                .publisher
                .receive_buffer
                .filter(|r| r.should_share(message.payload.len()));
            let shared = buffer
                .zip(key.format.zero_copy)
                .and_then(|(buffer, zero_copy)| {
                    let payload = (zero_copy.payload)(&message)?;
                    Some((zero_copy, payload, buffer.share(payload)?))
                });
            match shared {
                Some((zero_copy, payload, shared)) => {
                    let offset = (zero_copy.encode_envelope)(
                        &message,
                        header.number,
                        payload.len(),
                        block.buffer_mut(),
                    );
                    block.insert(offset, shared.bytes);
                }
                None => (key.format.encode_message)(&message, header.number, block.buffer_mut()),
            }
        }
        self.turn.consume_budget(block.buffer_mut().len());

        self.cached = Some((key, EncodedBlock::new(block)));
    }

    /// Queues the cached encoding to a client.
    #[inline]
    fn deliver_cached(&mut self, client: &Arc<Client>, messages: u64) -> bool {
        let Some((_, encoded)) = &self.cached else {
            return false;
        };
        self.turn.send_to_client(client, encoded, messages)
    }

    /// Encodes the batch directly into the outbox of an encoding group's only subscriber.
    fn deliver_unshared(&mut self, client: &Arc<Client>, format: &Format, header: BatchHeader<'_>) {
        let items = self.items;
        let queued = self.turn.write(client, items.len() as u64, |out| {
            header.encode(items, 0..items.len(), format, out)
        });
        self.receivers += u64::from(queued);
        self.encodings += usize::from(format.filter.is_some());
    }

    /// Delivers the batch to filtered streams, encoding each message once per format instead of
    /// once per filter.
    #[cold]
    fn deliver_filtered(
        &mut self,
        mut streams: Vec<(&'static Format, u64, &Arc<Client>)>,
        via: Option<&'a str>,
    ) {
        streams.sort_by_key(|(format, ..)| std::ptr::from_ref(*format));
        let header = self.header;
        let items = self.items;
        for (n, item) in items.iter().enumerate() {
            for &(format, number, client) in &streams {
                if format
                    .filter
                    .is_some_and(|passes| passes(number, &header.message(n, item, format)))
                {
                    self.encode(EncodingKey {
                        format,
                        number: 0,
                        via,
                        range: n..n + 1,
                    });
                    self.deliver_cached(client, 1);
                }
            }
        }
        self.receivers += streams.len() as u64;
        self.per_message_load += streams.len();
    }

    /// Delivers very large messages. Each is sent as a prefix written by the handler, followed by a
    /// body that all handlers share.
    ///
    /// Returns whether any message was queued, or `None` if the messages must be delivered in the
    /// ordinary way.
    fn deliver_large_messages(
        &mut self,
        client: &Arc<Client>,
        handler: &dyn Handler,
        range: Range<usize>,
        is_unshared: bool,
    ) -> Option<bool> {
        let items = self.items;
        if is_unshared
            || !*self
                .has_large_message
                .get_or_insert_with(|| has_message_at_least(items, MIN_BYTES_FOR_SHARED_BODY))
        {
            return None;
        }
        let (count, number) = handler.on_large_messages(range.len())?;
        if count == 0 || !client.outbox.is_open() {
            return Some(false);
        }

        let format = client.format();
        let mut block = Block::default();
        for n in range.take(count) {
            let shared_encoding = self
                .large_encodings
                .entry((format, number, n))
                .or_insert_with(|| {
                    let mut encoded = Vec::new();
                    (format.encode_message)(
                        &self.header.message(n, &items[n], format),
                        number,
                        &mut encoded,
                    );
                    self.turn.consume_budget(encoded.len());
                    encoded.into_boxed_slice().into()
                });
            let rest = shared_encoding
                .slice(handler.rewrite_prefix(shared_encoding, block.buffer_mut())..);
            if rest.len() < MIN_SHARED_LEN {
                block.buffer_mut().extend_from_slice(&rest);
            } else {
                let offset = block.buffer_mut().len();
                block.insert(offset, rest);
            }
        }
        self.turn.consume_budget(block.buffer_mut().len());
        Some(
            self.turn
                .send_to_client(client, &EncodedBlock::new(block), count as u64),
        )
    }

    /// Delivers a range of messages to one member, through its handler if it has one. Returns
    /// `true` if any were queued.
    ///
    /// Set `is_unshared` if no other member is likely to need the same bytes.
    fn deliver_to_member(
        &mut self,
        member: &SubscriberEntry,
        mut range: Range<usize>,
        is_unshared: bool,
    ) -> bool {
        let client = &member.client;
        let format = member.client.format();
        let mut number = member.number;
        let header = self.header;
        let items = self.items;
        let message = |n| header.message(n, &items[n], format);
        if let Some(handler) = &member.handler {
            let publisher = self.publisher.client.map(|publisher| publisher.key);
            self.turn.consume_budget(SKIP_COST);
            if handler
                .filter()
                .is_some_and(|filter| !filter.passes(header.common.channel, self.turn))
            {
                return false;
            }
            if let Some(is_queued) =
                self.deliver_large_messages(client, &**handler, range.clone(), is_unshared)
            {
                return is_queued;
            }
            let with_id = |n| MessageRef {
                id: header.common.id.map(|first| first.offset_by(n)),
                ..message(n)
            };
            match handler.on_messages(&mut range.clone().map(with_id), publisher, self.turn) {
                HandlerAction::Deliver(0, _) => return false,
                HandlerAction::Deliver(count, handler_number) => {
                    (range.end, number) = (range.end.min(range.start + count), handler_number)
                }
                HandlerAction::Handled => {
                    self.per_message_load += usize::from(range.start == 0);
                    return true;
                }
            }
        }

        let count = range.len() as u64;
        if is_unshared && self.cached.is_none() && self.publisher.receive_buffer.is_none() {
            return self.turn.write(client, count, |out| {
                header
                    .for_subscription(None, number)
                    .encode(items, range, format, out)
            });
        }

        let key = EncodingKey {
            format,
            number,
            via: None,
            range,
        };
        // Avoid encoding for a closed outbox. A client with many subscriptions overflows after a
        // few copies of a large message.
        if !self.is_cached(&key) && !client.outbox.is_open() {
            return false;
        }
        self.encode(key);
        self.deliver_cached(client, count)
    }

    /// Delivers the messages that are not withheld from an ungrouped `member`. Returns `true` if any
    /// were queued.
    fn deliver_to_handler(&mut self, member: &SubscriberEntry, is_unshared: bool) -> bool {
        if !self.has_monitor_alert {
            return self.deliver_to_member(member, 0..self.items.len(), is_unshared);
        }
        // A batch that was read from the database can also have other messages.
        let mut is_queued = false;
        for n in 0..self.items.len() {
            if !self.is_withheld(&member.client, n) {
                is_queued |= self.deliver_to_member(member, n..n + 1, is_unshared);
            }
        }
        is_queued
    }

    /// Delivers the batch to the ungrouped subscribers for which `needs_copy` returns `true`,
    /// encoding it once per encoding group.
    fn deliver_ungrouped(
        &mut self,
        subscribers: &Subscribers,
        via: Option<&'a str>,
        mut needs_copy: impl FnMut(&Client) -> bool,
    ) {
        if self.audience.is_some_and(|audience| !audience.ungrouped) {
            return;
        }
        if self.groups_only {
            // Deliver nothing, but let `needs_copy` record these clients. They receive the batch
            // separately, so groups must not select them.
            for client in subscribers
                .encoding_groups()
                .iter()
                .flat_map(|group| group.clients.values())
            {
                needs_copy(client);
            }
            return;
        }

        let members = subscribers.with_handler();
        let is_unshared = members.len() == 1;
        for member in members {
            let queued = !self.is_suppressed_echo(&member.client)
                && self.deliver_to_handler(member, is_unshared);
            self.receivers += u64::from(queued);
        }

        let items = self.items;
        let mut filtered = Vec::new();
        for &EncodingGroup {
            format,
            number,
            ref clients,
        } in subscribers.encoding_groups()
        {
            if number != 0
                && format.filter.is_some()
                && has_message_at_least(items, MIN_BYTES_FOR_SHARED_FILTERING)
            {
                let clients = clients
                    .values()
                    .filter(|client| !self.is_suppressed_echo(client) && needs_copy(client));
                filtered.extend(clients.map(|client| (format, number, client)));
                continue;
            }
            // The text format omits the matching pattern (`via`), so all text clients can share one
            // encoding.
            let via = if *format == TEXT { None } else { via };
            // Encode lazily. When patterns overlap, the clients of most encoding groups already
            // have the batch.
            let mut is_encoded = false;
            for client in clients.values() {
                if self.is_suppressed_echo(client) || !needs_copy(client) {
                    self.turn.consume_budget(SKIP_COST);
                } else if clients.len() == 1 && self.publisher.receive_buffer.is_none() {
                    self.deliver_unshared(
                        client,
                        format,
                        self.header.for_subscription(via, number),
                    );
                } else {
                    if !std::mem::replace(&mut is_encoded, true) {
                        self.encode(EncodingKey {
                            format,
                            number,
                            via,
                            range: 0..self.items.len(),
                        });
                    }
                    let queued = self.deliver_cached(client, self.items.len() as u64);
                    self.receivers += u64::from(queued);
                }
            }
        }
        if !filtered.is_empty() {
            self.deliver_filtered(filtered, via);
        }
    }

    /// Delivers the batch when wildcard patterns match. Each client receives one copy, however many
    /// of its subscriptions match.
    ///
    /// The channel's own subscribers come first, so that their copy does not name a pattern in
    /// `via`.
    fn deliver_overlapping(
        &mut self,
        exact: Option<&Subscribers>,
        nodes: &'a [Arc<PatternNode>],
    ) -> ServedGroups {
        if let Some(exact) = exact {
            self.deliver_ungrouped(exact, None, |_| true);
        }

        let guards: Vec<_> = nodes.iter().map(|node| node.subscribers.read()).collect();
        self.turn.consume_budget(SKIP_COST * guards.len());
        let sources: SmallVec<[&Subscribers; 4]> = exact
            .into_iter()
            .chain(guards.iter().map(|g| &**g))
            .collect();
        let has_groups = sources
            .iter()
            .any(|subscribers| !subscribers.groups().is_empty());
        let is_exact_subscriber =
            |client: &Client| exact.is_some_and(|exact| exact.is_in_encoding_group(client));

        let mut seen = ClientKeys::default();
        for (node, subscribers) in nodes.iter().zip(&guards) {
            let skip_dedup = nodes.len() == 1 && !has_groups;
            let needs_copy = |client: &Client| {
                !is_exact_subscriber(client) && (skip_dedup || seen.insert(client.key))
            };
            self.deliver_ungrouped(subscribers, Some(node.pattern.as_str()), needs_copy);
        }
        self.deliver_to_groups(&sources, |client| {
            is_exact_subscriber(client) || seen.contains(&client.key)
        })
    }

    /// Delivers each message to one member of each group, skipping clients that already receive it.
    ///
    /// Groups with the same name count as one, even if their members subscribed to different
    /// patterns.
    fn deliver_to_groups(
        &mut self,
        sources: &[&Subscribers],
        already_receives: impl Fn(&Client) -> bool,
    ) -> ServedGroups {
        if sources
            .iter()
            .all(|subscribers| subscribers.groups().is_empty())
        {
            return None;
        }

        let mut served = HashSet::default();
        let mut by_name: IndexMap<&str, SmallVec<[&QueueGroup; 1]>, foldhash::fast::RandomState> =
            IndexMap::default();
        for group in sources.iter().flat_map(|subscribers| subscribers.groups()) {
            if group.consumer_group.is_some() {
                // Jobs are enqueued by the server that accepted the message.
                if self.audience.is_none() && self.publisher.scope != DeliveryScope::Transient {
                    self.receivers += 1;
                    self.per_message_load += 1;
                    self.consumer_groups += 1;
                }
            } else if self.audience.is_none_or(|it| it.has_group(&group.name)) {
                by_name.entry(&group.name).or_default().push(group);
            }
        }

        let skipped = Cell::new(0);
        // Marks the groups that have no eligible member left.
        let mut exhausted = vec![false; by_name.len()];
        for n in 0..self.items.len() {
            for (groups, is_exhausted) in by_name.values().zip(&mut exhausted) {
                if *is_exhausted {
                    continue;
                }
                let skip = |member: &SubscriberEntry| {
                    let client = &member.client;
                    let handler = &member.handler;
                    let is_unavailable = || {
                        handler.as_ref().map_or_else(
                            || already_receives(client),
                            |handler| !handler.has_capacity(),
                        )
                    };
                    let acl = handler.as_ref().and_then(|handler| handler.filter());
                    let skip = self.is_suppressed_echo(client)
                        || !client.outbox.is_open()
                        || self.is_withheld(client, n)
                        || is_unavailable()
                        || acl
                            .is_some_and(|acl| !acl.passes(self.header.common.channel, self.turn));
                    skipped.set(skipped.get() + usize::from(skip));
                    skip
                };
                let Some(member) = select_member(groups, skip) else {
                    *is_exhausted = !self.has_monitor_alert;
                    continue;
                };
                if self.deliver_to_member(member, n..n + 1, by_name.len() == 1)
                    && !served.contains(&groups[0].name)
                {
                    served.insert(groups[0].name.clone());
                }
            }
        }

        self.turn.consume_budget(SKIP_COST * skipped.get());
        self.per_message_load +=
            by_name.len() + skipped.get() / SKIPS_PER_DELIVERY / self.items.len().max(1);
        self.receivers += served.len() as u64;
        Some(served)
    }
}
