//! Enqueues the jobs of consumer groups and routes for published messages.
//!
//! On a durable channel, the jobs are committed in the same transaction as the messages. On a
//! non-durable channel, the messages are delivered first, and the publisher then waits for
//! [`EnqueueJobs`].

use super::submission::{Partition, Submission};
use hubbub_engine::{Envelope, GroupJob};
use hubbub_hub::dedup::PublishReceipt;
use hubbub_hub::groups::GroupId;
use hubbub_hub::{Hub, PublishOutcome, TurnContext};
use hubbub_paging::delivery::{DeliveryService, Wakeups, enqueue_messages};
use hubbub_persistence::{WriteOp, to_stored_record};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::repository::groups;
use hubbub_store::repository::queue::{self, JOB_OVERHEAD};
use hubbub_store::{self as store, Error, Transaction, WriteIntent};
use std::sync::Arc;

/// Returns the consumer groups whose pattern matches a channel. Reads them from the database if
/// this server's cache is out of date.
pub(crate) fn matching_groups(
    transaction: &mut dyn Transaction,
    hub: &Hub,
    channel: &str,
) -> Result<Vec<GroupId>, Error> {
    let is_private = hub.channels.matcher.is_private(channel);
    let (cached, version) = hub.groups.matching(channel, is_private);
    if version == Some(transaction.groups_version()?) {
        return Ok(cached);
    }
    let matches_channel = |group: &groups::GroupRow| {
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
///
/// The idempotency keys are committed together with the jobs, so that a retried publish enqueues the
/// jobs only if the first attempt did not.
pub(super) struct EnqueueJobs {
    batch: Submission,
    receipt: PublishReceipt,
    /// The id of the first job. The other jobs have consecutive ids.
    first_id: MessageId,
    /// The number of groups and routes that each message has matched.
    queue_count: usize,
    groups: Vec<GroupId>,
    /// `None` if the hub had no routes when it accepted the batch.
    delivery: Option<Arc<DeliveryService>>,
    wakeups: Wakeups,
}

impl EnqueueJobs {
    /// Creates the operation for a batch that was delivered with the outcome `published`.
    pub(super) fn new(
        batch: Submission,
        published: PublishOutcome,
        queue_count: usize,
        delivery: &Arc<DeliveryService>,
    ) -> EnqueueJobs {
        EnqueueJobs {
            batch,
            receipt: PublishReceipt {
                origin: None,
                published,
            },
            first_id: published.first_id,
            queue_count,
            groups: Vec::new(),
            delivery: (!delivery.table().is_empty()).then(|| delivery.clone()),
            wakeups: Wakeups::default(),
        }
    }

    /// Marks the batch as a retry of the one with `receipt`, and assigns new ids to its jobs.
    ///
    /// The ids in such a receipt are only estimates, so they could collide with those of other
    /// jobs. A collision would drop the new job as a duplicate.
    pub(super) fn retry_of(mut self, receipt: PublishReceipt, hub: &Hub) -> EnqueueJobs {
        let history = &hub.channels.history;
        self.first_id = history.next_id(self.batch.at.unix_ms(), self.batch.messages.len());
        self.receipt = receipt;
        self
    }
}

impl WriteOp for EnqueueJobs {
    fn bytes(&self) -> usize {
        let messages = &self.batch.messages;
        messages.memory() + JOB_OVERHEAD * messages.len() * self.queue_count
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        if self.batch.keys.is_empty() {
            return Vec::new();
        }
        vec![self.batch.write_intent()]
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error> {
        let batch = &self.batch;
        let channel = &batch.channel.name;
        if let Some(lease) = batch.job {
            queue::ack(transaction, &[lease])?;
        }
        self.groups = matching_groups(transaction, hub, channel)?;

        let origin = self.receipt.origin.as_deref().unwrap_or(&hub.origin);
        let first = self.receipt.published;
        let records: Vec<_> = batch.messages.iter().map(|(_, record)| record).collect();
        let mut new = Vec::new();
        for Partition { messages, original } in batch.partition(transaction)? {
            if original.is_some() {
                continue;
            }
            batch.save_keys(transaction, &messages, first.advanced_by(messages.start))?;
            new.extend(messages.map(|index| {
                let record = &records[index];
                let stored = to_stored_record(first.first_seq + index as u64, origin, record);
                let MessageId { hlc, server } = self.first_id.offset_by(index);
                let envelope = Envelope::new(&store::Record { hlc, ..stored }, server);
                (envelope, record.item.clone())
            }));
        }

        self.wakeups = Wakeups::default();
        if let Some(delivery) = &self.delivery {
            enqueue_messages(transaction, delivery, channel, &new, &mut self.wakeups)?;
        }
        if self.groups.is_empty() {
            return Ok(());
        }
        let jobs: Vec<_> = new
            .into_iter()
            .map(|(envelope, item)| GroupJob::encode(channel, &envelope, item))
            .collect();
        GroupJob::enqueue(transaction, &self.groups, &jobs)
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        let batch = self.batch;
        if result.is_err() {
            return batch.finish(Err(enqueue_error()), hub, turn);
        }

        let mut published = self.receipt.published;
        published.receivers += self.wakeups.destination_count();
        hub.groups.notify_new_jobs(&self.groups);
        if let Some(delivery) = self.delivery {
            delivery.wake(self.wakeups);
        }
        let origin = self.receipt.origin.as_deref().unwrap_or(&hub.origin);
        batch.acknowledge(&(0..batch.messages.len()), published, origin, hub, turn);
        batch.finish(Ok(Some(self.receipt.published)), hub, turn);
    }
}

fn enqueue_error() -> ProtocolError {
    let message = "the message was delivered to live subscribers, but the database did not \
                   confirm its jobs for routes or groups with ack=on; try again later with the same \
                   idempotency key to avoid a duplicate";
    ProtocolError::new(Code::Storage, message)
}
