//! Enqueues the jobs of consumer groups and routes for published messages.
//!
//! On a durable channel, the jobs are committed in the same transaction as the messages. On a
//! non-durable channel, the messages are delivered first, and the publisher then waits for
//! [`EnqueueJobs`].

use super::durable::PublishAck;
use crate::context::{Result, Server};
use futures::channel::oneshot;
use hubbub_engine::{Envelope, GroupJob};
use hubbub_hub::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_hub::groups::GroupId;
use hubbub_hub::quota::memory;
use hubbub_hub::{Hub, Item, PendingCommand, Publisher, RecordBuffer, TurnContext};
use hubbub_paging::delivery::{Routes, Wakeups, enqueue_messages};
use hubbub_persistence::{WriteOp, to_stored_record};
use hubbub_shared::encoding::{Outgoing, PublishedRef};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::repository::groups;
use hubbub_store::repository::queue::{self, JOB_OVERHEAD, Lease};
use hubbub_store::{self as store, Error, Transaction, WriteIntent};
use std::sync::Arc;

/// Returns the consumer groups whose pattern matches a channel. Reads them from the database if
/// this server's cache is out of date.
pub(crate) fn matching_groups(
    transaction: &mut dyn Transaction,
    hub: &Hub,
    channel: &str,
) -> std::result::Result<Vec<GroupId>, Error> {
    let is_private = hub.channels.matcher.is_private(channel);
    let (cached, version) = hub.groups.matching(channel, is_private);
    if version == Some(transaction.groups_version()?) {
        return Ok(cached);
    }
    let matches_channel = |group: &groups::Group| {
        group.pattern == channel
            || !is_private && Pattern::parse(&group.pattern).is_ok_and(|p| p.matches(channel))
    };
    Ok(groups::candidates(transaction, channel)?
        .into_iter()
        .filter(matches_channel)
        .map(|group| group.queue)
        .collect())
}

/// A database operation that enqueues the jobs for a batch. The batch has already
/// been delivered on a non-durable channel.
pub(crate) struct EnqueueJobs {
    channel: Arc<str>,
    messages: RecordBuffer,
    receipt: PublishReceipt,
    /// The id of the first job. The other jobs have consecutive ids.
    first_id: MessageId,
    /// The batch's idempotency keys. They are committed together with the jobs, so that a retried
    /// publish enqueues the jobs only if the first attempt did not.
    keys: Vec<IdempotencyKeys<'static>>,
    publisher: Option<PendingCommand>,
    acks: Vec<PublishAck>,
    at_ms: i64,
    /// The estimated number of bytes to write. It counts toward the size limits of a transaction
    /// and of the database writer's queue.
    bytes: usize,
    /// The lease (time-limited claim) on a queue job that this publish completes. The job is
    /// acknowledged in the same transaction.
    job: Option<Lease>,
    result_tx: Option<oneshot::Sender<Result<()>>>,
    groups: Vec<GroupId>,
    /// Set on submission if the hub has routes.
    routes: Option<Arc<Routes>>,
    wakeups: Wakeups,
}

impl EnqueueJobs {
    /// Copies a batch that was published with `receipt` and matched `queue_count` groups and routes.
    pub(crate) fn new(
        channel: &Arc<str>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        receipt: PublishReceipt,
        acks: Vec<PublishAck>,
        queue_count: usize,
        turn: &TurnContext,
    ) -> EnqueueJobs {
        let at_ms = turn.now.unix_ms;
        let messages = RecordBuffer::pack(publisher.name, items, receipt.published.first_id, at_ms);
        EnqueueJobs {
            channel: channel.clone(),
            bytes: messages.memory() + JOB_OVERHEAD * items.len() * queue_count,
            messages,
            first_id: receipt.published.first_id,
            receipt,
            keys: publisher
                .idempotency_keys
                .iter()
                .map(IdempotencyKeys::to_owned)
                .collect(),
            publisher: publisher.pending_command(),
            acks,
            at_ms,
            job: None,
            result_tx: None,
            groups: Vec::new(),
            routes: None,
            wakeups: Wakeups::default(),
        }
    }

    /// Assigns new ids to the jobs of a batch that is being published again.
    ///
    /// The ids in the receipt of such a batch are only estimates, so they could collide with those
    /// of other jobs. A collision would drop the new job as a duplicate.
    pub(crate) fn with_new_ids(self, hub: &Hub) -> EnqueueJobs {
        EnqueueJobs {
            first_id: hub
                .channels
                .history
                .next_id(self.at_ms, self.messages.len()),
            ..self
        }
    }

    /// Queues the jobs for the database writer. The publisher is acknowledged after the commit.
    pub(crate) fn submit(self, server: &Server) -> Result<()> {
        let store = &server.engine()?.store;
        if !store.has_capacity(self.bytes) {
            return Err(memory::exhausted_error());
        }
        let routes = Some(server.routes.clone()).filter(|routes| !routes.table().is_empty());
        store.write(Box::new(EnqueueJobs { routes, ..self }));
        Ok(())
    }

    /// Like [`EnqueueJobs::submit`], for a publisher without a connection. Also acknowledges `job`.
    pub(crate) fn submit_and_wait(
        self,
        job: Option<Lease>,
        server: &Server,
    ) -> impl std::future::Future<Output = Result<()>> + Send + 'static {
        let (sender, receiver) = oneshot::channel();
        let submitted = EnqueueJobs {
            job,
            result_tx: Some(sender),
            ..self
        }
        .submit(server);
        async move {
            submitted?;
            receiver.await.unwrap_or_else(|_| Err(enqueue_error()))
        }
    }

    /// Stores the idempotency keys, and returns for each message whether it is a duplicate.
    fn store_keys(
        &self,
        transaction: &mut dyn Transaction,
    ) -> std::result::Result<Vec<bool>, Error> {
        let mut is_duplicate = vec![false; self.messages.len()];
        for keys in &self.keys {
            let numbers = keys.number..keys.number + keys.count as u64;
            let is_duplicate = &mut is_duplicate[keys.index..keys.index + keys.count];
            for stored in
                transaction.find_dedup_records(&self.channel, &keys.prefix, numbers.clone())?
            {
                for number in
                    numbers.start.max(stored.number)..numbers.end.min(stored.number + stored.count)
                {
                    is_duplicate[(number - keys.number) as usize] = true;
                }
            }

            let mut offset = 0;
            for chunk in is_duplicate.chunk_by(|a, b| a == b) {
                if !chunk[0] {
                    let first = self.receipt.published.advanced_by(keys.index + offset);
                    let stored = store::DedupRecord {
                        number: keys.number + offset as u64,
                        count: chunk.len() as u64,
                        seq: first.first_seq,
                        hlc: first.first_id.hlc,
                        server: None,
                    };
                    transaction.save_dedup_record(
                        &self.channel,
                        &keys.prefix,
                        &stored,
                        self.at_ms,
                    )?;
                }
                offset += chunk.len();
            }
        }
        Ok(is_duplicate)
    }

    fn reply(
        &self,
        pending: &PendingCommand,
        result: &Result<()>,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        let client = pending.client();
        if let Err(error) = result {
            pending.fail(error);
            let mut acks = self.acks.iter().peekable();
            for index in 0..self.messages.len() {
                let id = acks
                    .next_if(|ack| ack.index == index)
                    .and_then(|ack| ack.id.as_deref());
                hub.send_error(client, id, error, turn);
            }
            return;
        }

        for PublishAck { index, id } in &self.acks {
            let published = self.receipt.published.advanced_by(*index);
            let reply = PublishedRef {
                origin: self.receipt.origin.as_deref().unwrap_or(&hub.origin),
                seq: published.first_seq,
                id: published.first_id,
                subscribers: published.receivers + self.wakeups.route_count(),
            };
            hub.send(
                client,
                &Outgoing::Published(id.as_deref(), &self.channel, reply),
                0,
                turn,
            );
        }
    }
}

impl WriteOp for EnqueueJobs {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        if self.keys.is_empty() {
            return Vec::new();
        }
        let key = |keys: &IdempotencyKeys<'_>| {
            (
                keys.prefix.to_string(),
                keys.number..keys.number + keys.count as u64,
            )
        };
        vec![WriteIntent {
            channel: self.channel.to_string(),
            keys: self.keys.iter().map(key).collect(),
        }]
    }

    fn write(
        &mut self,
        transaction: &mut dyn Transaction,
        hub: &Hub,
    ) -> std::result::Result<(), Error> {
        if let Some(lease) = self.job {
            queue::ack(transaction, &[lease])?;
        }
        self.groups = matching_groups(transaction, hub, &self.channel)?;
        let is_duplicate = self.store_keys(transaction)?;

        let origin = self.receipt.origin.as_deref().unwrap_or(&hub.origin);
        let first = self.receipt.published;
        let new_messages = self
            .messages
            .iter()
            .enumerate()
            .filter(|(index, _)| !is_duplicate[*index]);
        let messages: Vec<_> = new_messages
            .map(|(index, (_, record))| {
                let stored = to_stored_record(first.first_seq + index as u64, origin, &record);
                let MessageId { hlc, server } = self.first_id.offset_by(index);
                let envelope = Envelope::new(&store::Record { hlc, ..stored }, server);
                (envelope, record.item)
            })
            .collect();

        self.wakeups = Wakeups::default();
        if let Some(routes) = &self.routes {
            enqueue_messages(
                transaction,
                routes,
                &self.channel,
                &messages,
                &mut self.wakeups,
            )?;
        }
        if self.groups.is_empty() {
            return Ok(());
        }
        let jobs: Vec<_> = messages
            .into_iter()
            .map(|(envelope, item)| GroupJob::encode(&self.channel, &envelope, item))
            .collect();
        GroupJob::enqueue(transaction, &self.groups, &jobs)
    }

    fn finish(self: Box<Self>, result: Result<()>, hub: &Hub, turn: &mut TurnContext) {
        let result = result.map_err(|_| enqueue_error());
        if result.is_ok() {
            hub.groups.notify_new_jobs(&self.groups);
            if let Some(routes) = &self.routes {
                routes.wake(self.wakeups.clone());
            }
        }
        if let Some(pending) = &self.publisher {
            self.reply(pending, &result, hub, turn);
            // During a graceful shutdown, the server watches this counter to detect that a reply
            // has been sent.
            hub.counters.deferred_replies.add(1);
        }
        if let Some(result_tx) = self.result_tx {
            let _ = result_tx.send(result);
        }
    }
}

fn enqueue_error() -> ProtocolError {
    let message = "the message was delivered to live subscribers, but the database did not \
                   confirm its jobs for routes or groups with ack=on; try again later with the same \
                   idempotency key to avoid a duplicate";
    ProtocolError::new(Code::Storage, message)
}
