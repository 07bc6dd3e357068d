//! A benchmark subscription with an idle timeout.

use async_io::Timer;
use futures::{FutureExt, StreamExt, select_biased};
use hubbub_client::{Client, Delivery, Event, Events, Message, Subscription};
use hubbub_console::exit::Failure;
use hubbub_console::render;
use std::time::Duration;

/// A subscription together with the events of its connection.
pub(super) struct Receiver {
    subscription: Subscription,
    events: Events,
    idle_timeout: Duration,
}

/// The result of [`Receiver::next`].
// Nearly all items are messages, so boxing them would not help.
#[allow(clippy::large_enum_variant)]
pub(super) enum Item {
    Message(Message),
    /// This many messages were missed.
    Gap(u64),
    /// Nothing arrived within the idle timeout.
    Idle,
    /// The connection or subscription has closed.
    Closed,
}

impl Receiver {
    /// Subscribes to `patterns`.
    pub(super) async fn subscribe(
        client: &Client,
        patterns: &[String],
        idle_timeout: Duration,
    ) -> Result<Receiver, Failure> {
        let events = client.events();
        Ok(Receiver {
            subscription: client.subscribe(patterns).await?,
            events,
            idle_timeout,
        })
    }

    pub(super) async fn next(&mut self) -> Item {
        // Avoid creating a timer if a message is ready.
        let delivery = match self.subscription.next().now_or_never() {
            Some(delivery) => delivery,
            None => select_biased! {
                delivery = self.subscription.next().fuse() => delivery,
                _ = FutureExt::fuse(Timer::after(self.idle_timeout)) => return Item::Idle,
            },
        };
        match delivery {
            Some(Delivery::Message(message)) => Item::Message(message),
            Some(Delivery::Gap(gap)) => Item::Gap(gap.missed),
            // Stop at a disconnect. Messages missed while disconnected could not be distinguished
            // from messages that the hub lost.
            Some(Delivery::Disconnected | Delivery::Reconnected) | None => Item::Closed,
        }
    }

    /// Returns the reason that the connection closed, preferring the hub's explanation if it sent
    /// one.
    pub(super) fn close_reason(&mut self) -> String {
        let mut reason = None;
        while let Some(Some(event)) = self.events.next().now_or_never() {
            if matches!(event, Event::Closing(_))
                || (reason.is_none() && matches!(event, Event::Disconnected { .. }))
            {
                reason = render::event_text(&event);
            }
        }
        reason.unwrap_or_else(|| "connection closed".into())
    }
}
