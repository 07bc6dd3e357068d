//! Publishing to durable channels. A run is committed to disk first; then it is delivered, and the publisher gets its
//! replies. If the disk refuses, nobody receives anything.

use super::context::Server;
use super::enqueue::matching_groups;
use super::publish::deliver;
use crate::engine::GroupJob;
use crate::store::{as_keep, as_stored, Job};
use hubbub_hub::groups::GroupId;
use hubbub_hub::once::{Keys, Taken};
use hubbub_hub::tail::LocalPublisher;
use hubbub_hub::{
    memory, Accepted, Batch, Channel, Client, CommitReceipt, Committed, Hub, Item, Now, Past, PendingCommand,
    Published, Publisher, Reach, Stamp,
};
use hubbub_shared::encoding::{Out, PublishedRef};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::channels;
use hubbub_store::repository::queue::{self, Lease};
use hubbub_store::repository::sessions::{self, Change, Fence};
use hubbub_store::{self as store, Adds, Error, Transaction};
use std::ops::Range;
use std::sync::Arc;

/// A reply to one message of a run, with the id of its command.
#[derive(Clone)]
pub struct Ack {
    /// The index of the message.
    pub n: usize,
    /// The id; text commands have none.
    pub id: Option<Box<str>>,
}

/// A run on its way to the disk.
#[derive(Clone)]
pub struct Durable {
    channel: Arc<Channel>,
    from: ClientName,
    client: Option<Arc<Client>>,
    pending: Option<PendingCommand>,
    echo: bool,
    messages: Past,
    keys: Vec<Keys<'static>>,
    acks: Vec<Ack>,
    /// The id of the first message. The transaction assigns it.
    first_id: MessageId,
    at: Stamp,
    /// What the disk has made of it.
    parts: Vec<Part>,
    /// The consumer groups for which its transaction has enqueued jobs.
    groups: Vec<GroupId>,
    /// A job to acknowledge in the same transaction. Nothing is published if its lease is no longer valid.
    completes: Option<Lease>,
    /// Changes of the publisher's MQTT session for the same transaction. The run is refused if the session was taken over.
    session: Option<(Fence, Vec<Change>)>,
    fence: Option<CommitReceipt>,
    /// Receives the result of a run with one message.
    receipt: Option<async_channel::Sender<Result<Option<Published>, Refusal>>>,
}

/// Consecutive messages of a run.
#[derive(Clone)]
struct Part {
    messages: Range<usize>,
    /// Whether they were committed before, under the same keys.
    is_repeated: bool,
    first_seq: u64,
    first_id: MessageId,
    /// The position of the durable message before them.
    previous: u64,
}

impl Durable {
    /// Packs a run.
    pub fn new(
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        from: &ClientName,
        items: &[Item<'_>],
        acks: Vec<Ack>,
        at: Stamp,
    ) -> Durable {
        let first_id = MessageId::default();
        Durable {
            channel: channel.clone(),
            from: from.clone(),
            client: publisher.client.cloned(),
            pending: publisher.pending(),
            echo: publisher.echo,
            messages: Past::pack(publisher.name, items, first_id, at.unix_ms()),
            keys: publisher.once.iter().map(Keys::to_owned).collect(),
            acks,
            first_id,
            at,
            parts: Vec::new(),
            groups: Vec::new(),
            completes: None,
            session: None,
            fence: None,
            receipt: None,
        }
    }

    /// Makes the run fail if an earlier one with the same fence does.
    pub fn behind(self, fence: Option<CommitReceipt>) -> Durable {
        Durable { fence, ..self }
    }

    /// Commits changes of the publisher's MQTT session together with the run.
    pub fn with_session(self, session: Option<(Fence, Vec<Change>)>) -> Durable {
        Durable { session, ..self }
    }

    /// Queues a run of one message, and returns its receipt after the commit: `None` if the lease `completes` was lost.
    pub fn commit(
        self,
        completes: Option<Lease>,
        server: &Server,
    ) -> impl std::future::Future<Output = Result<Option<Published>, Refusal>> + Send + 'static {
        let (sender, receipt) = async_channel::bounded(1);
        let submitted = Durable { completes, receipt: Some(sender), ..self }.submit(server);
        async move {
            submitted?;
            receipt.recv().await.unwrap_or(Ok(None))
        }
    }

    /// The same without its publisher, who is told that nobody knows what became of it.
    pub fn unanswered(&self) -> Durable {
        Durable { client: None, pending: None, echo: true, acks: Vec::new(), receipt: None, ..self.clone() }
    }

    /// Queues the run for the database writer.
    pub fn submit(self, server: &Server) -> Result<(), Refusal> {
        let Some(store) = server.store.as_ref().filter(|_| server.hub.channels.tail.origin().is_some())
        else {
            let message = format!("{} is kept on disk, and this server has no database", self.channel.name);
            return Err(Refusal::new(Code::Storage, message));
        };
        if !store.has_room(self.bytes()) {
            return Err(memory::refusal());
        }
        store.write(Box::new(self));
        Ok(())
    }

    /// Delivers the messages that are new, and replies to all.
    fn deliver(&self, hub: &Hub, batch: &mut Batch) -> Result<(), Refusal> {
        if self.session.is_some() && self.parts.is_empty() {
            return Err(Refusal::new(Code::NameTaken, "the session was taken over, or deleted"));
        }
        hub.groups.notify_filled(&self.groups);
        let items: Vec<Item<'_>> = self.messages.iter().map(|(_, record)| record.item).collect();
        for Part { messages, is_repeated, first_seq, first_id, previous } in &self.parts {
            let (first_seq, first_id) = (*first_seq, *first_id);
            let keys: Vec<Keys<'_>> = self.keys.iter().filter_map(|keys| keys.within(messages)).collect();
            let publisher = Publisher {
                name: self.from.as_str(),
                client: self.client.as_ref(),
                receipt: self.pending.as_ref().and_then(PendingCommand::receipt),
                echo: self.echo,
                received: None,
                once: &keys,
                reach: Reach::Cluster,
                committed: Some(Committed { first_seq, first_id, at: self.at, previous: *previous }),
            };
            let published = if *is_repeated {
                Published { first_seq, first_id, receivers: 0 }
            } else {
                deliver(hub, &self.channel, &publisher, &items[messages.clone()], batch)?
            };
            if !keys.is_empty() {
                let taken = Taken { origin: hub.channels.tail.origin().cloned(), published };
                let mut once = hub.once.lock();
                keys.iter().for_each(|keys| {
                    let taken = Taken { published: published.after(keys.at), ..taken.clone() };
                    once.learn(
                        &self.channel.name,
                        &Keys { at: 0, ..keys.clone() },
                        &taken,
                        batch.now.instant,
                    );
                });
            }
            self.reply(messages, published, hub, batch);
            if let Some(receipt) = &self.receipt {
                let _ = receipt.try_send(Ok(Some(published)));
            }
        }
        Ok(())
    }

    fn reply(&self, part: &Range<usize>, published: Published, hub: &Hub, batch: &mut Batch) {
        let Some(client) = &self.client else { return };
        for Ack { n, id } in self.acks.iter().filter(|ack| part.contains(&ack.n)) {
            let published = published.after(n - part.start);
            let reply = PublishedRef {
                origin: origin(hub),
                seq: published.first_seq,
                id: published.first_id,
                subscribers: published.receivers,
            };
            hub.tell(client, &Out::Published(id.as_deref(), &self.channel.name, reply), 0, batch);
        }
    }

    /// The messages that are on disk already, by their indexes.
    fn repeated(
        &self,
        transaction: &mut dyn Transaction,
    ) -> Result<Vec<(Range<usize>, store::Taken)>, Error> {
        let mut found = Vec::new();
        for keys in &self.keys {
            let numbers = keys.number..keys.number + keys.count as u64;
            for taken in transaction.taken(&self.channel.name, &keys.stem, numbers.clone())? {
                let from = numbers.start.max(taken.number);
                let to = numbers.end.min(taken.number + taken.count);
                let index = |number: u64| keys.at + (number - keys.number) as usize;
                let skipped = from - taken.number;
                let taken = store::Taken { seq: taken.seq + skipped, place: taken.place + skipped, ..taken };
                found.push((index(from)..index(to), taken));
            }
        }
        found.sort_by_key(|(messages, _)| messages.start);
        Ok(found)
    }

    fn refuse(&self, refusal: &Refusal, hub: &Hub, batch: &mut Batch) {
        let (Some(client), Some(pending)) = (&self.client, &self.pending) else { return };
        pending.fail(refusal);
        hub.channels.tail.lock().remove_publisher(self.first_id);
        let mut acks = self.acks.iter().peekable();
        for n in 0..self.messages.len() {
            let id = acks.next_if(|ack| ack.n == n).and_then(|ack| ack.id.as_deref());
            hub.refuse(client, id, refusal, batch);
        }
    }
}

impl Job for Durable {
    fn bytes(&self) -> usize {
        self.messages.memory()
    }

    fn fence(&self) -> Option<&CommitReceipt> {
        self.fence.as_ref()
    }

    fn adds(&self) -> Vec<Adds> {
        let key = |keys: &Keys<'_>| (keys.stem.to_string(), keys.number..keys.number + keys.count as u64);
        vec![Adds { channel: self.channel.name.to_string(), keys: self.keys.iter().map(key).collect() }]
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error> {
        self.parts.clear();
        if let Some(lease) = self.completes {
            if queue::ack(transaction, &[lease])? != [true] {
                return Ok(());
            }
        }
        if let Some((fence, changes)) = &self.session {
            // The new connection has not loaded these packet ids, so it publishes the messages when they are resent.
            if !sessions::apply(transaction, *fence, changes)? {
                return Ok(());
            }
        }
        let name = &self.channel.name;
        if !transaction.channel_state(name)?.is_durable {
            // Otherwise a server without the rule would take the channel for an ordinary one, and trim it.
            if let Some(rule) = hub.channels.rule(name) {
                channels::set_retention(transaction, &[(name, as_keep(rule))], i64::MAX)?;
            }
        }

        // The ids of a channel that has become durable must continue to ascend.
        let (history, mut previous) = (&hub.channels.history, transaction.last_position()?);
        history.observe(previous.max(transaction.last_place_of(name)?));
        self.first_id = MessageId::durable(history.next_id(Now::read().unix_ms, self.messages.len()).place);
        // A failover may have lost messages that were delivered. Their numbers are not used again.
        let floor = self.channel.durable_seq();

        let mut repeated = self.repeated(transaction)?.into_iter().peekable();
        let mut parts: Vec<Part> = Vec::new();
        let mut known_until = 0;
        self.groups = matching_groups(transaction, hub, name)?;
        let mut jobs = Vec::new();
        for (n, (_, record)) in self.messages.iter().enumerate() {
            if let Some((messages, taken)) = repeated.next_if(|(messages, _)| messages.start == n) {
                known_until = messages.end;
                let server = taken.server.unwrap_or(MessageId::DURABLE);
                let first_id = MessageId { place: taken.place, server };
                parts.push(Part { messages, is_repeated: true, first_seq: taken.seq, first_id, previous });
            }
            if n < known_until {
                continue;
            }
            let place = self.first_id.after(n).place;
            let record = store::Record {
                place,
                server: Some(MessageId::DURABLE),
                ..as_stored(0, origin(hub), &record)
            };
            let seq = transaction.append(name, floor, &record)?;
            if !self.groups.is_empty() {
                jobs.push(GroupJob::new(name, &store::Record { seq, ..record }, self.first_id.server));
            }
            match parts.last_mut().filter(|last| !last.is_repeated) {
                Some(last) => last.messages.end = n + 1,
                None => {
                    let first_id = self.first_id.after(n);
                    parts.push(Part {
                        messages: n..n + 1,
                        is_repeated: false,
                        first_seq: seq,
                        first_id,
                        previous,
                    });
                }
            }
            previous = place;
        }
        GroupJob::enqueue(transaction, &self.groups, &jobs)?;
        for part in parts.iter().filter(|part| !part.is_repeated) {
            for keys in self.keys.iter().filter_map(|keys| keys.within(&part.messages)) {
                let taken = store::Taken {
                    number: keys.number,
                    count: keys.count as u64,
                    seq: part.first_seq + keys.at as u64,
                    place: part.first_id.after(keys.at).place,
                    server: Some(MessageId::DURABLE),
                };
                transaction.note_taken(name, &keys.stem, &taken, self.at.unix_ms())?;
            }
        }
        if let Some(client) = self.client.clone().filter(|_| parts.iter().any(|part| !part.is_repeated)) {
            let positions = self.first_id.place..self.first_id.after(self.messages.len()).place;
            let publisher = LocalPublisher { positions, name: self.from.shared(), client, echo: self.echo };
            hub.channels.tail.lock().add_publisher(publisher);
        }
        self.parts = parts;
        Ok(())
    }

    fn each_run(&self, each: &mut dyn FnMut(&Accepted<'_>)) {
        let items: Vec<Item<'_>> = self.messages.iter().map(|(_, record)| record.item).collect();
        for Part { messages, first_id, .. } in self.parts.iter().filter(|part| !part.is_repeated) {
            let (channel, items, publisher) =
                (&*self.channel.name, &items[messages.clone()], self.client.as_ref());
            each(&Accepted { channel, first_id: *first_id, items, publisher, receipt: None });
        }
    }

    fn doubt(&self) -> Option<Box<dyn Job>> {
        Some(Box::new(Doubt(vec![self.unanswered()])))
    }

    fn finish(self: Box<Self>, result: Result<(), Refusal>, hub: &Hub, batch: &mut Batch) {
        if let Err(refusal) = result.and_then(|()| self.deliver(hub, batch)) {
            self.refuse(&refusal, hub, batch);
            if let Some(receipt) = &self.receipt {
                let _ = receipt.try_send(Err(refusal));
            }
        }
        if self.client.is_some() {
            // A draining server waits for this counter to change.
            hub.counters.replies.add(1);
        }
    }
}

/// Runs whose commit was not confirmed. If they were committed, they are delivered to the groups after all, which only the
/// accepting server serves.
pub struct Doubt(pub Vec<Durable>);

impl Job for Doubt {
    fn bytes(&self) -> usize {
        0
    }

    fn adds(&self) -> Vec<Adds> {
        self.0.iter().flat_map(Job::adds).collect()
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Hub) -> Result<(), Error> {
        for run in &mut self.0 {
            run.parts.retain(|part| !part.is_repeated);
            let Some(first) = run.parts.first() else { continue };
            // After a rollback, another server may have used the same position.
            let select = "SELECT 1 FROM message JOIN channel ON channel.id = message.channel
                WHERE server = 0 AND place = $1 AND name = $2 AND at_ms = $3 AND sender = $4";
            let (position, at_ms) = (first.first_id.place, run.at.unix_ms());
            if transaction
                .query_opt(select, &[&position, &&*run.channel.name, &at_ms, &run.from.as_str()])?
                .is_none()
            {
                run.parts.clear();
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>, result: Result<(), Refusal>, hub: &Hub, batch: &mut Batch) {
        self.0.into_iter().for_each(|run| Box::new(run).finish(result.clone(), hub, batch));
    }
}

/// Returns the `origin` of durable messages.
fn origin(hub: &Hub) -> &str {
    hub.channels.tail.origin().map_or(&hub.origin, |origin| origin)
}

/// Whether a shared database has all of a channel, so that no other server has to be asked.
pub fn is_shared(name: &str, hub: &Hub) -> bool {
    hub.channels.tail.origin().is_some() && hub.channels.retention(name).is_some()
}
