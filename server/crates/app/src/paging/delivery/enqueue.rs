//! Creates the deliveries of ordinary messages, mentions and direct messages, in the transaction
//! that accepts them. [`crate::paging::alerts`] creates those of alerts.

use super::DeliveryService;
use super::db::destinations::DestinationId;
use super::destination::{Destination, Purpose};
use super::job::{self, DeliveryJob, EncodedDelivery, JobSubject, Span};
use super::table::DeliveryTable;
use super::updates::{Updates, set_topic_key};
use super::wakeups::Wakeups;
use crate::chat::db::mailboxes;
use crate::queues::job::Envelope;
use hubbub_auth::{AccessControl, digest};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{AccountId, Item};
use hubbub_notify::displayed_headers;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::{Payload, PayloadBuf};
use hubbub_shared::message::notification::{DEFAULT_PRIORITY, TYPED, shorten};
use hubbub_shared::message::update::{control_event, has_key};
use hubbub_shared::message::{Headers, ItemBuf, alert, mentions};
use hubbub_shared::names::direct::{is_notices_channel, other_participant};
use hubbub_shared::names::{HUB_SENDER, fold_case, is_system_channel};
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_shared::protocol::limits::MAX_HOPS;
use hubbub_store::hints::Hint;
use hubbub_store::{Error, HubLock, Transaction};
use std::collections::{BTreeMap, HashSet};

/// The longest payload that is queued for a target that people read. No such service displays more.
const MAX_DISPLAYED_BYTES: usize = 16 << 10;

/// The number of jobs into which one batch of messages to a person is collapsed. The dispatcher
/// would collapse any further ones anyway.
const MAX_PERSONAL_BATCH: usize = 16;

/// The maximum number of the hub's messages in one mailbox. Members can cause them, and all mailboxes
/// share one quota.
const MAX_UNREAD_REPORTS: usize = 100;

/// Replaces a direct message between accounts on a contact method that somebody else has added.
const WITHHELD_TEXT: &str = "You have a new direct message.";

/// A delivery that has not been encoded yet.
struct PendingDelivery<'a> {
    delivery: DeliveryJob,
    item: ItemBuf<'a>,
    priority: u8,
}

impl PendingDelivery<'_> {
    /// Collapses a newer delivery and this one into whichever has the higher priority.
    fn absorb(&mut self, newer: Self) {
        let more = self.delivery.more + 1;
        // A batch is in one channel, and is queued at one time.
        let span = Span {
            since: newer.delivery.message.at,
            last: newer.delivery.message.id,
        };
        if newer.priority >= self.priority {
            *self = newer;
        }
        self.delivery.more = more;
        self.delivery.span = Some(span);
    }
}

/// A direct message to an account.
#[derive(Clone)]
pub(crate) struct DirectMessage {
    /// The case-folded name of the recipient.
    pub to: Box<str>,
    pub from: String,
    /// The id by which receivers recognize duplicates.
    pub notification_id: String,
    /// The send time.
    pub at: Timestamp,
    /// Its text and its headers. Only the hub may give it a priority.
    pub content: ItemBuf<'static>,
    /// Whether the message is between two accounts, so that nobody else may read it.
    pub is_confidential: bool,
    /// Where the message is stored, if it is.
    pub stored: Option<StoredDirect>,
    /// Whether the message makes no sound, and waits for the end of quiet hours instead of being
    /// dropped.
    pub is_quiet: bool,
}

/// A direct message from the hub.
pub(crate) struct Notice<'a> {
    /// The message replaces an unread one with the same key.
    pub key: String,
    pub text: &'a str,
    /// A contact method that does not get it.
    pub except: Option<DestinationId>,
    /// See [`DirectMessage::is_quiet`].
    pub is_quiet: bool,
    /// Its place in the recipient's conversation with the hub, if it has one.
    pub stored: Option<StoredDirect>,
}

/// Returns the priority of a message, or `None` if routes ignore it: it is a heartbeat ping, or it
/// is caught in a routing loop.
#[inline]
pub(super) fn routed_priority(item: &Item<'_>) -> Option<u8> {
    let headers = Headers::trusted(item.headers);
    let is_routed = headers.get(alert::HEARTBEAT).is_none() && job::hops(&headers) < MAX_HOPS;
    is_routed.then(|| job::priority(&headers))
}

/// Enqueues the deliveries of a channel's ordinary messages, once per destination.
pub(crate) fn enqueue_messages(
    transaction: &mut dyn Transaction,
    service: &DeliveryService,
    channel: &str,
    messages: &[(Envelope, Item<'_>)],
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let Some(now) = messages.first().map(|(envelope, _)| envelope.at) else {
        return Ok(());
    };
    let table = service.table();
    let access = &*service.access;
    if table.silenced_until(channel, now).is_some() {
        return Ok(());
    }

    let subscribed = table.subscribers(channel, access, now);
    let (routes, followers) =
        subscribed.split_at(subscribed.partition_point(|it| it.person().is_none()));
    let followers = Vec::from_iter(followers.iter().map(|it| (*it, it.min_priority(channel))));
    // Mentions are collapsed separately from the other messages.
    let mut batches = BTreeMap::<(DestinationId, bool), Vec<PendingDelivery<'_>>>::new();
    let mut updates = Updates::new(&table, channel);
    for (envelope, item) in messages {
        let Some(priority) = routed_priority(item) else {
            continue;
        };
        let names = mentions::candidates(item.payload);
        // Anybody may publish to a push topic, so mentions in it notify nobody.
        let mentioned = if access.private.is_push_topic(channel) {
            Vec::new()
        } else {
            mentioned_contacts(&table, access, channel, &names, now)
        };
        let headers = Headers::trusted(item.headers);
        let is_typed = headers.get(TYPED).is_some();
        let author = is_typed.then(|| fold_case(&envelope.from));
        let followers = followers
            .iter()
            .filter(|(it, min_priority)| {
                priority >= *min_priority && it.person() != author.as_deref()
            })
            .map(|(it, _)| it);
        let mut recipients: Vec<_> = (routes.iter().map(|it| (*it, JobSubject::Message)))
            .chain(mentioned.iter().map(|it| (*it, JobSubject::Mention)))
            .chain(followers.map(|it| (*it, JobSubject::Message)))
            .collect();

        let mut addresses = HashSet::new();
        recipients.retain(|&(destination, _)| {
            destination.accepts(priority, now)
                && can_carry(destination, item)
                && addresses.insert(&destination.definition.fingerprint)
        });
        updates.apply(transaction, envelope, item, &mut recipients)?;

        for (destination, subject) in recipients {
            let key = (destination.id, matches!(subject, JobSubject::Mention));
            let delivery = DeliveryJob {
                message: envelope.clone(),
                notification_id: job::message_job_key(envelope.id),
                subject,
                more: 0,
                span: None,
            };
            let mut item = fit(item, destination);
            if destination.target.private_topic().is_some() && has_key(&headers) {
                set_topic_key(&mut item, envelope.id);
            }
            let pending = PendingDelivery {
                delivery,
                item,
                priority,
            };
            let batch = batches.entry(key).or_default();
            let is_full = destination.person().is_some() && batch.len() >= MAX_PERSONAL_BATCH;
            match batch.last_mut() {
                Some(last) if is_full => last.absorb(pending),
                _ => batch.push(pending),
            }
        }
    }

    for ((destination, _), batch) in batches {
        let jobs: Vec<_> = batch
            .iter()
            .map(|pending| pending.delivery.encode(Some(channel), pending.item.item()))
            .collect();
        write(transaction, destination, &jobs, wakeups)?;
    }
    updates.finish(transaction, wakeups)
}

/// Enqueues the deliveries of a direct message, on all of the recipient's contact methods but
/// `except`.
pub(crate) fn enqueue_direct(
    transaction: &mut dyn Transaction,
    table: &DeliveryTable,
    message: &DirectMessage,
    except: Option<DestinationId>,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let stored = message.stored.as_ref();
    for destination in table.contacts_of(&message.to) {
        let is_accepted = if message.is_quiet {
            !destination.target.is_paid()
                && destination.definition.after_s == 0
                && destination.filter.min_priority() <= DEFAULT_PRIORITY
        } else {
            destination.takes_chat() && destination.accepts(DEFAULT_PRIORITY, message.at)
        };
        if Some(destination.id) == except || destination.target.needs_channel() || !is_accepted {
            continue;
        }

        let id = stored.map(|stored| stored.id).unwrap_or_default();
        let delivery = DeliveryJob {
            message: Envelope::unsequenced(id, message.at, &message.from),
            notification_id: message.notification_id.clone(),
            subject: JobSubject::Direct,
            more: 0,
            span: None,
        };
        // If somebody else has added the contact method, they may control its target, so it gets no
        // confidential text.
        let item = match destination.purpose {
            Purpose::ContactMethod { is_own: true, .. } => message.content.item(),
            _ if message.is_confidential => Item::new(Payload::Text(WITHHELD_TEXT)),
            _ => message.content.item(),
        };
        let channel = stored.map(|stored| &*stored.channel);
        let item = fit(&item, destination);
        let job = delivery.encode(channel, item.item());
        write(transaction, destination.id, &[job], wakeups)?;
    }
    Ok(())
}

impl<'a> Notice<'a> {
    /// Creates a notice that replaces an unread one about the same destination, or else with the
    /// same text. It is not sent through the destination that it is `about`.
    pub(crate) fn new(text: &'a str, about: Option<DestinationId>) -> Notice<'a> {
        Notice {
            key: about.map_or_else(|| digest(&[text]), |id| format!("route-{id}")),
            text,
            except: about,
            stored: None,
            is_quiet: false,
        }
    }

    /// Adds the notice to the mailboxes of `recipients`, and enqueues it for their contact methods.
    pub(crate) fn send(
        &self,
        sql: &mut dyn HubLock,
        table: &DeliveryTable,
        recipients: &[AccountId],
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let at = hubbub_store::now(sql)?;
        for account in recipients {
            if !self.store(sql, account, wakeups)? {
                continue;
            }
            let message = DirectMessage {
                to: fold_case(&account.name),
                from: HUB_SENDER.to_owned(),
                notification_id: self.notification_id(at),
                at,
                content: self.item().to_message(),
                is_confidential: false,
                stored: None,
                is_quiet: self.is_quiet,
            };
            enqueue_direct(sql, table, &message, self.except, wakeups)?;
        }
        Ok(())
    }

    /// Adds the notice to the mailbox of `account`. Returns `false` if that account no longer exists.
    pub(crate) fn store(
        &self,
        sql: &mut dyn HubLock,
        account: &AccountId,
        wakeups: &mut Wakeups,
    ) -> Result<bool, Error> {
        let name = fold_case(&account.name);
        let Some(queue) = mailboxes::open(sql, &name, account.serial)? else {
            return Ok(false);
        };
        let sender = Tenant::default().id;
        if mailboxes::usage(sql, queue, sender)?.conversation_messages < MAX_UNREAD_REPORTS {
            let envelope = mailboxes::OfflineEnvelope {
                from: HUB_SENDER.to_owned(),
                at: hubbub_store::now(sql)?,
                stored: self.stored.clone(),
            };
            let stored = (envelope, self.item().to_message());
            mailboxes::push(sql, queue, sender, Some(&self.key), &stored)?;
            wakeups.hints.insert(Hint::Mailbox(name.to_string()));
        }
        Ok(true)
    }

    /// Enqueues the notice for one destination, where it waits for the end of quiet hours.
    pub(crate) fn enqueue(
        &self,
        sql: &mut dyn Transaction,
        destination: &Destination,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let at = hubbub_store::now(sql)?;
        let delivery = DeliveryJob::from_hub(self.notification_id(at), JobSubject::Direct, at);
        write(
            sql,
            destination.id,
            &[delivery.encode(None, self.item())],
            wakeups,
        )
    }

    fn item(&self) -> Item<'a> {
        Item {
            headers: self.is_quiet.then_some(r#"{"priority":"2"}"#),
            ..Item::new(Payload::Text(self.text))
        }
    }

    fn notification_id(&self, at: Timestamp) -> String {
        format!("msg_{}", digest(&[&self.key, &at.unix_ms().to_string()]))
    }
}

/// Returns the [content](DirectMessage::content) of a direct message that somebody has sent.
pub(crate) fn direct_content(payload: Payload<'_>, headers: &Headers<'_>) -> ItemBuf<'static> {
    ItemBuf {
        payload: payload.to_buf(),
        headers: displayed_headers(headers),
        reply: None,
    }
}

/// Enqueues the deliveries of new messages in the direct conversation `channel`.
pub(crate) fn enqueue_stored_direct(
    transaction: &mut dyn Transaction,
    table: &DeliveryTable,
    channel: &str,
    messages: &[(Envelope, Item<'_>)],
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    // A security notice has been queued with the change that it reports.
    if is_notices_channel(channel) {
        return Ok(());
    }
    for (envelope, item) in messages {
        let Some(recipient) = other_participant(channel, &envelope.from) else {
            continue;
        };
        let message = DirectMessage {
            to: recipient.into(),
            from: envelope.from.clone(),
            notification_id: job::message_job_key(envelope.id),
            at: envelope.at,
            content: direct_content(item.payload, &Headers::trusted(item.headers)),
            is_confidential: true,
            stored: Some(StoredDirect {
                channel: channel.to_owned(),
                id: envelope.id,
            }),
            is_quiet: false,
        };
        enqueue_direct(transaction, table, &message, None, wakeups)?;
    }
    Ok(())
}

/// Returns the contact methods for chat of the people with these case-folded names, if they may read
/// `channel`.
pub(super) fn mentioned_contacts<'a>(
    table: &'a DeliveryTable,
    access: &AccessControl,
    channel: &str,
    names: &[Box<str>],
    now: Timestamp,
) -> Vec<&'a Destination> {
    if is_system_channel(channel) {
        return Vec::new();
    }
    names
        .iter()
        .flat_map(|name| table.contacts_of(name))
        .filter(|it| it.takes_chat() && it.authorize(Some(channel), access, now).is_ok())
        .map(|it| &**it)
        .collect()
}

/// Returns `false` if a message must not be sent to a destination's target: an event that removes
/// an earlier notification from ntfy's apps, or a binary UnifiedPush message that would wake the
/// iOS app.
fn can_carry(destination: &Destination, item: &Item<'_>) -> bool {
    let headers = Headers::trusted(item.headers);
    let is_removal = control_event(&headers).is_some();
    destination.is_for_program()
        || !(is_removal || destination.target.needs_channel() && headers.is_base64())
}

/// Shortens a message for a target that people read.
pub(super) fn fit<'a>(item: &Item<'a>, destination: &Destination) -> ItemBuf<'a> {
    if destination.is_for_program() {
        return item.to_borrowed_message();
    }
    let headers = item.headers.filter(|it| it.len() <= MAX_DISPLAYED_BYTES);
    ItemBuf {
        payload: fit_payload(item.payload),
        headers: Headers::trusted(headers),
        reply: None,
    }
}

/// Returns the payload that is queued for a target that people read. A long text loses its middle.
pub(crate) fn fit_payload(payload: Payload<'_>) -> PayloadBuf<'_> {
    match payload {
        Payload::Text(text) | Payload::Json(text) if text.len() > MAX_DISPLAYED_BYTES => {
            PayloadBuf::Text(shorten(text, MAX_DISPLAYED_BYTES))
        }
        _ => job::truncate(payload, MAX_DISPLAYED_BYTES).into(),
    }
}

/// Adds jobs to a destination's queue.
pub(crate) fn write(
    transaction: &mut dyn Transaction,
    destination: DestinationId,
    jobs: &[EncodedDelivery<'_>],
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let rows: Vec<_> = jobs.iter().map(EncodedDelivery::to_row).collect();
    wakeups.add_destination(destination, rows.iter().map(|row| row.bytes()).sum(), false);
    transaction.enqueue_for_groups(&[destination], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_keeps_its_end() {
        let log = "copying\n".repeat(MAX_DISPLAYED_BYTES) + "error";
        let fitted = fit_payload(Payload::Text(&log));
        let text = fitted.get().to_text();
        assert!(text.len() <= MAX_DISPLAYED_BYTES && text.ends_with("error"));
    }
}
