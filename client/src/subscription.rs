//! The receiving end of a subscription.

use crate::client::Client;
use crate::error::Error;
use crate::events::Delivery;
use crate::queue::Receiver;
use crate::routes::SubscriptionId;
use futures::Stream;
use hubbub_shared::cursor::Cursor;
use hubbub_shared::ProtocolError;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A subscription: a stream of [`Delivery`]. It ends when it or the client is closed, or when the hub revokes it or
/// refuses to restore it ([`Subscription::error`] has the reason). Dropping it unsubscribes.
///
/// ```no_run
/// use futures::StreamExt;
/// use hubbub_client::{Client, Delivery};
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let mut prices = client.subscribe(["prices.*"]).await?;
/// while let Some(delivery) = prices.next().await {
///     match delivery {
///         Delivery::Message(message) => println!("{}: {}", message.channel, message.data),
///         Delivery::Gap(gap) => println!("{} messages of {} are missing", gap.missed, gap.channel),
///         Delivery::Disconnected => println!("the prices are from before"),
///         Delivery::Reconnected => println!("the prices are current again"),
///     }
/// }
/// prices.unsubscribe().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct Subscription {
    pub(crate) client: Client,
    pub(crate) id: SubscriptionId,
    pub(crate) start: Option<Cursor>,
    pub(crate) receiver: Receiver<Delivery>,
}

impl Subscription {
    /// Where the subscription starts: every message after this cursor is received, and a later subscription may start
    /// there too. `None` for one that started in the past, and for hubs without ids.
    pub fn start_cursor(&self) -> Option<Cursor> {
        self.start
    }

    /// Returns the refusal with which the hub ended the subscription: a right or the login was revoked, or it could not be
    /// restored after a reconnect. `None` while it is active, and if it ended for another reason.
    pub fn error(&self) -> Option<ProtocolError> {
        self.receiver.error()
    }

    /// Ends the subscription, and waits until the hub has processed that.
    ///
    /// # Errors
    /// [`Error::Timeout`] and [`Error::Disconnected`]. The subscription has ended anyway.
    pub async fn unsubscribe(self) -> Result<(), Error> {
        let client = self.client.clone();
        drop(self);
        client.ping().await
    }
}

impl Stream for Subscription {
    type Item = Delivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        Pin::new(&mut self.receiver).poll_next(cx)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.client.end_subscription(self.id);
    }
}
