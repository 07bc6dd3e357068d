//! The stored representation of session keys, subscriptions, wills and queued messages.

use crate::codec::message::PublishFields;
use crate::filter::TopicFilter;
use crate::queue::{EntryId, QueueEntry, SharedGroup};
use hubbub_app::mqtt::db::sessions::SubscriptionRow;
use hubbub_broker::Principal;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{Job, NewJob};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

/// Identifies a session by a hash of its account and client ID. Including the account prevents one
/// account from taking over another's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SessionKey(u128);

impl SessionKey {
    /// Derives the key of a client's session.
    pub(crate) fn new(account: &str, client_id: &str) -> SessionKey {
        let hash = Sha256::digest(format!("{}/{client_id}", account.to_ascii_lowercase()));
        SessionKey(
            hash.iter()
                .fold(0, |key, &byte| key << 8 | u128::from(byte)),
        )
    }

    /// Parses the [`Display`](fmt::Display) form.
    pub(crate) fn parse(text: &str) -> Option<SessionKey> {
        u128::from_str_radix(text, 16).ok().map(SessionKey)
    }
}

impl fmt::Display for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A message that is published when a client's connection is lost.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Will {
    pub channel: String,
    pub message: ItemBuf<'static>,
    /// The will delay interval in seconds.
    pub delay_s: u32,
    /// The message expiry interval in seconds.
    pub expiry_s: Option<u32>,
    /// The keep-alive interval of the will's connection, in seconds. It is not stored.
    #[serde(skip)]
    pub keep_alive_s: u16,
    /// Since when the will's connection has existed, if the will is retained. It is not stored.
    #[serde(skip)]
    pub retained_since: Option<Instant>,
    /// The serialized [`PendingWill`], once the will must outlive its server.
    #[serde(skip)]
    pub job: Option<Arc<str>>,
}

/// The will of a closed connection, with the client identity needed to authorize it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingWill {
    pub will: Box<Will>,
    pub name: String,
    pub principal: Principal,
    pub ip: Option<IpAddr>,
    /// The tenant to charge if the will is retained.
    pub owner: Tenant,
}

impl From<&TopicFilter> for SubscriptionRow {
    fn from(filter: &TopicFilter) -> SubscriptionRow {
        SubscriptionRow {
            number: filter.number,
            filter: filter.text.to_string(),
            options: filter.options.into(),
            identifier: filter.subscription_id,
            retained_pending: filter.retained_pending,
        }
    }
}

impl From<SubscriptionRow> for TopicFilter {
    fn from(row: SubscriptionRow) -> TopicFilter {
        TopicFilter {
            text: row.filter.into(),
            options: row.options as u8,
            subscription_id: row.identifier,
            number: row.number,
            retained_pending: row.retained_pending,
        }
    }
}

/// The metadata that is stored with a message in the durable queue.
#[derive(Serialize, Deserialize)]
struct JobMetadata<'a> {
    /// The group to which the message is redelivered if the session ends. This must be the first
    /// field; see [`REDELIVERABLE_PREFIX`].
    ///
    /// [`REDELIVERABLE_PREFIX`]: hubbub_app::mqtt::db::redeliveries::REDELIVERABLE_PREFIX
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<Cow<'a, str>>,
    /// The topic filter of `group`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    filter: Option<Cow<'a, str>>,
    /// The principal of the terminated session. The store adds this field when it queues a
    /// redelivery.
    #[serde(default, skip_serializing)]
    principal: Option<Principal>,
    delivery: PublishFields,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_released: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    headers: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reply: Option<Cow<'a, str>>,
    /// The fencing token of the connection that had the message in memory when it was stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<i64>,
}

/// A queued message, encoded as a job for the durable queue.
pub(crate) struct SessionJob<'a> {
    /// See [`job_key`].
    pub key: String,
    /// The [`JobMetadata`], as JSON.
    pub metadata: String,
    channel: Option<&'a str>,
    payload: Cow<'a, [u8]>,
}

impl<'a> SessionJob<'a> {
    /// Encodes a message. `content` is `None` for a QoS 2 message that only awaits `PUBCOMP`.
    pub(crate) fn new(
        id: EntryId,
        delivery: PublishFields,
        content: Option<(&'a str, &'a ItemBuf<'a>, Cow<'a, [u8]>)>,
        group: Option<&SharedGroup>,
        token: Option<i64>,
    ) -> SessionJob<'a> {
        let message = content.as_ref().map(|(_, message, _)| *message);
        let metadata = JobMetadata {
            group: group.map(|group| Cow::Borrowed(&*group.name)),
            filter: group.map(|group| Cow::Borrowed(&*group.filter)),
            principal: None,
            delivery,
            is_released: message.is_none(),
            headers: message.and_then(|it| it.headers.as_json()).map(Cow::from),
            reply: message.and_then(|it| it.reply.as_deref()).map(Cow::from),
            token,
        };
        SessionJob {
            key: job_key(id),
            metadata: serde_json::to_string(&metadata).expect("plain fields serialize to JSON"),
            channel: content.as_ref().map(|(channel, ..)| *channel),
            payload: content.map(|(.., payload)| payload).unwrap_or_default(),
        }
    }

    /// Encodes a queue entry. `token` is the fencing token of the connection that has the entry in
    /// memory, if any.
    pub(crate) fn from_entry(entry: &'a QueueEntry, token: Option<i64>) -> SessionJob<'a> {
        let message = entry.message.as_deref();
        let content = message.map(|(channel, message)| (&**channel, message, message.to_bytes()));
        let group = entry.redelivery_group();
        SessionJob::new(entry.id, entry.delivery, content, group, token)
    }

    pub(crate) fn as_new_job(&self) -> NewJob<'_> {
        NewJob {
            key: Some(&self.key),
            channel: self.channel,
            metadata: &self.metadata,
            payload: &self.payload,
            ..NewJob::default()
        }
    }
}

/// Returns the key of an entry's job. The `redact` command finds the job by the message ID.
pub(crate) fn job_key((message, subscription): EntryId) -> String {
    format!("{message}/{subscription}")
}

/// Returns the ID of a job's message, if it has one. See [`job_key`].
pub(crate) fn message_id(job: &Job) -> Option<MessageId> {
    let (message, _) = job.key.as_deref()?.split_once('/')?;
    let id: MessageId = message.parse().ok()?;
    (id != MessageId::default()).then_some(id)
}

/// Decodes a job. Returns `None` if it is invalid.
///
/// Also returns `None` if the job was stored by the connection with fencing token `token`, because
/// that connection still has the message in memory.
pub(crate) fn decode(job: &Job, token: i64) -> Option<QueueEntry> {
    let metadata: JobMetadata<'_> = serde_json::from_str(&job.metadata).ok()?;
    if metadata.token == Some(token) {
        return None;
    }
    let (message, subscription) = job.key.as_deref()?.split_once('/')?;
    let id = (message.parse().ok()?, subscription.parse().ok()?);
    Some(QueueEntry {
        id,
        ..decode_entry(job, metadata)?
    })
}

/// Decodes a job from the redelivery queue, along with the principal of its terminated session. The
/// entry has no ID.
pub(crate) fn decode_redelivery(job: &Job) -> Option<(QueueEntry, Principal)> {
    let mut metadata: JobMetadata<'_> = serde_json::from_str(&job.metadata).ok()?;
    let principal = metadata.principal.take().unwrap_or_default();
    Some((decode_entry(job, metadata)?, principal))
}

fn decode_entry(job: &Job, metadata: JobMetadata<'_>) -> Option<QueueEntry> {
    let mut entry = QueueEntry {
        delivery: metadata.delivery,
        is_released: metadata.is_released,
        is_stored: true,
        ..QueueEntry::default()
    };
    if let Some(name) = metadata.group {
        entry.group = Some(Box::new(SharedGroup {
            name: name.into(),
            filter: metadata.filter.unwrap_or_default().into(),
        }));
    }
    if !entry.is_released {
        let headers = Headers::trusted(metadata.headers);
        let message = ItemBuf::from_bytes(&job.payload, headers, metadata.reply);
        entry.message = Some(Box::new((job.channel.clone()?, message.into_owned())));
    }
    Some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn session_keys_round_trip(account: String, client_id: String) {
            let key = SessionKey::new(&account, &client_id);
            prop_assert_eq!(SessionKey::parse(&key.to_string()), Some(key));
        }
    }
}
