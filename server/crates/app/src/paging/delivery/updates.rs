//! Decides what each destination gets of [messages that update](hubbub_shared::message::update).
//!
//! A program gets every message. Any other destination is notified of the first that it accepts, and
//! again when [`Version::notifies_again`]. A private topic gets the others silently.
//!
//! ntfy's app on Android never rings for a replacement. So in a private topic, each message that
//! notifies has its own ID as its key, and the notification before it is removed.
//!
//! The messages themselves are stored and delivered like any others. The hub and the chat clients
//! decide by the same rule whether an update notifies.

use super::db::destinations::DestinationId;
use super::db::series::{self, Recipient, Series};
use super::enqueue::{fit, write};
use super::job::{self, DeliveryJob, JobSubject};
use super::{DeliveryTable, Destination, Wakeups};
use crate::queues::job::Envelope;
use hubbub_auth::digest;
use hubbub_broker::Item;
use hubbub_shared::message::alert::KEY;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::run::RUN;
use hubbub_shared::message::update::{EVENT, Version, control_event, series_name};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_store::{Error, Transaction, queue};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The highest priority at which ntfy's apps make no sound.
const SILENT_PRIORITY: u8 = 2;

/// The series that a batch of one channel's messages continues.
pub(super) struct Updates<'a> {
    table: &'a DeliveryTable,
    channel: &'a str,
    series: BTreeMap<String, Series>,
    /// Whether any of them was unknown.
    has_new: bool,
    /// The latest change to each notification in a private topic.
    changes: BTreeMap<(DestinationId, MessageId), Change<'a>>,
}

/// The silent replacement or removal of a notification.
struct Change<'a> {
    delivery: DeliveryJob,
    item: ItemBuf<'a>,
    /// The update from an earlier batch, which may still be queued.
    obsolete: Option<MessageId>,
}

impl<'a> Updates<'a> {
    pub(super) fn new(table: &'a DeliveryTable, channel: &'a str) -> Self {
        Updates {
            table,
            channel,
            series: BTreeMap::new(),
            has_new: false,
            changes: BTreeMap::new(),
        }
    }

    /// Adds a message to its series, if it has one. Of the `recipients` that accept the message,
    /// leaves those that it notifies.
    pub(super) fn apply(
        &mut self,
        transaction: &mut dyn Transaction,
        envelope: &Envelope,
        item: &Item<'a>,
        recipients: &mut Vec<(&Destination, JobSubject)>,
    ) -> Result<(), Error> {
        let headers = Headers::trusted(item.headers);
        let Some(name) = series_name(self.channel, &envelope.from, &headers) else {
            return Ok(());
        };
        let series = match self.series.entry(digest(&[&name])) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                // The lock keeps two servers from both sending a first notification.
                let stored = series::load(transaction.lock_hub()?, entry.key())?;
                entry.insert(stored)
            }
        };

        let version = Version {
            priority: job::priority(&headers),
            at: envelope.at,
        };
        let replaced = series.latest.replace(version);
        self.has_new |= replaced.is_none();
        // A run's result may be sent again long afterwards, if its acknowledgment was lost.
        let is_run = headers.get(RUN).is_some();
        let is_news = replaced.is_none_or(|replaced| {
            version.notifies_again(replaced) && (!is_run || version.priority > replaced.priority)
        });
        let is_removal = control_event(&headers).is_some();

        for (id, mut recipient) in std::mem::take(&mut series.recipients) {
            let Some(destination) = self.table.get(id) else {
                continue;
            };
            let accepted = recipients.iter().find(|(other, _)| other.id == id);
            let is_accepted = accepted.is_some();
            let is_mentioned = matches!(accepted, Some((_, JobSubject::Mention)));
            let is_first = !recipient.is_current || is_mentioned && !recipient.is_mentioned;
            let is_notified = is_accepted && (is_news || is_first);
            let is_over = is_notified || is_removal;

            // An update below the topic's filter still replaces its predecessor, which would otherwise
            // stay on the screen as if it were true. Further ones do not.
            if destination.target.private_topic().is_some() && (is_over || recipient.is_current) {
                let mut change = if is_over {
                    Change::removal(envelope, &recipient)
                } else {
                    Change::replacement(envelope, &recipient, fit(item, destination))
                };
                let slot = (id, recipient.notification);
                if let Some(earlier) = self.changes.remove(&slot) {
                    change.obsolete = earlier.obsolete;
                }
                self.changes.insert(slot, change);
                recipient.update = Some(envelope.id);
            }
            if !is_over {
                recipient.is_current = is_accepted;
                recipient.is_mentioned = is_mentioned;
                series.recipients.insert(id, recipient);
                recipients.retain(|(other, _)| other.id != id);
            }
        }

        for (destination, subject) in recipients.iter() {
            if !destination.is_for_program() {
                let recipient = Recipient {
                    notification: envelope.id,
                    update: None,
                    is_current: true,
                    is_mentioned: matches!(subject, JobSubject::Mention),
                };
                series.recipients.insert(destination.id, recipient);
            }
        }
        Ok(())
    }

    /// Stores the series, and enqueues the changes to private topics.
    pub(super) fn finish(
        self,
        transaction: &mut dyn Transaction,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        if self.series.is_empty() {
            return Ok(());
        }
        for ((destination, _), change) in self.changes {
            if let Some(id) = change.obsolete {
                queue::cancel(transaction, destination, &job::message_job_key(id))?;
            }
            let job = change
                .delivery
                .encode(Some(self.channel), change.item.item());
            write(transaction, destination, &[job], wakeups)?;
        }
        let transaction = transaction.lock_hub()?;
        series::save(transaction, &self.series)?;
        if self.has_new {
            series::trim(transaction)?;
        }
        Ok(())
    }
}

impl<'a> Change<'a> {
    fn replacement(envelope: &Envelope, recipient: &Recipient, mut item: ItemBuf<'a>) -> Self {
        let priority = job::priority(&item.headers).min(SILENT_PRIORITY);
        item.headers.set("priority", &priority.to_string());
        Change::new(envelope, recipient, job::message_job_key(envelope.id), item)
    }

    fn removal(envelope: &Envelope, recipient: &Recipient) -> Self {
        let mut headers = Headers::default();
        headers.set(EVENT, "message_delete");
        let id = format!("removal_{}", recipient.notification);
        Change::new(envelope, recipient, id, ItemBuf::text("", headers))
    }

    fn new(envelope: &Envelope, recipient: &Recipient, id: String, mut item: ItemBuf<'a>) -> Self {
        set_topic_key(&mut item, recipient.notification);
        Change {
            delivery: DeliveryJob {
                message: envelope.clone(),
                notification_id: id,
                subject: JobSubject::Update(recipient.notification),
                more: 0,
                span: None,
            },
            item,
            obsolete: recipient.update,
        }
    }
}

/// Gives `item` the key that the notification of the message `id` has in a private topic.
pub(super) fn set_topic_key(item: &mut ItemBuf<'_>, id: MessageId) {
    item.headers.set(KEY, &id.to_string());
}
