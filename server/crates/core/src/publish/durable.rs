//! Publishing to durable channels.
//!
//! A batch is committed to the database before it is delivered and acknowledged. If the commit
//! fails, no subscriber receives it.

use super::deliver;
use super::effects::{Admission, AlertAuthor, EffectContext, Effects, alert_state};
use super::enqueue::matching_groups;
use crate::context::Server;
use hubbub_engine::{Envelope, GroupJob};
use hubbub_hub::channel::tail::LocalPublisher;
use hubbub_hub::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_hub::groups::GroupId;
use hubbub_hub::quota::memory;
use hubbub_hub::{
    AcceptedBatch, Channel, Client, CommitInfo, CommitReceipt, DeliveryScope, Hub, Item,
    PendingCommand, PublishOutcome, Publisher, RecordBuffer, Timestamp, TurnContext,
};
use hubbub_persistence::{WriteOp, to_stored_record, to_stored_retention};
use hubbub_shared::clock;
use hubbub_shared::encoding::{Outgoing, PublishedRef};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::repository::channels;
use hubbub_store::repository::mqtt::sessions::{self, Change, Fence};
use hubbub_store::repository::queue::{self, Lease};
use hubbub_store::{self as store, Error, Transaction, WriteIntent};
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;

/// An acknowledgment that is owed to the publisher for one message of a batch.
#[derive(Clone)]
pub struct PublishAck {
    /// The message's index in the batch.
    pub index: usize,
    /// The id of the publish command. Text commands have none.
    pub id: Option<Box<str>>,
}

/// A batch of messages for a durable channel, queued as one operation for the database writer.
#[derive(Clone)]
pub(crate) struct DurableBatch {
    channel: Arc<Channel>,
    from: ClientName,
    client: Option<Arc<Client>>,
    pending: Option<PendingCommand>,
    echo: bool,
    messages: RecordBuffer,
    keys: Vec<IdempotencyKeys<'static>>,
    acks: Vec<PublishAck>,
    /// The id of the first message, assigned by the transaction.
    first_id: MessageId,
    at: Timestamp,
    /// The result of the transaction: the batch split into new and duplicate messages.
    segments: Vec<Segment>,
    /// The consumer groups for which the transaction has enqueued jobs.
    groups: Vec<GroupId>,
    effects: Effects,
    /// Set if the transaction has rejected the batch without writing it.
    rejection: Option<ProtocolError>,
    /// The lease (time-limited claim) on a queue job that this publish completes. The job is
    /// acknowledged in the same transaction. If the lease is no longer valid, nothing is published.
    job: Option<Lease>,
    /// Changes to the publisher's MQTT session, applied in the same transaction. The batch is
    /// rejected if another connection has taken over the session.
    session: Option<(Fence, Vec<Change>)>,
    /// Shared by the batches of a publisher whose messages must stay in order. See
    /// [`DurableBatch::with_pipeline_receipt`].
    pipeline_receipt: Option<CommitReceipt>,
    /// Receives the result of a single-message batch.
    result_tx: Option<async_channel::Sender<Result<Option<PublishOutcome>, ProtocolError>>>,
}

/// Consecutive messages of a batch that are either all new or all duplicates.
#[derive(Clone)]
struct Segment {
    messages: Range<usize>,
    /// Whether the messages were already committed under the same idempotency keys.
    is_duplicate: bool,
    first_seq: u64,
    first_id: MessageId,
    /// The position of the preceding message in the global order of durable messages.
    previous_position: u64,
}

impl DurableBatch {
    /// Copies `items` into a new batch.
    pub(crate) fn new(
        context: &Arc<EffectContext>,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        from: &ClientName,
        items: &[Item<'_>],
        acks: Vec<PublishAck>,
        at: Timestamp,
    ) -> DurableBatch {
        let first_id = MessageId::default();
        let messages = RecordBuffer::pack(publisher.name, items, first_id, at.unix_ms());
        DurableBatch {
            channel: channel.clone(),
            from: from.clone(),
            client: publisher.client.cloned(),
            pending: publisher.pending_command(),
            echo: publisher.echo,
            effects: Effects::new(context, channel, items, &messages),
            rejection: None,
            messages,
            keys: publisher
                .idempotency_keys
                .iter()
                .map(IdempotencyKeys::to_owned)
                .collect(),
            acks,
            first_id,
            at,
            segments: Vec::new(),
            groups: Vec::new(),
            job: None,
            session: None,
            pipeline_receipt: None,
            result_tx: None,
        }
    }

    /// Makes the batch fail if an earlier batch with the same receipt has failed, so that a
    /// publisher's messages are never committed out of order.
    pub(crate) fn with_pipeline_receipt(
        self,
        pipeline_receipt: Option<CommitReceipt>,
    ) -> DurableBatch {
        DurableBatch {
            pipeline_receipt,
            ..self
        }
    }

    /// Sets on whose behalf the batch changes alerts, if it does.
    pub(crate) fn with_alert_author(
        mut self,
        author: impl FnOnce() -> AlertAuthor,
    ) -> DurableBatch {
        self.effects.set_author(author);
        self
    }

    /// Commits changes to the publisher's MQTT session together with the batch.
    pub(crate) fn with_session(self, session: Option<(Fence, Vec<Change>)>) -> DurableBatch {
        DurableBatch { session, ..self }
    }

    /// Submits a single-message batch. The future resolves after the commit, to `None` if the lease
    /// on `job` was lost.
    pub(crate) fn submit_and_wait(
        self,
        job: Option<Lease>,
        server: &Server,
    ) -> impl Future<Output = Result<Option<PublishOutcome>, ProtocolError>> + Send + 'static {
        let (sender, receiver) = async_channel::bounded(1);
        let submitted = DurableBatch {
            job,
            result_tx: Some(sender),
            ..self
        }
        .submit(server);
        async move {
            submitted?;
            receiver.recv().await.unwrap_or(Ok(None))
        }
    }

    /// Clones the batch without its connection to the publisher, for use in an [`InDoubtCommit`].
    pub(crate) fn clone_detached(&self) -> DurableBatch {
        DurableBatch {
            client: None,
            pending: None,
            echo: true,
            acks: Vec::new(),
            result_tx: None,
            ..self.clone()
        }
    }

    /// Queues the batch for the database writer.
    pub(crate) fn submit(self, server: &Server) -> Result<(), ProtocolError> {
        // The tail has an origin (the identity of the database) only if the database is shared.
        let Some(store) = server
            .store
            .as_ref()
            .filter(|_| server.hub.channels.tail.origin().is_some())
        else {
            let message = format!(
                "durable messages and alerts require a shared database, so {} cannot accept them",
                self.channel.name
            );
            return Err(ProtocolError::new(Code::Storage, message));
        };
        if !store.has_capacity(self.bytes()) {
            return Err(memory::exhausted_error());
        }
        store.write(Box::new(self));
        Ok(())
    }

    /// Delivers the new messages, and acknowledges both new and duplicate ones.
    fn deliver(&self, hub: &Hub, turn: &mut TurnContext) -> Result<(), ProtocolError> {
        if let Some(error) = &self.rejection {
            return Err(error.clone());
        }
        if self.session.is_some() && self.segments.is_empty() {
            return Err(ProtocolError::new(
                Code::NameTaken,
                "the session was taken over or deleted",
            ));
        }

        hub.groups.notify_new_jobs(&self.groups);
        if !self.segments.is_empty() {
            self.effects.finish();
        }
        let items: Vec<Item<'_>> = self
            .messages
            .iter()
            .map(|(_, record)| record.item)
            .collect();
        for Segment {
            messages,
            is_duplicate,
            first_seq,
            first_id,
            previous_position,
        } in &self.segments
        {
            let first_seq = *first_seq;
            let first_id = *first_id;
            let keys: Vec<IdempotencyKeys<'_>> = self
                .keys
                .iter()
                .filter_map(|keys| keys.slice(messages))
                .collect();
            let publisher = Publisher {
                name: self.from.as_str(),
                client: self.client.as_ref(),
                receipt: self.pending.as_ref().and_then(PendingCommand::receipt),
                echo: self.echo,
                receive_buffer: None,
                idempotency_keys: &keys,
                scope: DeliveryScope::Cluster,
                commit: Some(CommitInfo {
                    first_seq,
                    first_id,
                    at: self.at,
                    previous_position: *previous_position,
                }),
            };
            let published = if *is_duplicate {
                PublishOutcome {
                    first_seq,
                    first_id,
                    receivers: 0,
                }
            } else {
                let items = &items[messages.clone()];
                let mut published = deliver(hub, &self.channel, &publisher, items, turn)?;
                // The `alert` command, which has no connection here, reports routes separately.
                if self.client.is_some() {
                    published.receivers += self.effects.route_count();
                }
                published
            };

            if !keys.is_empty() {
                let receipt = PublishReceipt {
                    origin: hub.channels.tail.origin().cloned(),
                    published,
                };
                let mut dedup = hub.dedup.lock();
                for keys in &keys {
                    let receipt = PublishReceipt {
                        published: published.advanced_by(keys.index),
                        ..receipt.clone()
                    };
                    dedup.record_remote(
                        &self.channel.name,
                        &IdempotencyKeys {
                            index: 0,
                            ..keys.clone()
                        },
                        &receipt,
                        turn.now.instant,
                    );
                }
            }

            self.reply(messages, published, hub, turn);
            if let Some(result_tx) = &self.result_tx {
                let _ = result_tx.try_send(Ok(Some(published)));
            }
        }
        Ok(())
    }

    fn reply(
        &self,
        range: &Range<usize>,
        published: PublishOutcome,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        let Some(client) = &self.client else {
            return;
        };
        for PublishAck { index, id } in self.acks.iter().filter(|ack| range.contains(&ack.index)) {
            let published = published.advanced_by(index - range.start);
            let reply = PublishedRef {
                origin: origin(hub),
                seq: published.first_seq,
                id: published.first_id,
                subscribers: published.receivers,
            };
            hub.send(
                client,
                &Outgoing::Published(id.as_deref(), &self.channel.name, reply),
                0,
                turn,
            );
        }
    }

    /// Returns the index ranges of the messages that are already in the database, each with the
    /// deduplication record of its first message.
    fn find_duplicates(
        &self,
        transaction: &mut dyn Transaction,
    ) -> Result<Vec<(Range<usize>, store::DedupRecord)>, Error> {
        let mut duplicates = Vec::new();
        for keys in &self.keys {
            let numbers = keys.number..keys.number + keys.count as u64;
            for stored in
                transaction.find_dedup_records(&self.channel.name, &keys.prefix, numbers.clone())?
            {
                let start = numbers.start.max(stored.number);
                let end = numbers.end.min(stored.number + stored.count);
                let index = |number: u64| keys.index + (number - keys.number) as usize;
                let skipped = start - stored.number;
                let stored = store::DedupRecord {
                    seq: stored.seq + skipped,
                    hlc: stored.hlc + skipped,
                    ..stored
                };
                duplicates.push((index(start)..index(end), stored));
            }
        }
        duplicates.sort_by_key(|(messages, _)| messages.start);
        Ok(duplicates)
    }

    fn reject(&self, error: &ProtocolError, hub: &Hub, turn: &mut TurnContext) {
        let (Some(client), Some(pending)) = (&self.client, &self.pending) else {
            return;
        };
        pending.fail(error);
        hub.channels.tail.lock().remove_publisher(self.first_id);
        let mut acks = self.acks.iter().peekable();
        for index in 0..self.messages.len() {
            let id = acks
                .next_if(|ack| ack.index == index)
                .and_then(|ack| ack.id.as_deref());
            hub.send_error(client, id, error, turn);
        }
    }
}

impl WriteOp for DurableBatch {
    fn bytes(&self) -> usize {
        self.messages.memory() + self.effects.weight()
    }

    fn pipeline_receipt(&self) -> Option<&CommitReceipt> {
        self.pipeline_receipt.as_ref()
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        let key = |keys: &IdempotencyKeys<'_>| {
            (
                keys.prefix.to_string(),
                keys.number..keys.number + keys.count as u64,
            )
        };
        vec![WriteIntent {
            channel: self.channel.name.to_string(),
            keys: self.keys.iter().map(key).collect(),
        }]
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error> {
        self.segments.clear();
        self.rejection = None;
        match self.effects.admit(transaction, hub, &self.channel.name)? {
            Admission::Publish => {}
            Admission::Skip => return Ok(()),
            Admission::Reject(error) => {
                self.rejection = Some(error);
                return Ok(());
            }
        }
        if let Some(lease) = self.job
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

        let name = &self.channel.name;
        let state = transaction.channel_state(name)?;
        if !state.is_durable {
            // The channel is durable only because of a retention rule on this server. Store that
            // retention in the database. Otherwise a server without the rule would treat the
            // channel as non-durable and trim its history.
            if let Some(rule) = hub.channels.rule_retention(name) {
                channels::set_retention(
                    transaction,
                    &[(name, to_stored_retention(rule))],
                    i64::MAX,
                )?;
            }
        }

        // Advance the message id clock past all stored ids. Ids must keep ascending even if the
        // channel has only just become durable.
        let history = &hub.channels.history;
        let mut previous_position = transaction.last_position()?;
        history.observe(previous_position.max(transaction.channel_last_hlc(name)?));
        self.first_id =
            MessageId::durable(history.next_id(clock::unix_ms(), self.messages.len()).hlc);
        // A database failover may have lost messages that were already delivered. Do not reuse
        // their sequence numbers.
        let mut min_seq = self.channel.durable_seq();
        if !state.has_durable_seq {
            min_seq = min_seq.max(channels::sequence_watermark(transaction, name)?);
        }

        let duplicates = self.find_duplicates(transaction)?;
        let is_duplicate = |index| duplicates.iter().any(|(range, _)| range.contains(&index));
        if let Some(messages) =
            self.effects
                .change_alerts(transaction, name, self.first_id, is_duplicate)?
        {
            self.messages = messages;
        }

        let mut duplicates = duplicates.into_iter().peekable();
        let mut segments: Vec<Segment> = Vec::new();
        let mut duplicates_end = 0;
        self.groups = matching_groups(transaction, hub, name)?;
        let mut jobs = Vec::new();
        let mut forwarded = Vec::new();
        let should_forward = state.is_monitored || self.effects.is_routed();
        for (index, (_, record)) in self.messages.iter().enumerate() {
            if let Some((messages, stored)) =
                duplicates.next_if(|(messages, _)| messages.start == index)
            {
                duplicates_end = messages.end;
                let server = stored.server.unwrap_or(MessageId::DURABLE);
                let first_id = MessageId {
                    hlc: stored.hlc,
                    server,
                };
                segments.push(Segment {
                    messages,
                    is_duplicate: true,
                    first_seq: stored.seq,
                    first_id,
                    previous_position,
                });
            }
            if index < duplicates_end {
                continue;
            }

            let position = self.first_id.offset_by(index).hlc;
            let stored = store::Record {
                hlc: position,
                server: Some(MessageId::DURABLE),
                ..to_stored_record(0, origin(hub), &record)
            };
            let seq = transaction.append(name, min_seq, &stored)?;
            let stored = store::Record { seq, ..stored };
            if !self.groups.is_empty() {
                jobs.push(GroupJob::new(name, &stored, self.first_id.server));
            }
            if should_forward && alert_state(name, &record.item).is_none() {
                forwarded.push((
                    Envelope::new(&stored, self.first_id.server),
                    record.item.clone(),
                ));
            }
            match segments.last_mut().filter(|last| !last.is_duplicate) {
                Some(last) => last.messages.end = index + 1,
                None => {
                    let first_id = self.first_id.offset_by(index);
                    segments.push(Segment {
                        messages: index..index + 1,
                        is_duplicate: false,
                        first_seq: seq,
                        first_id,
                        previous_position,
                    });
                }
            }
            previous_position = position;
        }

        GroupJob::enqueue(transaction, &self.groups, &jobs)?;
        self.effects
            .forward(transaction, name, state.is_monitored, &forwarded)?;
        for segment in segments.iter().filter(|segment| !segment.is_duplicate) {
            for keys in self
                .keys
                .iter()
                .filter_map(|keys| keys.slice(&segment.messages))
            {
                let stored = store::DedupRecord {
                    number: keys.number,
                    count: keys.count as u64,
                    seq: segment.first_seq + keys.index as u64,
                    hlc: segment.first_id.offset_by(keys.index).hlc,
                    server: Some(MessageId::DURABLE),
                };
                transaction.save_dedup_record(name, &keys.prefix, &stored, self.at.unix_ms())?;
            }
        }

        if let Some(client) = self
            .client
            .clone()
            .filter(|_| segments.iter().any(|segment| !segment.is_duplicate))
        {
            let positions = self.first_id.hlc..self.first_id.offset_by(self.messages.len()).hlc;
            let publisher = LocalPublisher {
                positions,
                name: self.from.shared(),
                client,
                echo: self.echo,
            };
            hub.channels.tail.lock().add_publisher(publisher);
        }
        self.segments = segments;
        Ok(())
    }

    fn for_each_batch(&self, visit: &mut dyn FnMut(&AcceptedBatch<'_>)) {
        let items: Vec<Item<'_>> = self
            .messages
            .iter()
            .map(|(_, record)| record.item)
            .collect();
        for Segment {
            messages, first_id, ..
        } in self.segments.iter().filter(|segment| !segment.is_duplicate)
        {
            let channel = &*self.channel.name;
            let items = &items[messages.clone()];
            let publisher = self.client.as_ref();
            visit(&AcceptedBatch {
                channel,
                first_id: *first_id,
                items,
                publisher,
                receipt: None,
            });
        }
    }

    fn in_doubt_check(&self) -> Option<Box<dyn WriteOp>> {
        Some(Box::new(InDoubtCommit(vec![self.clone_detached()])))
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        if let Err(error) = result.and_then(|()| self.deliver(hub, turn)) {
            self.reject(&error, hub, turn);
            if let Some(result_tx) = &self.result_tx {
                let _ = result_tx.try_send(Err(error));
            }
        }
        if self.client.is_some() {
            // During a graceful shutdown, the server watches this counter to detect that a reply
            // has been sent.
            hub.counters.deferred_replies.add(1);
        }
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

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Hub) -> Result<(), Error> {
        for batch in &mut self.0 {
            batch.segments.retain(|segment| !segment.is_duplicate);
            let Some(first) = batch.segments.first() else {
                continue;
            };
            // Compare more than the position, because after a rollback another server may have
            // reused it.
            // The `hlc` column holds the position, and server 0 marks durable messages.
            let select = "SELECT 1 FROM message JOIN channel ON channel.id = message.channel
                WHERE server = 0 AND hlc = $1 AND name = $2 AND at_ms = $3 AND sender = $4";
            let position = first.first_id.hlc;
            let at_ms = batch.at.unix_ms();
            if transaction
                .query_opt(
                    select,
                    &[
                        &position,
                        &&*batch.channel.name,
                        &at_ms,
                        &batch.from.as_str(),
                    ],
                )?
                .is_none()
            {
                batch.segments.clear();
            }
        }
        Ok(())
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        for batch in self.0 {
            Box::new(batch).finish(result.clone(), hub, turn);
        }
    }
}

/// Returns the value of the `origin` field of durable messages. It identifies the database, which
/// assigns their sequence numbers.
fn origin(hub: &Hub) -> &str {
    hub.channels
        .tail
        .origin()
        .map_or(&hub.origin, |origin| origin)
}
