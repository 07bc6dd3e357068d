//! Makes one attempt to send a notification, for the dispatcher, a test or a notice.

use super::Destination;
use crate::context::Server;
use hubbub_broker::DeliveryScope;
use hubbub_net::rt;
use hubbub_notify::{Invalid, OutboundKind, OutboundMessage, SendOutcome, Verdict};
use std::sync::Arc;

impl Server {
    /// Makes one attempt to send a notification, on a blocking thread. For a private topic, it is
    /// first published with `scope`, which is transient if the database is known to be down.
    pub(crate) async fn send_notification(
        &self,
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
        let mut outcome = rt::unblock(move || service.send(&destination, &notification)).await;
        if is_taken {
            outcome.verdict = Verdict::Accepted;
        }
        outcome
    }
}
