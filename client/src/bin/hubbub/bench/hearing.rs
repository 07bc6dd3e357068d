//! One subscriber's ear: the next message, or why there is none.

use crate::exit::Failure;
use crate::show;
use async_io::Timer;
use futures::{select_biased, FutureExt, StreamExt};
use hubbub_client::{Client, Delivery, Event, Events, Message, Subscription};
use std::time::Duration;

/// A subscription and what is told beside it.
pub struct Receiver {
    subscription: Subscription,
    events: Events,
    idle_timeout: Duration,
}

/// What an ear hears next.
// Nearly all are messages.
#[allow(clippy::large_enum_variant)]
pub enum Item {
    Message(Message),
    /// So many messages did not arrive.
    Gap(u64),
    /// Nothing for as long as the patience lasts.
    Idle,
    /// Nothing more, ever.
    Closed,
}

impl Receiver {
    /// Subscribes; what is published after that is heard.
    pub async fn subscribe(client: &Client, patterns: &[String], idle_timeout: Duration) -> Result<Receiver, Failure> {
        let events = client.events();
        Ok(Receiver { subscription: client.subscribe(patterns).await?, events, idle_timeout })
    }

    pub async fn next(&mut self) -> Item {
        // A timer is not set for messages that are there already.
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
            // The connection is not made again: what was missed could not be told from what was lost.
            Some(Delivery::Disconnected | Delivery::Reconnected) | None => Item::Closed,
        }
    }

    /// Why it ended, as far as was told.
    pub fn close_reason(&mut self) -> String {
        let mut reason = None;
        while let Some(Some(event)) = self.events.next().now_or_never() {
            if matches!(event, Event::Closing(_))
                || (reason.is_none() && matches!(event, Event::Disconnected { .. }))
            {
                reason = show::event_text(&event);
            }
        }
        reason.unwrap_or_else(|| "the connection ended".into())
    }
}
