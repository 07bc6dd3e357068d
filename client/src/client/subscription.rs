//! The receiving end of a subscription.

use crate::client::Client;
use crate::client::progress::Progress;
use crate::connection::line::CommandLine;
use crate::error::Error;
use crate::events::Delivery;
use crate::queue::QueueReceiver;
use crate::session::router::SubscriptionId;
use futures::Stream;
use hubbub_shared::ProtocolError;
use hubbub_shared::message::cursor::Cursor;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A stream of [`Delivery`] items from the subscribed channels.
///
/// The stream ends when the client is closed, or when the hub revokes the subscription or fails to
/// restore it; see [`Subscription::error`]. Dropping the stream unsubscribes, and hands back the jobs
/// that it has not yielded.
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
///         Delivery::Gap(gap) => println!("missed {} messages on {}", gap.missed, gap.channel),
///         Delivery::Disconnected => println!("the prices may be stale"),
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
    pub(crate) receiver: QueueReceiver<Delivery>,
}

impl Subscription {
    /// Returns the cursor at which the subscription started.
    ///
    /// The subscription receives every message after this cursor, which can also be passed to
    /// [`Client::subscribe_since`]. Returns `None` if the subscription began with a replay, or if
    /// the hub does not assign message IDs.
    pub fn start_cursor(&self) -> Option<Cursor> {
        self.start
    }

    /// Returns the error that ended the subscription, if any.
    ///
    /// This is set when a permission or the login is revoked, or when the subscription cannot be
    /// restored after a reconnect.
    pub fn error(&self) -> Option<ProtocolError> {
        self.receiver.error()
    }

    /// Unsubscribes and waits for the hub to confirm.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] or [`Error::Disconnected`] if no confirmation arrives. The
    /// subscription ends regardless.
    pub async fn unsubscribe(self) -> Result<(), Error> {
        let client = self.client.clone();
        drop(self);
        client.ping().await
    }
}

impl Progress {
    /// Shortens the part of the history that [`Client::resume`](crate::Client::resume) searches for
    /// missed messages. Call it only when everything that `subscription` has yielded is recorded.
    ///
    /// Returns `false`, and has no effect, if the subscription has yet to yield stored messages.
    pub fn catch_up(&mut self, subscription: &Subscription) -> bool {
        // The session's lock keeps the router from queuing a message between the two checks.
        let settled = subscription.client.with_session(|session| {
            let settled = session.router.settled(subscription.id)?;
            subscription.receiver.is_empty().then_some(settled)
        });
        settled.map(|settled| self.settle(settled)).is_some()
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
        for item in self.receiver.drain() {
            if let Delivery::Message(message) = item
                && let Some(delivery) = &message.delivery
            {
                let line = CommandLine::release_job(delivery);
                self.client.send_and_forget(line);
            }
        }
    }
}
