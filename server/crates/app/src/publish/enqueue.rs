//! Enqueues the jobs of consumer groups and routes for messages on a non-durable channel.
//!
//! The messages are delivered first, and the publisher is acknowledged once [`EnqueueJobs`] is
//! committed. On a durable channel, the jobs are committed together with the messages instead.

use super::submission::Submission;
use crate::paging::delivery::{DeliveryService, Wakeups, enqueue_messages};
use crate::queues;
use crate::queues::job::{Envelope, GroupJob};
use hubbub_broker::groups::GroupId;
use hubbub_broker::{Broker, Item, PublishOutcome, TurnContext};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::WriteOp;
use hubbub_store::queue::{self, JOB_OVERHEAD};
use hubbub_store::{Error, Transaction, WriteIntent};
use std::sync::Arc;

/// A database operation that enqueues the jobs for a batch that has been delivered.
///
/// The idempotency keys are committed together with the jobs, so that a retried publish enqueues the
/// jobs only if the first attempt did not.
pub(super) struct EnqueueJobs {
    batch: Submission,
    /// The outcome of the batch's delivery.
    published: PublishOutcome,
    /// The origin of the batch's sequence numbers, or `None` if it is this server.
    origin: Option<Arc<str>>,
    /// The ID of the first message's jobs. The following messages have consecutive IDs.
    first_job_id: MessageId,
    /// The number of consumer groups and routes that each message has matched.
    queue_count: usize,
    /// `None` if the hub had no routes when it accepted the batch.
    delivery: Option<Arc<DeliveryService>>,
    /// The consumer groups to wake after the commit.
    groups: Vec<GroupId>,
    /// The routes to wake after the commit.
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
        let has_routes = !delivery.table().is_empty();
        EnqueueJobs {
            batch,
            published,
            origin: None,
            first_job_id: published.first_id,
            queue_count,
            delivery: has_routes.then(|| delivery.clone()),
            groups: Vec::new(),
            wakeups: Wakeups::default(),
        }
    }

    /// Adapts the operation to duplicates of messages that `origin` has delivered earlier.
    ///
    /// Their jobs get new IDs. The deduplication cache only estimates the IDs of the originals, and
    /// a job whose ID collided with another's would be dropped as a duplicate.
    pub(super) fn into_retry(self, origin: Option<Arc<str>>, broker: &Broker) -> EnqueueJobs {
        let history = &broker.channels.history;
        EnqueueJobs {
            origin,
            first_job_id: history.next_id(self.batch.at.at(), self.batch.messages.len()),
            ..self
        }
    }

    fn origin<'a>(&'a self, broker: &'a Broker) -> &'a str {
        self.origin.as_deref().unwrap_or(&broker.origin)
    }

    /// Stores the batch's idempotency keys, and returns the messages whose keys were not stored
    /// before.
    fn claim_new_messages(
        &self,
        transaction: &mut dyn Transaction,
        broker: &Broker,
    ) -> Result<Vec<(Envelope, Item<'_>)>, Error> {
        let records = Vec::from_iter(self.batch.messages.iter().map(|(_, record)| record));
        let mut messages = Vec::new();
        for partition in self.batch.partition(transaction)? {
            if partition.original.is_some() {
                continue;
            }
            let first = self.published.advanced_by(partition.messages.start);
            self.batch
                .save_keys(transaction, &partition.messages, first)?;
            messages.reserve(partition.messages.len());
            for index in partition.messages {
                let record = &records[index];
                let envelope = Envelope {
                    id: self.first_job_id.offset_by(index),
                    origin: self.origin(broker).to_owned(),
                    seq: self.published.first_seq + index as u64,
                    at: record.at,
                    from: record.from.to_owned(),
                    failure: None,
                };
                messages.push((envelope, record.item.clone()));
            }
        }
        Ok(messages)
    }

    /// Acknowledges the batch to its publisher. Each route with a new job counts as a receiver.
    fn acknowledge(&self, broker: &Broker, turn: &mut TurnContext) {
        let mut published = self.published;
        published.receivers += self.wakeups.destination_count();
        let all = 0..self.batch.messages.len();
        self.batch
            .acknowledge(&all, published, self.origin(broker), broker, turn);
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

    fn write(&mut self, transaction: &mut dyn Transaction, broker: &Broker) -> Result<(), Error> {
        if let Some(lease) = self.batch.job {
            queue::ack(transaction, &[lease])?;
        }
        let channel = &self.batch.channel.name;
        self.groups = matching_groups(transaction, broker, channel)?;
        let messages = self.claim_new_messages(transaction, broker)?;

        let mut wakeups = Wakeups::default();
        if let Some(delivery) = &self.delivery {
            enqueue_messages(transaction, delivery, channel, &messages, &mut wakeups)?;
        }
        enqueue_for_groups(transaction, &self.groups, channel, messages)?;
        self.wakeups = wakeups;
        Ok(())
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        if result.is_err() {
            return self.batch.finish(Err(unconfirmed_error()), broker, turn);
        }

        broker.groups.notify_new_jobs(&self.groups);
        self.acknowledge(broker, turn);
        if let Some(delivery) = self.delivery {
            delivery.wake(self.wakeups);
        }
        self.batch.finish(Ok(Some(self.published)), broker, turn);
    }
}

/// Returns the consumer groups whose pattern matches a channel. Reads them from the database if
/// this server's cache is out of date.
pub(super) fn matching_groups(
    transaction: &mut dyn Transaction,
    broker: &Broker,
    channel: &str,
) -> Result<Vec<GroupId>, Error> {
    let is_private = broker.channels.matcher.is_private(channel);
    let (cached, version) = broker.groups.matching(channel, is_private);
    if version == Some(transaction.groups_version()?) {
        return Ok(cached);
    }

    let mut candidates = queues::db::candidates(transaction, channel)?;
    candidates.retain(|group| matches(&group.pattern, channel, is_private));
    Ok(candidates.into_iter().map(|group| group.queue).collect())
}

/// Returns `true` if `pattern` matches `channel`. A wildcard never matches a private channel.
fn matches(pattern: &str, channel: &str, is_private: bool) -> bool {
    pattern == channel || !is_private && Pattern::parse(pattern).is_ok_and(|it| it.matches(channel))
}

/// Enqueues one job for each message in each of `groups`.
fn enqueue_for_groups(
    transaction: &mut dyn Transaction,
    groups: &[GroupId],
    channel: &str,
    messages: Vec<(Envelope, Item<'_>)>,
) -> Result<(), Error> {
    if groups.is_empty() {
        return Ok(());
    }
    let jobs: Vec<_> = messages
        .into_iter()
        .map(|(envelope, item)| GroupJob::encode(channel, &envelope, item))
        .collect();
    GroupJob::enqueue(transaction, groups, &jobs)
}

/// Returns the error for a batch that was delivered, but whose jobs may not be committed.
fn unconfirmed_error() -> ProtocolError {
    let message = "the message was delivered to live subscribers, but the database did not \
                   confirm its jobs for routes or groups with ack=on; try again later with the same \
                   idempotency key to avoid a duplicate";
    ProtocolError::new(Code::Storage, message)
}
