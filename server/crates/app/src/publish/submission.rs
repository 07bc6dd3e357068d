//! The steps that all publishes with a commit share: submission to the database writer, idempotency
//! keys, and replies.

use crate::context::Server;
use futures::FutureExt;
use futures::future::BoxFuture;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::quota::memory;
use hubbub_broker::{
    Broker, Channel, Client, CloseReason, Item, PendingCommand, PublishOutcome, Publisher,
    RecordBuffer, Rfc3339, TurnContext,
};
use hubbub_cluster::ClusterView;
use hubbub_shared::encoding::{Outgoing, PublishedRef};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::WriteOp;
use hubbub_store::queue::Lease;
use hubbub_store::{DedupRecord, Error, Transaction, WriteIntent};
use std::ops::Range;
use std::sync::Arc;

/// The pending result of [`Server::publish_message`].
///
/// Resolves to `None` if nothing was published, because another consumer has taken over the
/// message's job, or because its author's precondition does not hold.
pub type PublishFuture = BoxFuture<'static, Result<Option<PublishOutcome>, ProtocolError>>;

/// The messages of a batch that the publisher expects an acknowledgment for.
#[derive(Clone, Copy)]
pub enum Acks<'a> {
    /// All of them, each with this command ID. Text commands have none.
    All(Option<&'a str>),
    /// Those with these indexes, which ascend, each with its own command ID.
    ById(&'a [(usize, &'a str)]),
}

impl<'a> Acks<'a> {
    /// Calls `visit` for each acknowledged message in `range`, with its index within the range and
    /// its command ID.
    #[inline]
    pub fn for_each(self, range: Range<usize>, mut visit: impl FnMut(usize, Option<&'a str>)) {
        match self {
            Acks::All(id) => (0..range.len()).for_each(|index| visit(index, id)),
            Acks::ById(ids) => {
                for (index, id) in ids_within(ids, &range) {
                    visit(index - range.start, Some(id));
                }
            }
        }
    }

    /// Returns the number of acknowledged messages in `range`.
    #[inline]
    pub fn count(self, range: &Range<usize>) -> usize {
        match self {
            Acks::All(_) => range.len(),
            Acks::ById(ids) => ids_within(ids, range).len(),
        }
    }

    /// Copies the acknowledgments of the messages in `range`, for use after their commit.
    pub(super) fn to_pending(self, range: Range<usize>) -> Vec<PendingAck> {
        let mut pending = Vec::with_capacity(self.count(&range));
        self.for_each(range, |index, id| {
            let id = id.map(Box::from);
            pending.push(PendingAck { index, id });
        });
        pending
    }
}

#[inline]
fn ids_within<'a>(ids: &'a [(usize, &'a str)], range: &Range<usize>) -> &'a [(usize, &'a str)] {
    let start = ids.partition_point(|(index, _)| *index < range.start);
    let end = ids.partition_point(|(index, _)| *index < range.end);
    &ids[start..end]
}

/// An acknowledgment that is owed to the publisher for one message of a batch.
#[derive(Clone)]
pub(super) struct PendingAck {
    /// The message's index in the batch.
    index: usize,
    /// The ID of the publish command.
    id: Option<Box<str>>,
}

/// A batch of messages whose publisher is waiting for a commit.
#[derive(Clone)]
pub(super) struct Submission {
    pub channel: Arc<Channel>,
    /// The number of messages.
    pub len: usize,
    /// A copy of the messages, after [`Submission::copy_messages`].
    pub messages: RecordBuffer,
    pub keys: Vec<IdempotencyKeys<'static>>,
    pub at: Rfc3339,
    /// The lease on a job that this publish completes. The same transaction acknowledges the job.
    pub job: Option<Lease>,
    /// The publisher's connection, if it has one.
    pub pending: Option<PendingCommand>,
    /// Whether that connection receives its own messages.
    pub echo: bool,
    acks: Vec<PendingAck>,
    result_tx: Option<async_channel::Sender<Result<Option<PublishOutcome>, ProtocolError>>>,
}

/// Consecutive messages of a batch that are either all new or all duplicates.
pub(super) struct Partition {
    pub messages: Range<usize>,
    /// For duplicates, the outcome of the earlier commit with the same idempotency keys.
    pub original: Option<PublishOutcome>,
}

impl Submission {
    /// Creates a batch of `len` messages, without a copy of them.
    pub(super) fn new(
        channel: &Arc<Channel>,
        len: usize,
        acks: Vec<PendingAck>,
        at: Rfc3339,
    ) -> Submission {
        Submission {
            channel: channel.clone(),
            len,
            messages: RecordBuffer::default(),
            keys: Vec::new(),
            at,
            job: None,
            pending: None,
            echo: true,
            acks,
            result_tx: None,
        }
    }

    /// Copies the messages and their keys for the transaction, and makes their publisher wait for it.
    pub(super) fn copy_messages(self, publisher: &Publisher<'_>, items: &[Item<'_>]) -> Submission {
        let keys = publisher.idempotency_keys.iter();
        Submission {
            messages: RecordBuffer::pack(publisher.name, items, MessageId::default(), self.at.at()),
            keys: keys.map(IdempotencyKeys::to_owned).collect(),
            pending: publisher.pending_command(),
            echo: publisher.echo,
            ..self
        }
    }

    /// Submits the operation that `to_op` builds from a single-message batch. The future resolves
    /// after the commit, which also acknowledges `job`.
    pub(super) fn submit_and_wait<W: WriteOp + 'static>(
        mut self,
        job: Option<Lease>,
        server: &Server,
        to_op: impl FnOnce(Submission) -> W,
    ) -> PublishFuture {
        let (sender, receiver) = async_channel::bounded(1);
        self.job = job;
        self.result_tx = Some(sender);
        let submitted = submit(to_op(self), server);
        async move {
            submitted?;
            let stopping = |_| ProtocolError::new(Code::Storage, "this server is stopping");
            receiver.recv().await.map_err(stopping)?
        }
        .boxed()
    }

    /// Disconnects the batch from its publisher, which then receives no reply.
    pub(super) fn detach(&mut self) {
        self.pending = None;
        self.echo = true;
        self.result_tx = None;
    }

    pub(super) fn client(&self) -> Option<&Arc<Client>> {
        self.pending.as_ref().map(PendingCommand::client)
    }

    pub(super) fn items(&self) -> Vec<Item<'_>> {
        let records = self.messages.iter();
        records.map(|(_, record)| record.item).collect()
    }

    pub(super) fn write_intent(&self) -> WriteIntent {
        let key = |keys: &IdempotencyKeys<'_>| (keys.prefix.to_string(), numbers(keys));
        WriteIntent {
            channel: self.channel.name.to_string(),
            keys: self.keys.iter().map(key).collect(),
        }
    }

    /// Looks up the idempotency keys, and splits the batch into new and duplicate messages.
    pub(super) fn partition(&self, sql: &mut dyn Transaction) -> Result<Vec<Partition>, Error> {
        let new = |messages| Partition {
            messages,
            original: None,
        };
        let mut partitions = Vec::new();
        let mut next = 0;
        for keys in &self.keys {
            let index = |number: u64| keys.index + (number - keys.number) as usize;
            let mut rest = numbers(keys);
            let mut found =
                sql.find_dedup_records(&self.channel.name, &keys.prefix, rest.clone())?;
            found.sort_by_key(|stored| stored.number);
            for stored in found {
                let start = rest.start.max(stored.number);
                let end = rest.end.min(stored.number + stored.count);
                if start >= end {
                    continue;
                }
                let original = PublishOutcome {
                    first_seq: stored.seq,
                    first_id: MessageId {
                        hlc: stored.hlc,
                        server: stored.server.unwrap_or(MessageId::DURABLE),
                    },
                    receivers: 0,
                };
                partitions.push(new(next..index(start)));
                partitions.push(Partition {
                    messages: index(start)..index(end),
                    original: Some(original.advanced_by((start - stored.number) as usize)),
                });
                next = index(end);
                rest.start = end;
            }
        }
        partitions.push(new(next..self.messages.len()));
        partitions.retain(|partition| !partition.messages.is_empty());
        Ok(partitions)
    }

    /// Stores the idempotency keys of `messages`, the first of which has the outcome `published`.
    pub(super) fn save_keys(
        &self,
        sql: &mut dyn Transaction,
        messages: &Range<usize>,
        published: PublishOutcome,
    ) -> Result<(), Error> {
        for keys in self.keys.iter().filter_map(|keys| keys.slice(messages)) {
            let first = published.advanced_by(keys.index);
            let stored = DedupRecord {
                number: keys.number,
                count: keys.count as u64,
                seq: first.first_seq,
                hlc: first.first_id.hlc,
                server: Some(first.first_id.server),
            };
            sql.save_dedup_record(&self.channel.name, &keys.prefix, &stored, self.at.at())?;
        }
        Ok(())
    }

    /// Acknowledges `messages`, the first of which has the outcome `published`.
    pub(super) fn acknowledge(
        &self,
        messages: &Range<usize>,
        published: PublishOutcome,
        origin: &str,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        let Some(client) = self.client() else {
            return;
        };
        let start = self.acks.partition_point(|ack| ack.index < messages.start);
        let end = self.acks.partition_point(|ack| ack.index < messages.end);
        let replies = self.acks[start..end].iter().map(|ack| {
            let published = published.advanced_by(ack.index - messages.start);
            let reply = PublishedRef {
                origin,
                seq: published.first_seq,
                id: published.first_id,
                subscribers: published.receivers,
            };
            Outgoing::Published(ack.id.as_deref(), &self.channel.name, reply)
        });
        if end - start > 1 {
            // Only the native protocol has batches. Their replies share one write to the outbox.
            turn.write(client, 0, |out| {
                for reply in replies {
                    client.encode(&reply, out);
                }
            });
            return;
        }
        for reply in replies {
            broker.send(client, &reply, 0, turn);
        }
    }

    /// Ends the publisher's wait. An error is reported once for each message.
    pub(super) fn finish(
        self,
        result: Result<Option<PublishOutcome>, ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        if let Some(pending) = &self.pending {
            if let Err(error) = &result {
                pending.fail(error);
                let mut acks = self.acks.iter().peekable();
                for index in 0..self.len {
                    let ack = acks.next_if(|ack| ack.index == index);
                    let id = ack.and_then(|ack| ack.id.as_deref());
                    broker.send_error(pending.client(), id, error, turn);
                }
            }
            broker.counters.deferred_replies.add(1);
        }
        if let Some(result_tx) = self.result_tx {
            let _ = result_tx.try_send(result);
        }
    }
}

/// Makes a client whose commit has failed reconnect, if another server could store its messages. It
/// would otherwise retry here.
pub(super) fn shed_sender(
    client: &Arc<Client>,
    error: ProtocolError,
    cluster: &ClusterView,
    broker: &Broker,
    turn: &mut TurnContext,
) {
    if error.code != Code::Storage || cluster.is_ready() {
        return;
    }
    let mut alternatives = cluster.drain_targets();
    if client.is_proxied() {
        alternatives.clear();
    }
    let reason = CloseReason::Reconnect(error, fastrand::u64(0..200), alternatives);
    broker.close(client, reason, turn);
}

/// Queues an operation for the database writer. Fails if the servers share no database, or if
/// memory is exhausted.
pub(super) fn submit(op: impl WriteOp + 'static, server: &Server) -> Result<(), ProtocolError> {
    server.require_shared_database()?;
    let store = &server.store;
    let fits_reserve =
        || op.is_paging() && memory::may_hold_alerts(store.queued_bytes() + op.bytes());
    if !store.has_capacity(op.bytes()) && !fits_reserve() {
        return Err(memory::exhausted_error());
    }
    store.write(Box::new(op));
    Ok(())
}

/// Returns the numeric suffixes of `keys`.
fn numbers(keys: &IdempotencyKeys<'_>) -> Range<u64> {
    keys.number..keys.number + keys.count as u64
}
