//! Enqueues the jobs of consumer groups and routes for messages on a non-durable channel.
//!
//! The messages are delivered first, and their jobs are committed when they are
//! [saved](super::save). On a durable channel, the jobs are committed before the delivery instead.

use super::submission::Submission;
use crate::paging::delivery::{DeliveryService, Wakeups, enqueue_messages};
use crate::queues;
use crate::queues::job::{Envelope, GroupJob};
use hubbub_broker::groups::GroupId;
use hubbub_broker::{Broker, Item, PublishOutcome};
use hubbub_shared::names::Pattern;
use hubbub_store::queue::JOB_OVERHEAD;
use hubbub_store::{Error, Transaction};
use std::sync::Arc;

/// The jobs for a batch that has been delivered.
///
/// The idempotency keys are committed together with the jobs, so that a retried publish enqueues the
/// jobs only if the first attempt did not.
pub(super) struct Jobs {
    /// The number of consumer groups and routes that each message has matched.
    queue_count: usize,
    /// `None` if the hub had no routes when it accepted the batch.
    delivery: Option<Arc<DeliveryService>>,
    /// The consumer groups to wake after the commit.
    groups: Vec<GroupId>,
    /// The routes to wake after the commit.
    wakeups: Wakeups,
}

impl Jobs {
    /// Returns `None` if `queue_count` is 0.
    pub(super) fn new(queue_count: usize, delivery: &Arc<DeliveryService>) -> Option<Box<Jobs>> {
        if queue_count == 0 {
            return None;
        }
        let has_routes = !delivery.table().is_empty();
        Some(Box::new(Jobs {
            queue_count,
            delivery: has_routes.then(|| delivery.clone()),
            groups: Vec::new(),
            wakeups: Wakeups::default(),
        }))
    }

    /// Returns the size of the jobs for this many messages in bytes, without their payloads.
    pub(super) fn overhead(&self, messages: usize) -> usize {
        JOB_OVERHEAD * messages * self.queue_count
    }

    /// Enqueues the jobs of `batch`, which the server `origin` has published with the outcome
    /// `published`.
    pub(super) fn write(
        &mut self,
        transaction: &mut dyn Transaction,
        broker: &Broker,
        batch: &Submission,
        origin: &str,
        published: PublishOutcome,
    ) -> Result<(), Error> {
        let channel = &batch.channel.name;
        self.groups = matching_groups(transaction, broker, channel)?;
        let messages = claim_new_messages(transaction, batch, origin, published)?;

        let mut wakeups = Wakeups::default();
        if let Some(delivery) = &self.delivery {
            enqueue_messages(transaction, delivery, channel, &messages, &mut wakeups)?;
        }
        enqueue_for_groups(transaction, &self.groups, channel, messages)?;
        self.wakeups = wakeups;
        Ok(())
    }

    /// Wakes the consumers after the commit. Returns the number of routes that have a new job.
    pub(super) fn wake(self, broker: &Broker) -> u64 {
        let routes = self.wakeups.destination_count();
        broker.groups.notify_new_jobs(&self.groups);
        if let Some(delivery) = self.delivery {
            delivery.wake(self.wakeups);
        }
        routes
    }
}

/// Stores a batch's idempotency keys, and returns the messages whose keys were not stored before.
fn claim_new_messages<'a>(
    transaction: &mut dyn Transaction,
    batch: &'a Submission,
    origin: &str,
    published: PublishOutcome,
) -> Result<Vec<(Envelope, Item<'a>)>, Error> {
    let records = Vec::from_iter(batch.messages.iter().map(|(_, record)| record));
    let mut messages = Vec::new();
    for partition in batch.partition(transaction)? {
        if partition.original.is_some() {
            continue;
        }
        let first = published.advanced_by(partition.messages.start);
        batch.save_keys(transaction, &partition.messages, first)?;
        messages.reserve(partition.messages.len());
        for index in partition.messages {
            let record = &records[index];
            let envelope = Envelope {
                id: published.first_id.offset_by(index),
                origin: origin.to_owned(),
                seq: published.first_seq + index as u64,
                at: record.at,
                from: record.from.to_owned(),
                failure: None,
            };
            messages.push((envelope, record.item.clone()));
        }
    }
    Ok(messages)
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
