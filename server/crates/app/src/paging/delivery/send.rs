//! Makes one attempt to send a notification, for the dispatcher, a test or a notice.

use super::{Destination, RemovalNotice};
use crate::context::Server;
use hubbub_broker::DeliveryScope;
use hubbub_net::rt;
use hubbub_notify::{Invalid, OutboundKind, OutboundMessage, SendOutcome, VapidKey, Verdict};
use hubbub_shared::clock;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::HUB_SENDER;
use std::sync::Arc;
use std::time::Duration;

/// The delay before each attempt to send a [`RemovalNotice`], in seconds.
const REMOVAL_DELAYS_S: [u64; 3] = [0, 5, 60];

impl Server {
    /// Makes one attempt to send a notification, on a blocking thread. For a private topic, it is
    /// first published with `scope`, which is transient if the database is known to be down.
    pub(crate) async fn send_notification(
        &self,
        destination: Arc<Destination>,
        notification: OutboundMessage,
        scope: DeliveryScope,
    ) -> SendOutcome {
        let vapid_key = self.delivery.table().vapid_key.clone();
        self.send_with(vapid_key, destination, notification, scope)
            .await
    }

    /// Publishes a notification to a private topic, where an iPhone finds it once its app is opened.
    pub(crate) async fn publish_without_wake_up(
        &self,
        destination: &Destination,
        notification: &OutboundMessage,
    ) -> SendOutcome {
        let topic = destination.target.private_topic().unwrap_or_default();
        let published =
            self.publish_to_topic(destination, topic, notification, DeliveryScope::Cluster);
        match published.await {
            Ok(_) => SendOutcome::new(Verdict::Accepted, "published to the topic"),
            Err(error) => Invalid(error.message.into_owned()).into(),
        }
    }

    /// Starts to tell contact methods that they have been removed, one at a time for each person.
    pub(crate) fn send_removal_notices(self: &Arc<Self>, notices: Vec<RemovalNotice>) {
        for notice in notices {
            let person = notice.contact.person().unwrap_or_default().to_owned();
            let may_send = notice.contact.takes_security_notices() && !self.is_drill();
            if may_send && self.delivery.removals.push(&person, notice) {
                let server = self.clone();
                rt::spawn(async move {
                    while let Some(notice) = server.delivery.removals.pop(&person) {
                        server.send_removal_notice(notice).await;
                    }
                });
            }
        }
    }

    /// The notice cannot wait for the end of quiet hours. During them, an admin's change therefore
    /// makes no sound.
    async fn send_removal_notice(&self, notice: RemovalNotice) {
        let contact = notice.contact;
        let at = clock::timestamp();
        let mut headers = Headers::default();
        headers.set("title", "you get no more alerts here");
        if !notice.is_own && contact.filter.quiet_until(DEFAULT_PRIORITY, at).is_some() {
            headers.set("priority", "2");
        }
        let notification = OutboundMessage {
            id: format!("msg_{}", uuid::Uuid::now_v7().simple()),
            message_id: None,
            channel: None,
            from: HUB_SENDER.to_owned(),
            at,
            message: ItemBuf::text(notice.text, headers),
            kind: OutboundKind::Direct,
            more: 0,
            hops: 1,
        };
        for delay_s in REMOVAL_DELAYS_S {
            rt::sleep(Duration::from_secs(delay_s)).await;
            let _permit = self.delivery.removals.threads.acquire().await;
            let key = notice.vapid_key.clone();
            let scope = DeliveryScope::Cluster;
            let sent = self.send_with(key, contact.clone(), notification.clone(), scope);
            if !matches!(sent.await.verdict, Verdict::Retry(_)) {
                return;
            }
        }
        log::warn!("cannot tell the {contact} that it was removed");
    }

    async fn send_with(
        &self,
        vapid_key: Option<Arc<VapidKey>>,
        destination: Arc<Destination>,
        mut notification: OutboundMessage,
        scope: DeliveryScope,
    ) -> SendOutcome {
        if let Some(topic) = destination.target.private_topic() {
            match self
                .publish_to_topic(&destination, topic, &notification, scope)
                .await
            {
                Ok(id) => notification.message_id = Some(id.to_string()),
                Err(error) => return Invalid(error.message.into_owned()).into(),
            }
        }

        // If a connected app has the notification, a failure to wake another fails only a test.
        let service = self.delivery.clone();
        let is_taken = service.has_connected_app(&destination)
            && !matches!(notification.kind, OutboundKind::Test);
        let mut outcome =
            rt::unblock(move || service.send(vapid_key.as_deref(), &destination, &notification))
                .await;
        if is_taken {
            outcome.verdict = Verdict::Accepted;
        }
        outcome
    }
}
