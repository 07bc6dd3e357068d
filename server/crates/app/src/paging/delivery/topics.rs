//! The private topics through which people's ntfy apps get their notifications.
//!
//! A topic is a contact method. Its name is a secret, and the only credential that an app needs. Its
//! messages are in a system channel that nobody may read by name, so no wildcard, list or log can
//! reveal either. A notification is *waiting* from its publication until an app asks for the topic.
//! HTTP streams map the topic's name to that channel. Publishing there completes the delivery.

use super::db::destinations::{self, DestinationId};
use super::{DeliveryService, Destination};
use crate::context::{Result, Server};
use crate::paging::alerts;
use crate::publish::single::SingleMessage;
use hubbub_auth::digest;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{ClientSubscription, DeliveryScope};
use hubbub_notify::{OutboundKind, OutboundMessage};
use hubbub_shared::message::Headers;
use hubbub_shared::message::amendment::SOURCE_ID;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::TOPIC_CHANNEL_PREFIX;
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, Sql};

/// The headers by which an edit or a deletion finds a topic's message, besides [`SOURCE_ID`].
pub(crate) const SOURCE_CHANNEL: &str = "source-channel";
pub(crate) const SOURCE_ALERT: &str = "source-alert";
/// The header that has [`OutboundMessage::more`], unless that is 0.
pub(crate) const MORE: &str = "more";
/// The header that is `true` in a page whose text names other alerts.
pub(crate) const BUNDLE: &str = "bundle";

/// Proof that a client knows the name of a private topic.
#[derive(Debug, Clone, Copy)]
pub struct PrivateTopic(DestinationId);

impl PrivateTopic {
    /// Returns a subscription to the topic's messages, which needs no permission.
    pub fn subscription(self) -> ClientSubscription {
        let pattern = Pattern::parse(&channel(self.0)).expect("an id is a valid token");
        ClientSubscription {
            has_capability: true,
            ..ClientSubscription::new(pattern)
        }
    }
}

impl Server {
    /// Returns the private topic with this secret name, unless it was deleted or its person is banned.
    pub fn find_topic(&self, name: &str) -> Option<PrivateTopic> {
        let table = self.delivery.table();
        let contact = table.with_topic(name)?;
        let is_allowed = contact
            .authorize(None, &self.access, clock::timestamp())
            .is_ok();
        is_allowed.then_some(PrivateTopic(contact.id))
    }

    /// Records that an app is about to read a topic, or `only` one of its messages. Returns since
    /// when notifications have been waiting there or on their way. The app must be sent those.
    ///
    /// # Errors
    /// `storage` if the database is unavailable.
    pub async fn take_topic(
        &self,
        PrivateTopic(id): PrivateTopic,
        only: Option<MessageId>,
    ) -> Result<Option<Timestamp>> {
        let take = self.store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            destinations::record_success(sql, &[id])?;
            let waiting = alerts::db::take_waiting(sql, id, only.map(|id| id.timestamp()))?;
            let sending = destinations::oldest_attempted_job_at(sql, id)?;
            Ok(waiting.into_iter().chain(sending).min())
        });
        take.await
    }

    /// Publishes a notification to the private `topic` of `contact`, and returns the message's id.
    /// A retry returns the id of the first copy.
    pub(super) async fn publish_to_topic(
        &self,
        contact: &Destination,
        topic: &str,
        notification: &OutboundMessage,
        scope: DeliveryScope,
    ) -> Result<MessageId> {
        let item = self.delivery.sender.topic_message(topic, notification);
        let mut item = item.map_err(|error| ProtocolError::bad_argument(error.0))?;
        add_source_headers(&mut item.headers, notification);
        let from = ClientName::hub();
        let mut turn = self.writer.turn();
        let channel = self.broker.channels.open(&channel(contact.id), turn.now)?;
        // A retry may count more alerts than the first attempt did.
        let key = digest(&[&notification.id, &notification.more.to_string()]);
        let mut message = SingleMessage::new(channel, &from, item.item());
        message.scope = scope;
        message.is_durable = true;
        message.key = Some(IdempotencyKeys::new(key.into(), 0)?);
        let commit = self.publish_message(message, &mut turn)?;
        turn.finish().await;
        let published = commit.await?.map(|it| it.first_id);
        published.ok_or_else(|| ProtocolError::new(Code::Internal, "the message was not published"))
    }
}

impl DeliveryService {
    /// Returns `true` if `destination` is a private topic that an app is reading, on any server.
    pub(super) fn has_connected_app(&self, destination: &Destination) -> bool {
        destination.target.private_topic().is_some()
            && self.broker.channels.is_subscribed(&channel(destination.id))
    }

    /// Returns `true` if `destination` is a private topic that no app reads now, or has asked for
    /// `since` a notification was published there.
    pub(super) fn is_waiting(
        &self,
        sql: &mut dyn Sql,
        destination: &Destination,
        since: Timestamp,
    ) -> std::result::Result<bool, Error> {
        if destination.target.private_topic().is_none() || self.has_connected_app(destination) {
            return Ok(false);
        }
        let stored = destinations::load(sql, &[destination.id])?.pop();
        Ok(stored.and_then(|it| it.status.success_at) <= Some(since))
    }
}

fn add_source_headers(headers: &mut Headers<'_>, notification: &OutboundMessage) {
    if let Some(channel) = &notification.channel {
        headers.append(SOURCE_CHANNEL, channel);
    }
    if let Some(id) = &notification.message_id {
        headers.append(SOURCE_ID, id);
    }
    if let OutboundKind::Alert(alert) = &notification.kind {
        headers.append(SOURCE_ALERT, &alert.id.to_string());
        if !alert.bundled.is_empty() {
            headers.append(BUNDLE, "true");
        }
    }
    if notification.more > 0 {
        headers.append(MORE, &notification.more.to_string());
    }
}

fn channel(contact: DestinationId) -> String {
    format!("{TOPIC_CHANNEL_PREFIX}{contact}")
}
