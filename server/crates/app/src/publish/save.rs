//! Saves messages of a non-durable channel that have been delivered, and then acknowledges them.
//!
//! New messages are appended to the journal, and get their rows from the next flush of the cache.
//! Duplicates get their rows at once, because their first attempt may have failed, and this server's
//! cache need not have them. So do typed messages, which a flood could push out of the cache.

use super::Acknowledgment;
use super::jobs::Jobs;
use super::retries::{Attempt, Retries, SenderId};
use super::submission::{Submission, shed_sender};
use crate::context::Server;
use hubbub_broker::dedup::PublishReceipt;
use hubbub_broker::{
    Broker, Channel, DeliveryScope, Item, PendingCommand, PublishOutcome, Publisher, TurnContext,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::journal::JournalEntry;
use hubbub_store::messages::keys;
use hubbub_store::{Durability, Error, Record, Transaction, WriteIntent, WriteOp};
use hubbub_store::{queue, to_stored_record};
use std::sync::Arc;

/// A database operation that saves a delivered batch, together with its jobs.
pub(super) struct SaveBatch {
    batch: Submission,
    /// The outcome of the batch's first delivery.
    receipt: PublishReceipt,
    form: SavedForm,
    jobs: Option<Box<Jobs>>,
    durability: Durability,
    /// Whether the messages are acknowledged even if the commit fails.
    is_best_effort: bool,
    retries: Arc<Retries>,
    /// Identifies the only message, if a refusal has to be remembered.
    pub(super) attempt: Option<(SenderId, Attempt)>,
}

/// The form in which a [`SaveBatch`] saves its messages.
pub(super) enum SavedForm {
    /// They need not be saved, and only their jobs are.
    Nothing,
    Journal(JournalEntry),
    Rows,
}

/// New messages that have just been delivered.
pub(super) struct DeliveredBatch<'a> {
    pub publisher: &'a Publisher<'a>,
    pub items: &'a [Item<'a>],
    pub published: PublishOutcome,
    /// The number of consumer groups and routes that take each message.
    pub queue_count: usize,
    /// Whether a person has typed them.
    pub is_typed: bool,
}

impl DeliveredBatch<'_> {
    /// Returns the operation that saves the messages. `batch` has no copy of them yet.
    pub(super) fn to_op(
        &self,
        server: &Server,
        mut batch: Submission,
        acknowledgment: Acknowledgment,
    ) -> SaveBatch {
        let DeliveredBatch {
            publisher,
            items,
            published,
            queue_count,
            is_typed,
        } = *self;
        let mut form = SavedForm::Nothing;
        if publisher.will_journal && is_typed {
            form = SavedForm::Rows;
        } else if publisher.will_journal {
            let entry =
                JournalEntry::new(&batch.channel, publisher, items, published, batch.at.at());
            form = SavedForm::Journal(entry);
        }
        if queue_count > 0 || is_typed {
            batch = batch.copy_messages(publisher, items);
        } else if let (Some(client), SavedForm::Journal(entry)) = (publisher.client, &form) {
            let status = publisher.commit_status;
            batch.pending = Some(PendingCommand::journaling(client, entry.size(), status));
        }

        let receipt = PublishReceipt {
            origin: None,
            published,
        };
        SaveBatch::new(server, batch, receipt, form, queue_count, acknowledgment)
    }
}

impl Server {
    /// Returns `true` if messages of a non-durable channel must be saved before their acknowledgment.
    #[inline(always)]
    pub(super) fn must_save(
        &self,
        channel: &Channel,
        items: &[Item<'_>],
        scope: DeliveryScope,
        acknowledgment: Acknowledgment,
    ) -> bool {
        let is_wanted = match acknowledgment {
            Acknowledgment::None => false,
            // Jobs wait for a commit even during an outage.
            Acknowledgment::Written => {
                !self.store.is_down() || self.queue_count(channel, items) > 0
            }
            Acknowledgment::Flushed => true,
        };
        is_wanted
            && scope == DeliveryScope::Cluster
            && !self.store.is_in_memory
            && self.broker.channels.history.is_kept(&channel.name)
    }
}

impl SaveBatch {
    /// Creates the operation for a batch that `queue_count` consumer groups and routes take. Unless it
    /// only needs the journal, `batch` must have a copy of its messages.
    pub(super) fn new(
        server: &Server,
        batch: Submission,
        receipt: PublishReceipt,
        form: SavedForm,
        queue_count: usize,
        acknowledgment: Acknowledgment,
    ) -> SaveBatch {
        let is_best_effort = acknowledgment == Acknowledgment::Written && queue_count == 0;
        // PostgreSQL replicates only what it has flushed.
        let durability = if is_best_effort && !server.store.is_postgres() {
            Durability::Relaxed
        } else {
            Durability::Sync
        };
        SaveBatch {
            batch,
            receipt,
            form,
            jobs: Jobs::new(queue_count, &server.delivery),
            durability,
            is_best_effort,
            retries: server.retries.clone(),
            attempt: None,
        }
    }

    /// Saves the messages under the IDs of their first attempt, unless they have rows already.
    fn write_rows(
        &self,
        transaction: &mut dyn Transaction,
        origin: &str,
        broker: &Broker,
    ) -> Result<(), Error> {
        let history = &broker.channels.history;
        let channel = &self.batch.channel.name;
        let PublishOutcome {
            first_seq,
            first_id,
            ..
        } = self.receipt.published;

        // A duplicate may differ from its original, which is what the subscribers have received.
        let mut cached = None;
        if origin == broker.origin && self.batch.channel.has_unsaved() {
            history.prepare_early_save(&self.batch.channel);
            cached = self.batch.channel.unsaved().records;
            history.mark_changed(&self.batch.channel);
        }
        let cached = cached.iter().flat_map(|records| records.iter());
        let mut originals = cached.skip_while(|(seq, _)| *seq < first_seq).peekable();

        transaction.merge_staged()?;
        for (index, (_, duplicate)) in self.batch.messages.iter().enumerate() {
            let id = first_id.offset_by(index);
            let original = originals.next_if(|(_, record)| record.hlc == id.hlc);
            let record = original.map_or(duplicate, |(_, record)| record);
            // The history skips a message that exceeds its limit alone.
            if record.content_len() > history.limits.bytes {
                continue;
            }
            let record = Record {
                hlc: id.hlc,
                server: Some(id.server),
                at: record.at.min(id.timestamp()),
                ..to_stored_record(first_seq + index as u64, origin, &record)
            };
            transaction.save(channel, &record)?;
        }

        let ranges = self.batch.keys.iter();
        let ranges = ranges.map(|range| self.receipt.with_keys(channel, range));
        keys::save(transaction, &Vec::from_iter(ranges), origin)
    }
}

impl WriteOp for SaveBatch {
    fn bytes(&self) -> usize {
        let entry = self.journal_entry().map_or(0, JournalEntry::size);
        let jobs = self.jobs.as_ref();
        entry + self.batch.messages.memory() + jobs.map_or(0, |jobs| jobs.overhead(self.batch.len))
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        if self.batch.keys.is_empty() && !matches!(self.form, SavedForm::Rows) {
            return Vec::new();
        }
        vec![self.batch.write_intent()]
    }

    fn durability(&self) -> Durability {
        self.durability
    }

    fn is_best_effort(&self) -> bool {
        self.is_best_effort
    }

    fn journal_entry(&self) -> Option<&JournalEntry> {
        match &self.form {
            SavedForm::Journal(entry) => Some(entry),
            SavedForm::Nothing | SavedForm::Rows => None,
        }
    }

    fn write(&mut self, transaction: &mut dyn Transaction, broker: &Broker) -> Result<(), Error> {
        if let Some(lease) = self.batch.job {
            queue::ack(transaction, &[lease])?;
        }
        let origin = self.receipt.origin.as_deref().unwrap_or(&broker.origin);
        if matches!(self.form, SavedForm::Rows) {
            self.write_rows(transaction, origin, broker)?;
        }
        if let Some(jobs) = &mut self.jobs {
            let published = self.receipt.published;
            jobs.write(transaction, broker, &self.batch, origin, published)?;
        }
        Ok(())
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        let batch = self.batch;
        let mut published = self.receipt.published;
        if let Some((sender, attempt)) = self.attempt {
            (self.retries).finish(sender, attempt, published.first_id, result.is_ok());
        }
        if result.is_err()
            && self.receipt.origin.is_none()
            && !matches!(self.form, SavedForm::Nothing)
        {
            let last = published.advanced_by(batch.len - 1);
            batch.channel.mark_refused(last.first_seq);
        }

        if result.is_err() && !self.is_best_effort {
            let client = batch.client().cloned();
            batch.finish(Err(ProtocolError::unsaved()), broker, turn);
            if let Some(client) = client {
                shed_sender(
                    &client,
                    ProtocolError::unsaved(),
                    &self.retries.cluster,
                    broker,
                    turn,
                );
            }
            return;
        }

        // Each route with a new job counts as a receiver.
        published.receivers += self.jobs.map_or(0, |jobs| jobs.wake(broker));
        let origin = self.receipt.origin.as_deref().unwrap_or(&broker.origin);
        batch.acknowledge(&(0..batch.len), published, origin, broker, turn);
        batch.finish(Ok(Some(published)), broker, turn);
    }
}
