//! Publishing to durable channels.
//!
//! A batch is committed to the database before it is delivered and acknowledged. If the commit
//! fails, no subscriber receives it.

use super::effects::{BatchEffects, alert_state};
use super::jobs::matching_groups;
use super::submission::{Partition, Submission, shed_sender};
use crate::mqtt::db::sessions::{self, Fence, Mutation};
use crate::queues::job::{Envelope, GroupJob};
use hubbub_broker::channel::tail::LocalPublisher;
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_broker::groups::GroupId;
use hubbub_broker::{
    AcceptedBatch, Broker, CommitInfo, CommitStatus, DeliveryScope, PendingCommand, PublishOutcome,
    Publisher, TurnContext,
};
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store as store;
use hubbub_store::messages::channels;
use hubbub_store::{Error, Transaction, WriteIntent, queue};
use hubbub_store::{WriteOp, to_stored_record};
use std::ops::Range;

/// A batch of messages for a durable channel, queued as one operation for the database writer.
#[derive(Clone)]
pub(crate) struct DurableBatch {
    batch: Submission,
    from: ClientName,
    /// The id of the first message, assigned by the transaction.
    first_id: MessageId,
    /// The result of the transaction: the batch split into new and duplicate messages.
    segments: Vec<WrittenPartition>,
    /// The consumer groups for which the transaction has enqueued jobs.
    groups: Vec<GroupId>,
    effects: BatchEffects,
    /// Set if the transaction has rejected the batch without writing it.
    rejection: Option<ProtocolError>,
    /// Changes to the publisher's MQTT session, applied in the same transaction. The batch is
    /// rejected if another connection has taken over the session.
    pub(super) session: Option<(Fence, Vec<Mutation>)>,
    /// Makes the batch fail if an earlier batch with the same status has failed, so that a
    /// publisher's messages are never committed out of order.
    pub(super) pipeline_status: Option<CommitStatus>,
}

/// A [`Partition`] after it has been written.
#[derive(Clone)]
struct WrittenPartition {
    messages: Range<usize>,
    /// Whether the messages were already committed under the same idempotency keys.
    is_duplicate: bool,
    published: PublishOutcome,
    /// The position of the preceding message in the global order of durable messages.
    previous_position: Position,
}

impl DurableBatch {
    pub(super) fn new(batch: Submission, from: ClientName, effects: BatchEffects) -> DurableBatch {
        DurableBatch {
            batch,
            from,
            effects,
            rejection: None,
            first_id: MessageId::default(),
            segments: Vec::new(),
            groups: Vec::new(),
            session: None,
            pipeline_status: None,
        }
    }

    /// Delivers the new messages, and acknowledges both new and duplicate ones. Returns the outcome
    /// of the last segment, or `None` if the transaction has skipped the batch.
    fn fan_out(
        &self,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>, ProtocolError> {
        if let Some(error) = &self.rejection {
            return Err(error.clone());
        }
        if self.session.is_some() && self.segments.is_empty() {
            return Err(ProtocolError::new(
                Code::NameTaken,
                "the session was taken over or deleted",
            ));
        }

        broker.groups.notify_new_jobs(&self.groups);
        if !self.segments.is_empty() {
            self.effects.finish();
        }
        let batch = &self.batch;
        let items = batch.items();
        let mut outcome = None;
        for segment in &self.segments {
            let messages = &segment.messages;
            let mut published = segment.published;
            let keys = batch.keys.iter().filter_map(|keys| keys.slice(messages));
            let keys: Vec<_> = keys.collect();
            let publisher = Publisher {
                name: self.from.as_str(),
                client: batch.client(),
                commit_status: batch
                    .pending
                    .as_ref()
                    .and_then(PendingCommand::commit_status),
                echo: batch.echo,
                receive_buffer: None,
                idempotency_keys: &keys,
                scope: DeliveryScope::Cluster,
                will_enqueue_routes: false,
                will_journal: false,
            };
            if !segment.is_duplicate {
                let items = &items[messages.clone()];
                let commit = CommitInfo {
                    first_seq: published.first_seq,
                    first_id: published.first_id,
                    at: batch.at,
                    previous_position: segment.previous_position,
                };
                published =
                    broker.publish_committed(&batch.channel, &publisher, items, commit, turn)?;
                // The `alert` command, which has no connection here, reports routes separately.
                if batch.client().is_some() {
                    published.receivers += self.effects.route_count();
                }
            }

            for keys in keys {
                let receipt = PublishReceipt {
                    origin: broker.channels.tail.origin().cloned(),
                    published: published.advanced_by(keys.index),
                };
                let keys = IdempotencyKeys { index: 0, ..keys };
                let mut dedup = broker.dedup.lock();
                dedup.record_remote(&batch.channel.name, &keys, &receipt, turn.now.instant);
            }
            batch.acknowledge(messages, published, origin(broker), broker, turn);
            outcome = Some(published);
        }
        Ok(outcome)
    }
}

impl WriteOp for DurableBatch {
    fn bytes(&self) -> usize {
        self.batch.messages.memory() + self.effects.weight()
    }

    fn is_paging(&self) -> bool {
        self.effects.is_paging()
    }

    fn pipeline_status(&self) -> Option<&CommitStatus> {
        self.pipeline_status.as_ref()
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        vec![self.batch.write_intent()]
    }

    fn write(&mut self, transaction: &mut dyn Transaction, broker: &Broker) -> Result<(), Error> {
        self.segments.clear();
        self.rejection = None;
        let batch = &mut self.batch;
        let name = &batch.channel.name;
        match self.effects.admit(transaction, broker, name) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) => {
                self.rejection = Some(error.refusal().ok_or(error)?);
                return Ok(());
            }
        }
        if let Some(lease) = batch.job
            && queue::ack(transaction, &[lease])? != [true]
        {
            return Ok(());
        }
        if let Some((fence, changes)) = &self.session {
            // If another connection has taken over the session, publish nothing. That connection
            // has no record of these packet ids, so it will publish the messages when the client
            // resends them.
            if !sessions::apply(transaction, *fence, changes)? {
                return Ok(());
            }
        }

        let state = transaction.channel_state(name)?;
        if !state.is_durable {
            // The channel is durable only because of a retention rule on this server. Store that
            // retention in the database. Otherwise a server without the rule would treat the
            // channel as non-durable and trim its history.
            if let Some(rule) = broker.channels.rule_retention(name) {
                channels::set_retention(transaction, &[(name, rule)], i64::MAX)?;
            }
        }

        // Advance the message id clock past all stored ids. Ids must keep ascending even if the
        // channel has only just become durable.
        let history = &broker.channels.history;
        let mut previous_position = transaction.last_position()?;
        history.observe(previous_position.hlc().max(state.last_hlc));
        let reserved = history.next_id(clock::timestamp(), batch.messages.len());
        let first_position = Position::from_hlc(reserved.hlc);
        self.first_id = MessageId::durable(first_position);
        // A database failover may have lost messages that were already delivered. Do not reuse
        // their sequence numbers.
        let mut min_seq = batch.channel.durable_seq();
        if state.durable_seq == Seq::ZERO {
            min_seq = min_seq.max(channels::sequence_watermark(transaction, name)?);
        }

        let partitions = batch.partition(transaction)?;
        let is_duplicate = |index| {
            let mut duplicates = partitions.iter().filter(|part| part.original.is_some());
            duplicates.any(|part| part.messages.contains(&index))
        };
        if let Some(messages) =
            self.effects
                .change_alerts(transaction, name, self.first_id, is_duplicate)?
        {
            batch.messages = messages;
        }

        let mut segments = Vec::new();
        self.groups = matching_groups(transaction, broker, name)?;
        let mut jobs = Vec::new();
        let mut forwarded = Vec::new();
        // Only the cache knows whether a pattern matches the channel.
        let is_monitored = state.is_monitored || batch.channel.is_monitored();
        let should_forward = is_monitored || self.effects.is_routed();
        let mut records = batch.messages.iter();
        for Partition { messages, original } in partitions {
            let mut segment = WrittenPartition {
                messages: messages.clone(),
                is_duplicate: original.is_some(),
                published: original.unwrap_or_default(),
                previous_position,
            };
            for (index, (_, record)) in messages.zip(&mut records) {
                if segment.is_duplicate {
                    continue;
                }
                let position = first_position + index as u64;
                let stored = store::Record {
                    hlc: position.hlc(),
                    server: Some(MessageId::DURABLE),
                    ..to_stored_record(Seq::ZERO, origin(broker), &record)
                };
                let seq = transaction.append(name, min_seq, &stored)?;
                let stored = store::Record { seq, ..stored };
                if !self.groups.is_empty() {
                    jobs.push(GroupJob::new(name, &stored));
                }
                if should_forward && alert_state(name, &record.item).is_none() {
                    forwarded.push((Envelope::new(&stored), record.item.clone()));
                }
                if index == segment.messages.start {
                    segment.published.first_seq = seq;
                    segment.published.first_id = MessageId::durable(position);
                }
                previous_position = position;
            }
            segments.push(segment);
        }

        GroupJob::enqueue(transaction, &self.groups, &jobs)?;
        self.effects
            .forward(transaction, name, is_monitored, &forwarded)?;
        for segment in segments.iter().filter(|segment| !segment.is_duplicate) {
            batch.save_keys(transaction, &segment.messages, segment.published)?;
        }

        if let Some(client) = batch.client()
            && segments.iter().any(|segment| !segment.is_duplicate)
        {
            let positions = first_position..first_position + batch.messages.len() as u64;
            let publisher = LocalPublisher {
                positions,
                name: self.from.shared(),
                client: client.clone(),
                echo: batch.echo,
            };
            broker.channels.tail.lock().add_publisher(publisher);
        }
        self.segments = segments;
        Ok(())
    }

    fn for_each_batch(&self, visit: &mut dyn FnMut(&AcceptedBatch<'_>)) {
        let items = self.batch.items();
        for segment in self.segments.iter().filter(|segment| !segment.is_duplicate) {
            visit(&AcceptedBatch {
                channel: &self.batch.channel.name,
                first_id: segment.published.first_id,
                items: &items[segment.messages.clone()],
                publisher: self.batch.client(),
                commit_status: None,
                needs_enqueue: false,
            });
        }
    }

    fn in_doubt_check(&self) -> Option<Box<dyn WriteOp>> {
        let mut copy = self.clone();
        copy.batch.detach();
        Some(Box::new(InDoubtCommit(vec![copy])))
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        let result = result.and_then(|()| self.fan_out(broker, turn));
        let (Err(error), Some(client)) = (&result, self.batch.client()) else {
            return self.batch.finish(result, broker, turn);
        };
        let error = error.clone();
        let client = client.clone();
        broker.channels.tail.lock().remove_publisher(self.first_id);
        self.batch.finish(result, broker, turn);
        shed_sender(&client, error, &self.effects.context.cluster, broker, turn);
    }
}

/// Batches whose commit may or may not have succeeded, because the database did not confirm it.
///
/// This operation checks whether they were committed and, if so, delivers them. Ordinary
/// subscribers would receive them anyway when their server catches up from the database. Queue
/// groups would not, because only the server that accepted a message delivers it to them.
pub(crate) struct InDoubtCommit(pub Vec<DurableBatch>);

impl WriteOp for InDoubtCommit {
    fn bytes(&self) -> usize {
        0
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        self.0.iter().flat_map(WriteOp::write_intents).collect()
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Broker) -> Result<(), Error> {
        for op in &mut self.0 {
            op.segments.retain(|segment| !segment.is_duplicate);
            let Some(first) = op.segments.first() else {
                continue;
            };
            // Compare more than the position, because after a rollback another server may have
            // reused it.
            // The `hlc` column holds the position, and server 0 marks durable messages.
            let select = "SELECT 1 FROM message JOIN channel ON channel.id = message.channel
                WHERE server = 0 AND hlc = $1 AND name = $2 AND at_ms = $3 AND sender = $4";
            let position = first.published.first_id.hlc;
            let at = op.batch.at.at();
            let name = &*op.batch.channel.name;
            if !transaction.exists(select, &[&position, &name, &at, &op.from.as_str()])? {
                op.segments.clear();
            }
        }
        Ok(())
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        for batch in self.0 {
            Box::new(batch).finish(result.clone(), broker, turn);
        }
    }
}

/// Returns the value of the `origin` field of durable messages. It identifies the database, which
/// assigns their sequence numbers.
fn origin(broker: &Broker) -> &str {
    broker
        .channels
        .tail
        .origin()
        .map_or(&broker.origin, |origin| origin)
}
