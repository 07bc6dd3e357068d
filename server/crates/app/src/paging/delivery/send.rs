//! Makes one attempt to send a notification, for the dispatcher, a test or a notice.

use super::Destination;
use crate::context::Server;
use hubbub_broker::DeliveryScope;
use hubbub_net::rt;
use hubbub_notify::{Invalid, OutboundMessage, SendOutcome};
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
        let service = self.delivery.clone();
        rt::unblock(move || service.send(&destination, &notification)).await
    }
}
