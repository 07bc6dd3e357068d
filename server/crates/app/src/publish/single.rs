//! Publishes one message for a task or a command, which can then await its commit.

use super::Acknowledgment;
use super::durable::DurableBatch;
use super::effects::{AlertAuthor, BatchEffects};
use super::path::PublishPath;
use super::save::DeliveredBatch;
use super::submission::{PublishFuture, Submission};
use crate::context::{Caller, Result, Server};
use crate::paging::monitors::record::Source;
use futures::future::FutureExt;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::quota::Tenant;
use hubbub_broker::{
    Channel, DeliveryScope, Item, Now, PublishOutcome, Publisher, TurnContext, check_size,
};
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::is_probe_reading;
use hubbub_shared::names::{ClientName, validate_channel_name};
use hubbub_store::queue::{self, Lease};
use std::sync::Arc;

/// A message that the hub has generated, or that [`Server::authorize_message`] has authorized.
pub struct SingleMessage<'a> {
    pub(crate) channel: Arc<Channel>,
    pub(crate) from: &'a ClientName,
    pub(crate) item: Item<'a>,
    /// On whose behalf the message changes an alert, if it does.
    pub(crate) author: AlertAuthor,
    /// Determines whether the channel's monitor counts the message.
    pub(crate) source: Source,
    /// Whether to commit the message before it is delivered, even if its channel is not durable.
    pub(crate) is_durable: bool,
    /// A transient message is neither committed nor stored, and so needs no database.
    pub(crate) scope: DeliveryScope,
    /// The scoped idempotency key of a durable message. A duplicate gets the original's outcome.
    pub(crate) key: Option<IdempotencyKeys<'a>>,
    /// The lease on a job that the message completes, such as a schedule. A durable message
    /// acknowledges the job in the same transaction, so it is published exactly once. Any other
    /// does so after its delivery.
    pub job: Option<Lease>,
}

impl<'a> SingleMessage<'a> {
    /// Creates a message that needs no authorization, and whose alerts are charged to the operator.
    pub(crate) fn new(channel: Arc<Channel>, from: &'a ClientName, item: Item<'a>) -> Self {
        SingleMessage {
            channel,
            from,
            item,
            author: AlertAuthor::publisher(Tenant::default(), None),
            source: Source::Other,
            is_durable: false,
            scope: DeliveryScope::Cluster,
            key: None,
            job: None,
        }
    }

    /// Marks the message as the will of an MQTT client, which the conditions of monitors judge.
    pub fn mark_as_will(&mut self) {
        self.source = Source::Will;
    }
}

impl Server {
    /// Checks that a caller may publish `message` to `channel`. The caller needs no connection, and
    /// its rate limit is not charged.
    ///
    /// # Errors
    /// Those of [`Server::authorize_publish`], `too-large`, and `bad-channel` for the reply channel.
    pub fn authorize_message<'a>(
        &self,
        caller: &'a Caller,
        channel: &str,
        message: &'a ItemBuf<'_>,
        now: Now,
    ) -> Result<SingleMessage<'a>> {
        if let Some(reply) = &message.reply {
            validate_channel_name(reply)?;
        }
        let grant = self.authorize_publish(caller, channel, now)?;
        let item = message.item();
        check_size(item.payload, item.headers, &self.broker.limits)?;
        Ok(SingleMessage {
            author: self.alert_author(caller),
            ..SingleMessage::new(grant.channel, &caller.name, item)
        })
    }

    /// Publishes one message. The future resolves once everything that depends on the message is
    /// committed. Dropping it does not cancel the publish.
    ///
    /// # Errors
    /// Fails immediately if the channel refuses the message. The future fails with `storage` if the
    /// commit fails, and with `too-many` if the server is out of memory.
    pub fn publish_message(
        &self,
        message: SingleMessage<'_>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let channel = &message.channel;
        let mut publisher = Publisher {
            idempotency_keys: message.key.as_slice(),
            ..Publisher::named(message.from.as_str(), message.scope)
        };
        let items = [message.item];
        let is_reading = is_probe_reading(message.from.as_str(), items[0].headers);
        let needs_commit =
            message.is_durable || channel.is_monitored() && !is_reading && self.has_probe(channel);
        let path = PublishPath::choose(channel, &items, message.scope, needs_commit);
        let at = turn.timestamp;
        let new_batch = || Submission::new(channel, 1, Vec::new(), at);
        if path == PublishPath::Commit {
            let batch = new_batch().copy_messages(&publisher, &items);
            let effects = BatchEffects::new(&self.effects, &batch, &items, message.source, || {
                message.author
            });
            return Ok(batch.submit_and_wait(message.job, self, |batch| {
                DurableBatch::new(batch, message.from.clone(), effects)
            }));
        }

        // Once its job is gone, only the database has the message.
        let acknowledgment = match message.job {
            Some(_) => Acknowledgment::Flushed,
            None => Acknowledgment::None,
        };
        publisher.will_journal = self.must_save(channel, &items, message.scope, acknowledgment);
        let (published, queue_count) =
            self.deliver_and_route(channel, &mut publisher, &items, turn)?;
        if channel.is_monitored() {
            self.record_activity(
                &channel.name,
                message.source,
                &items,
                published.first_id,
                turn,
            );
        }
        if queue_count == 0 && !publisher.will_journal {
            return Ok(self.ack_job(Some(published), message.job));
        }
        let delivered = DeliveredBatch {
            publisher: &publisher,
            items: &items,
            published,
            queue_count,
            is_typed: false,
        };
        Ok(new_batch().submit_and_wait(message.job, self, |batch| {
            delivered.to_op(self, batch, acknowledgment)
        }))
    }

    /// Acknowledges `job`, if any, in a transaction of its own. The future then resolves to
    /// `published`.
    pub(crate) fn ack_job(
        &self,
        published: Option<PublishOutcome>,
        job: Option<Lease>,
    ) -> PublishFuture {
        let Some(lease) = job else {
            return std::future::ready(Ok(published)).boxed();
        };
        let acked = (self.store).transact_without_fsync(move |sql| queue::ack(sql, &[lease]));
        acked.map(move |acked| acked.and(Ok(published))).boxed()
    }
}
