//! Publishing. The messages of every protocol come through here.

use super::context::{ask, payload, Asker, Caller, Outcome, Server};
use super::durable::{Ack, Durable};
use super::enqueue::Enqueue;
use super::idempotency::scoped;
use crate::cluster::questions::{Question, TakenThere};
use crate::services::Asked;
use futures::future::{BoxFuture, FutureExt};
use hubbub_hub::buffers::Received;
use hubbub_hub::check_size;
use hubbub_hub::once::{Keys, Part, Taken};
use hubbub_hub::{Batch, Channel, CommitReceipt, Hub, Item, Now, Published, Publisher, Reach};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::command::{Command, Value};
use hubbub_shared::message::{Headers, Message};
use hubbub_shared::names::{channel_str, ClientName};
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::{Done, PublishedReply, Reply};
use hubbub_store::repository::queue::{self, Lease};
use hubbub_store::repository::sessions::{Change, Fence};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// Permission to publish to a channel. Protocols keep the last one, so that a publish costs one comparison.
#[derive(Clone)]
pub struct Grant {
    channel: Arc<Channel>,
    /// The caller's rights then: see [`crate::access::Access::stamp`].
    stamp: u64,
    /// The longest run that the caller's rate limit allows.
    max_run: usize,
}

impl Grant {
    /// The channel's name.
    #[inline]
    pub fn name(&self) -> &str {
        &self.channel.name
    }

    /// Returns whether the channel is durable.
    pub(super) fn is_durable(&self) -> bool {
        self.channel.is_durable()
    }

    /// Whether both are for the same channel.
    #[inline]
    pub fn is_for(&self, other: &Grant) -> bool {
        Arc::ptr_eq(&self.channel, &other.channel)
    }
}

/// Messages that a client publishes to one channel together.
#[derive(Clone, Copy)]
pub struct Messages<'a> {
    /// The messages.
    pub items: &'a [Item<'a>],
    /// Whether the publisher receives them too, if it is subscribed.
    pub echo: bool,
    /// The buffer that contains the payloads, if large ones may be kept without a copy.
    pub received: Option<&'a Received>,
    /// Receives the failure of any commit that they depend on.
    pub receipt: Option<&'a CommitReceipt>,
    /// Changes of the publisher's MQTT session, to commit with the messages. Only a durable channel applies them.
    pub session: Option<&'a (Fence, Vec<Change>)>,
    /// Who gets them.
    pub reach: Reach,
}

impl<'a> Messages<'a> {
    /// Messages that their publisher receives too.
    pub fn new(items: &'a [Item<'a>]) -> Messages<'a> {
        Messages { items, echo: true, received: None, receipt: None, session: None, reach: Reach::Cluster }
    }
}

/// The pending result of [`Server::publish_message`]: the message's position, or `None` if another consumer has taken over the
/// job and nothing was published.
pub type Receipt = BoxFuture<'static, Result<Option<Published>, Refusal>>;

/// The state of a run that was accepted.
enum Accepted {
    /// It was delivered.
    Delivered(Published),
    /// It was delivered, and its publisher gets the replies once its jobs are committed.
    Enqueuing(Published),
    /// It is delivered, and its publisher gets the replies, once it is committed.
    Committing,
}

impl Accepted {
    /// Returns the result, if the publisher gets it at once.
    fn reply(&self) -> Option<Published> {
        match self {
            Accepted::Delivered(published) => Some(*published),
            Accepted::Enqueuing(_) | Accepted::Committing => None,
        }
    }
}

/// What became of some messages of a run. Nothing yet, if they are on their way to the disk.
pub type Answered = (Range<usize>, Result<Option<Taken>, Refusal>);

impl Server {
    /// Checks whether a caller may publish to a channel. The channel is created if it does not exist.
    pub fn authorize(&self, caller: &Caller, name: &str, now: Now) -> Result<Grant, Refusal> {
        let bare = name.strip_prefix('#').unwrap_or(name);
        let stamp = self.access.stamp(caller.login.as_ref());
        if let Err(refusal) = caller.may(Right::Write, Kind::Channel, bare, &self.access) {
            channel_str(name)?;
            return Err(refusal);
        }
        self.require_admitted(caller.client.as_ref())?;
        self.hub.channels.admit_publish(bare)?;
        let channel = self.hub.channels.open_for(name, 0, || self.tenant_of(caller), now)?;
        Ok(Grant { channel, stamp, max_run: caller.max_run() })
    }

    /// The same for an existing channel, given its exact name. `None` if there is none, or the caller may not
    /// publish to it.
    #[inline]
    pub fn authorize_existing(&self, caller: &Caller, name: &str) -> Option<Grant> {
        let stamp = self.access.stamp(caller.login.as_ref());
        caller.may(Right::Write, Kind::Channel, name, &self.access).ok()?;
        Some(Grant { channel: self.hub.channels.find(name)?, stamp, max_run: caller.max_run() })
    }

    /// How many messages may be published together.
    #[inline]
    pub fn max_run(&self, grant: &Grant) -> usize {
        /// Bytes that a format adds to a payload at most: channel, sender, origin, id and time.
        const ENVELOPE: usize = 512;
        // A run is queued whole, and an MQTT publish with a topic alias has only eight bytes.
        let fitting = self.hub.limits.max_queue.div_ceil(4 * ENVELOPE);
        self.hub.channels.max_run(&grant.channel).min(fitting).min(grant.max_run)
    }

    /// Publishes a run of messages with keys. Those that were taken before are answered as the first time, and not
    /// published again. Returns what became of each part of the run. `acks` are the replies that a part needs if it is
    /// committed to disk first: there is no result yet.
    pub fn publish_once(
        &self,
        caller: &Caller,
        grant: &Grant,
        messages: Messages<'_>,
        once: &[Keys<'_>],
        acks: impl Fn(&Range<usize>) -> Vec<Ack>,
        batch: &mut Batch,
    ) -> Vec<Answered> {
        let scope = self.key_scope(caller);
        let once: &[Keys<'_>] = &once.iter().map(|keys| scoped(&scope, keys)).collect::<Vec<_>>();
        // Held until the messages are published, so that the same key on another thread waits.
        let mut known = self.hub.once.lock();
        let parts = known.parts(grant.name(), once, messages.items.len(), batch.now.instant);
        let publish = |Part { messages: part, taken }| {
            let keys: Vec<_> = once.iter().filter_map(|keys| keys.within(&part)).collect();
            let messages = Messages { items: &messages.items[part.clone()], ..messages };
            if let Some(taken) = taken {
                let channel = &grant.channel;
                let groups =
                    if channel.is_durable() { 0 } else { self.hub.groups.matching(&channel.name).0.len() };
                if groups == 0 {
                    return (part, Ok(Some(taken)));
                }
                // The first attempt was delivered, but may have failed to enqueue its jobs.
                keys.iter().for_each(|keys| known.renew(grant.name(), keys, batch.now.instant));
                let publisher = Publisher {
                    client: caller.client.as_ref(),
                    receipt: messages.receipt,
                    once: &keys,
                    ..Publisher::named(caller.name.as_str(), Reach::Cluster)
                };
                let submitted =
                    caller.may(Right::Write, Kind::Channel, &channel.name, &self.access).and_then(|()| {
                        Enqueue::new(
                            &channel.name,
                            &publisher,
                            messages.items,
                            taken,
                            acks(&part),
                            groups,
                            batch,
                        )
                        .repeated(&self.hub)
                        .submit(self)
                    });
                return (part, submitted.map(|()| None));
            }

            let accepted = self.publish_keyed(caller, grant, messages, &keys, || acks(&part), batch);
            let taken = |published| Taken { origin: None, published };
            if let Ok(Accepted::Delivered(published) | Accepted::Enqueuing(published)) = accepted {
                known.note(grant.name(), &keys, &taken(published), batch.now.instant);
            }
            (part, accepted.map(|accepted| accepted.reply().map(taken)))
        };
        parts.into_iter().map(publish).collect()
    }

    /// Asks the other servers for what they took under a key and those that follow it, before a message is published
    /// that may have been taken there. The answers go into this server's table. Returns false if there is nobody to
    /// ask.
    pub fn ask_who_took(&self, caller: &Caller, grant: &Grant, keys: &Keys<'_>, batch: &mut Batch) -> bool {
        // Those that cannot be reached cannot tell either.
        let to = Asked { missing: Vec::new(), ..self.cluster.everyone() };
        if to.servers.is_empty() {
            return false;
        }
        let keys = scoped(&self.key_scope(caller), keys);
        let (channel, stem, number) = (grant.name().to_owned(), keys.stem.into_owned(), keys.number);
        let question = Question::Once { channel: channel.clone(), stem: stem.clone(), number };
        // Without an id, the reply is not sent.
        let asker = Asker { server: self, caller, id: None, batch };
        let asked = ask(asker, &question, to, move |from| {
            let answers = from.answers.iter().flatten();
            let rows = answers.filter_map(|answer| serde_json::from_str::<Vec<TakenThere>>(answer).ok());
            let mut rows: Vec<_> = rows.flatten().collect();
            // Only the server that took a message has counted all of its subscribers.
            rows.sort_by_key(|row| !row.is_own);
            let mut known = from.hub.once.lock();
            for TakenThere { number, count, origin, seq, id, subscribers, .. } in rows {
                let published = Published { first_seq: seq, first_id: id, receivers: subscribers };
                let taken = Taken { origin: Some(origin.into()), published };
                let Ok(count) = usize::try_from(count) else { continue };
                let keys = Keys { at: 0, count, stem: stem.as_str().into(), number };
                known.learn(&channel, &keys, &taken, from.batch.now.instant);
            }
            Ok(Reply::Done(Done { said: String::new() }))
        });
        asked.is_ok()
    }

    /// Publishes a run of messages. If the channel is durable or has a consumer group, there is no result yet: the publisher
    /// gets the replies in `acks` when the messages or their jobs are on disk.
    pub fn publish(
        &self,
        caller: &Caller,
        grant: &Grant,
        messages: Messages<'_>,
        acks: impl FnOnce() -> Vec<Ack>,
        batch: &mut Batch,
    ) -> Result<Option<Published>, Refusal> {
        self.publish_keyed(caller, grant, messages, &[], acks, batch).map(|accepted| accepted.reply())
    }

    /// Authorizes and publishes one message for a caller that needs no connection.
    ///
    /// `completes` is a job that this publish completes. On a durable channel it is acknowledged in the same transaction, so
    /// the message is published exactly once. Otherwise it is acknowledged after delivery.
    ///
    /// # Errors
    /// Fails at once if the caller may not publish this. The future fails with `storage`.
    pub fn publish_message(
        &self,
        caller: &Caller,
        channel: &str,
        message: &Message<'_>,
        completes: Option<Lease>,
        batch: &mut Batch,
    ) -> Result<Receipt, Refusal> {
        message.reply.as_deref().map(channel_str).transpose()?;
        let (grant, item) = (self.authorize(caller, channel, batch.now)?, message.item());
        check_size(item.payload, item.headers, &self.hub.limits)?;
        self.publish_authorized(&grant.channel, &caller.name, item, completes, batch)
    }

    /// Like [`Server::publish_message`], for a message of the hub itself or one that is authorized already.
    pub(super) fn publish_authorized(
        &self,
        channel: &Arc<Channel>,
        from: &ClientName,
        item: Item<'_>,
        completes: Option<Lease>,
        batch: &mut Batch,
    ) -> Result<Receipt, Refusal> {
        let publisher = Publisher::named(from.as_str(), Reach::Cluster);
        if channel.is_durable() {
            let run = Durable::new(channel, &publisher, from, &[item], Vec::new(), batch.stamp);
            return Ok(run.commit(completes, self).boxed());
        }

        let items = [item];
        batch.matched_groups = 0;
        let published = deliver(&self.hub, channel, &publisher, &items, batch)?;
        if batch.matched_groups > 0 {
            let (taken, groups) = (Taken { origin: None, published }, batch.matched_groups);
            let jobs = Enqueue::new(&channel.name, &publisher, &items, taken, Vec::new(), groups, batch);
            return Ok(jobs
                .commit(completes, self)
                .map(move |result| result.map(|()| Some(published)))
                .boxed());
        }
        Ok(self.receipt(Some(published), completes))
    }

    /// Returns the receipt of a publish that has no commit of its own. It waits until the job that it `completes` is deleted.
    pub(super) fn receipt(&self, published: Option<Published>, completes: Option<Lease>) -> Receipt {
        let acked = completes
            .zip(self.store.as_ref())
            .map(|(lease, store)| store.transact_relaxed(move |sql| queue::ack(sql, &[lease])));
        async move {
            if let Some(acked) = acked {
                acked.await?;
            }
            Ok(published)
        }
        .boxed()
    }

    #[inline]
    fn publish_keyed(
        &self,
        caller: &Caller,
        grant: &Grant,
        messages: Messages<'_>,
        once: &[Keys<'_>],
        acks: impl FnOnce() -> Vec<Ack>,
        batch: &mut Batch,
    ) -> Result<Accepted, Refusal> {
        if grant.stamp != self.access.stamp(caller.login.as_ref()) {
            let again = self.authorize(caller, grant.name(), batch.now)?;
            return self.publish_keyed(caller, &again, messages, once, acks, batch);
        }
        // Authorizing has a cost too, which only the clock shows.
        batch.ran_command();
        let Messages { items, echo, received, receipt, session, reach } = messages;
        items.iter().try_for_each(|item| check_size(item.payload, item.headers, &self.hub.limits))?;
        let size = |item: &Item<'_>| {
            item.payload.len() + item.headers.map_or(0, str::len) + item.reply.as_deref().map_or(0, str::len)
        };
        let bytes = || items.iter().map(size).sum();
        caller.spend(items.len(), bytes, batch.now)?;
        let client = caller.client.as_ref();
        let publisher = Publisher {
            name: caller.name.as_str(),
            client,
            receipt,
            echo,
            received,
            once,
            reach,
            committed: None,
        };
        if let Some(client) = client {
            // Only the client's own task changes it.
            let before = client.messages_in.load(Ordering::Relaxed);
            client.messages_in.store(before + items.len() as u64, Ordering::Relaxed);
        }
        batch.matched_groups = 0;
        let published = if grant.channel.is_special() {
            // It may have been removed, and made again as a durable one.
            let tenant = || self.tenant_of(caller);
            let channel = self.hub.channels.open_for(grant.name(), items.len(), tenant, batch.now)?;
            if channel.is_durable() && reach != Reach::Live {
                let run = Durable::new(&channel, &publisher, &caller.name, items, acks(), batch.stamp);
                // Only publishes with keys are retried, and only a retry opens the fence again.
                let fence = caller.fence.clone().filter(|_| !once.is_empty());
                return run
                    .behind(fence)
                    .with_session(session.cloned())
                    .submit(self)
                    .map(|()| Accepted::Committing);
            }
            deliver(&self.hub, &channel, &publisher, items, batch)?
        } else {
            deliver(&self.hub, &grant.channel, &publisher, items, batch)?
        };
        if batch.matched_groups == 0 {
            return Ok(Accepted::Delivered(published));
        }

        let (taken, groups) = (Taken { origin: None, published }, batch.matched_groups);
        Enqueue::new(&grant.channel.name, &publisher, items, taken, acks(), groups, batch).submit(self)?;
        Ok(Accepted::Enqueuing(published))
    }
}

/// Publishes messages whose publisher has the rights for that.
#[inline]
pub(super) fn deliver(
    hub: &Hub,
    channel: &Arc<Channel>,
    publisher: &Publisher<'_>,
    items: &[Item<'_>],
    batch: &mut Batch,
) -> Result<Published, Refusal> {
    hub.publish(channel, publisher, items, batch)
}

/// Publishes one message, for callers that send one at a time.
pub fn publish_one(
    server: &Server,
    caller: &Caller,
    command: &Command<'_>,
    reach: Reach,
    batch: &mut Batch,
) -> Result<Outcome, Refusal> {
    let message = message(command)?;
    let grant = server.authorize(caller, &command.required("channel")?, batch.now)?;
    let items = [message.item()];
    let acks = || vec![Ack { n: 0, id: command.id.map(Box::from) }];
    let messages = Messages { reach, ..Messages::new(&items) };
    let published = match command.text("once")? {
        None => server.publish(caller, &grant, messages, acks, batch)?,
        Some(key) => {
            let once = [Keys::new(key, 0)?];
            let mut parts = server.publish_once(caller, &grant, messages, &once, |_| acks(), batch);
            parts.pop().map_or(Ok(None), |(_, taken)| taken)?.map(|taken| taken.published)
        }
    };
    Ok(published.map_or(Outcome::Later, |published| {
        let Published { first_seq: seq, first_id: id, receivers: subscribers } = published;
        let common =
            server.hub.channels.tail.origin().filter(|_| grant.channel.is_durable() && reach != Reach::Live);
        let origin = common.map_or_else(|| server.hub.origin.clone(), ToString::to_string);
        Outcome::Reply(Reply::Published(PublishedReply { origin, seq, id, subscribers }))
    }))
}

/// Validates the arguments `data`, `headers` and `reply` of a command.
pub(super) fn message<'a>(command: &Command<'a>) -> Result<Message<'a>, Refusal> {
    let payload = payload(command, "data").ok_or_else(|| command.missing("data"))?;
    let headers = match command.value("headers") {
        None | Some(Value::Json("null")) => Headers::default(),
        Some(Value::Text(raw) | Value::Json(raw)) => Headers::parse(raw)?,
    };
    let reply = command.text("reply")?;
    reply.as_deref().map(channel_str).transpose()?;
    Ok(Message { payload: payload.into(), headers, reply })
}
