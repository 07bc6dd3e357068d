//! Commits the jobs of consumer groups for published messages.
//!
//! A durable channel enqueues in the transaction of its messages. A non-durable channel delivers first, and its publisher
//! then waits for [`Enqueue`].

use super::context::{Result, Server};
use super::durable::Ack;
use crate::engine::GroupJob;
use crate::store::{as_stored, Job};
use futures::channel::oneshot;
use hubbub_hub::groups::GroupId;
use hubbub_hub::once::{Keys, Taken};
use hubbub_hub::{memory, Batch, Hub, Item, Past, PendingCommand, Publisher};
use hubbub_shared::encoding::{Out, PublishedRef};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::groups;
use hubbub_store::repository::queue::{self, Lease, JOB_OVERHEAD};
use hubbub_store::{self as store, Adds, Error, Transaction};
use std::sync::Arc;

/// Returns the groups that cover a channel, including those that this server has not cached yet.
pub(super) fn matching_groups(
    transaction: &mut dyn Transaction,
    hub: &Hub,
    channel: &str,
) -> std::result::Result<Vec<GroupId>, Error> {
    let (cached, version) = hub.groups.matching(channel);
    if version == Some(transaction.groups_version()?) {
        return Ok(cached);
    }
    let covers = |group: &groups::Group| Pattern::parse(&group.pattern).is_ok_and(|it| it.matches(channel));
    Ok(groups::candidates(transaction, channel)?
        .into_iter()
        .filter(covers)
        .map(|group| group.queue)
        .collect())
}

/// The jobs of a run that was delivered on a non-durable channel.
pub(super) struct Enqueue {
    channel: Arc<str>,
    messages: Past,
    taken: Taken,
    /// The id of the first job. The others follow it.
    first_id: MessageId,
    /// They are committed with the jobs. A repeated publish thus enqueues exactly if its first attempt has not.
    keys: Vec<Keys<'static>>,
    publisher: Option<PendingCommand>,
    acks: Vec<Ack>,
    at_ms: i64,
    /// An estimate of the bytes to write, which bounds transactions and the writer's queue.
    bytes: usize,
    /// A job to acknowledge in the same transaction.
    completes: Option<Lease>,
    receipt: Option<oneshot::Sender<Result<()>>>,
    groups: Vec<GroupId>,
}

impl Enqueue {
    /// Packs a run that was published as `taken`, and matched so many `groups`.
    pub fn new(
        channel: &Arc<str>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        taken: Taken,
        acks: Vec<Ack>,
        groups: usize,
        batch: &Batch,
    ) -> Enqueue {
        let at_ms = batch.now.unix_ms;
        let messages = Past::pack(publisher.name, items, taken.published.first_id, at_ms);
        Enqueue {
            channel: channel.clone(),
            bytes: messages.memory() + JOB_OVERHEAD * items.len() * groups,
            messages,
            first_id: taken.published.first_id,
            taken,
            keys: publisher.once.iter().map(Keys::to_owned).collect(),
            publisher: publisher.pending(),
            acks,
            at_ms,
            completes: None,
            receipt: None,
            groups: Vec::new(),
        }
    }

    /// Gives the jobs of a repeated run new ids. Those in `taken` are only estimates, and a job is dropped if its group has one
    /// with the same id.
    pub fn repeated(self, hub: &Hub) -> Enqueue {
        Enqueue { first_id: hub.channels.history.next_id(self.at_ms, self.messages.len()), ..self }
    }

    /// Queues it for the database writer. The publisher gets its replies after the commit.
    pub fn submit(self, server: &Server) -> Result<()> {
        let store = &server.engine()?.store;
        if !store.has_room(self.bytes) {
            return Err(memory::refusal());
        }
        store.write(Box::new(self));
        Ok(())
    }

    /// Like [`Enqueue::submit`], for a publisher without a connection. Also acknowledges the job `completes`.
    pub fn commit(
        self,
        completes: Option<Lease>,
        server: &Server,
    ) -> impl std::future::Future<Output = Result<()>> + Send + 'static {
        let (sender, receipt) = oneshot::channel();
        let submitted = Enqueue { completes, receipt: Some(sender), ..self }.submit(server);
        async move {
            submitted?;
            receipt.await.unwrap_or_else(|_| Err(not_queued()))
        }
    }

    /// Stores the idempotency keys, and returns for each message whether its key was stored before.
    fn store_keys(&self, transaction: &mut dyn Transaction) -> std::result::Result<Vec<bool>, Error> {
        let mut is_repeated = vec![false; self.messages.len()];
        for keys in &self.keys {
            let numbers = keys.number..keys.number + keys.count as u64;
            let is_repeated = &mut is_repeated[keys.at..keys.at + keys.count];
            for taken in transaction.taken(&self.channel, &keys.stem, numbers.clone())? {
                for number in numbers.start.max(taken.number)..numbers.end.min(taken.number + taken.count) {
                    is_repeated[(number - keys.number) as usize] = true;
                }
            }

            let mut offset = 0;
            for run in is_repeated.chunk_by(|a, b| a == b) {
                if !run[0] {
                    let first = self.taken.published.after(keys.at + offset);
                    let taken = store::Taken {
                        number: keys.number + offset as u64,
                        count: run.len() as u64,
                        seq: first.first_seq,
                        place: first.first_id.place,
                        server: None,
                    };
                    transaction.note_taken(&self.channel, &keys.stem, &taken, self.at_ms)?;
                }
                offset += run.len();
            }
        }
        Ok(is_repeated)
    }

    fn reply(&self, pending: &PendingCommand, result: &Result<()>, hub: &Hub, batch: &mut Batch) {
        let client = pending.client();
        if let Err(refusal) = result {
            pending.fail(refusal);
            let mut acks = self.acks.iter().peekable();
            for n in 0..self.messages.len() {
                let id = acks.next_if(|ack| ack.n == n).and_then(|ack| ack.id.as_deref());
                hub.refuse(client, id, refusal, batch);
            }
            return;
        }

        for Ack { n, id } in &self.acks {
            let published = self.taken.published.after(*n);
            let reply = PublishedRef {
                origin: self.taken.origin.as_deref().unwrap_or(&hub.origin),
                seq: published.first_seq,
                id: published.first_id,
                subscribers: published.receivers,
            };
            hub.tell(client, &Out::Published(id.as_deref(), &self.channel, reply), 0, batch);
        }
    }
}

impl Job for Enqueue {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn adds(&self) -> Vec<Adds> {
        if self.keys.is_empty() {
            return Vec::new();
        }
        let key = |keys: &Keys<'_>| (keys.stem.to_string(), keys.number..keys.number + keys.count as u64);
        vec![Adds { channel: self.channel.to_string(), keys: self.keys.iter().map(key).collect() }]
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> std::result::Result<(), Error> {
        if let Some(lease) = self.completes {
            queue::ack(transaction, &[lease])?;
        }
        self.groups = matching_groups(transaction, hub, &self.channel)?;
        let is_repeated = self.store_keys(transaction)?;

        let (origin, first) = (self.taken.origin.as_deref().unwrap_or(&hub.origin), self.taken.published);
        let new = self.messages.iter().enumerate().filter(|(n, _)| !is_repeated[*n]);
        let jobs = new.map(|(n, (_, record))| {
            let record = as_stored(first.first_seq + n as u64, origin, &record);
            let MessageId { place, server } = self.first_id.after(n);
            GroupJob::new(&self.channel, &store::Record { place, ..record }, server)
        });
        GroupJob::enqueue(transaction, &self.groups, &jobs.collect::<Vec<_>>())
    }

    fn finish(self: Box<Self>, result: Result<()>, hub: &Hub, batch: &mut Batch) {
        let result = result.map_err(|_| not_queued());
        if result.is_ok() {
            hub.groups.notify_filled(&self.groups);
        }
        if let Some(pending) = &self.publisher {
            self.reply(pending, &result, hub, batch);
            // A draining server waits for this counter to change.
            hub.counters.replies.add(1);
        }
        if let Some(receipt) = self.receipt {
            let _ = receipt.send(result);
        }
    }
}

fn not_queued() -> Refusal {
    let message =
        "the message was delivered to live subscribers, but the database has not confirmed its jobs for \
        groups with ack=on; try again later, with the same key if it must not be delivered twice";
    Refusal::new(Code::Storage, message)
}
