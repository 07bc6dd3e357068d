//! A benchmark subscription with an idle timeout.

use super::common::{DEFAULT_TIMEOUT, connect};
use async_io::Timer;
use futures::{FutureExt, StreamExt, select_biased};
use hubbub_client::{Client, Delivery, Event, Events, Message, Subscription};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::render;
use std::time::Duration;

/// A subscriber on a connection of its own.
pub(super) struct BenchSubscriber {
    /// The number of the subscriber, from 1.
    number: u64,
    client: Client,
    subscription: Subscription,
    events: Events,
    idle_timeout: Duration,
}

/// The result of [`BenchSubscriber::next`].
// Nearly all items are messages, so boxing them would not help.
#[allow(clippy::large_enum_variant)]
pub(super) enum Arrival {
    Message(Message),
    /// This many messages were missed.
    Gap(u64),
    /// Nothing arrived within the idle timeout.
    Idle,
    /// The connection or subscription has closed, which has been reported to the user.
    Closed,
}

impl BenchSubscriber {
    /// Connects `count` subscribers to `patterns`.
    pub(super) async fn connect_all(
        globals: &Globals,
        patterns: &[String],
        count: u64,
    ) -> Result<Vec<BenchSubscriber>, Failure> {
        let mut all = Vec::new();
        for number in 1..=count {
            let client = connect(globals, "sub", number).await?;
            all.push(BenchSubscriber {
                number,
                events: client.events(),
                subscription: client.subscribe(patterns).await?,
                client,
                idle_timeout: globals.timeout.unwrap_or(DEFAULT_TIMEOUT),
            });
        }
        Ok(all)
    }

    pub(super) async fn next(&mut self) -> Arrival {
        // Avoid creating a timer if a message is ready.
        let delivery = match self.subscription.next().now_or_never() {
            Some(delivery) => delivery,
            None => select_biased! {
                delivery = self.subscription.next().fuse() => delivery,
                _ = FutureExt::fuse(Timer::after(self.idle_timeout)) => return Arrival::Idle,
            },
        };
        match delivery {
            Some(Delivery::Message(message)) => Arrival::Message(message),
            Some(Delivery::Gap(gap)) => Arrival::Gap(gap.missed),
            // Stop at a disconnect. Messages missed while disconnected could not be distinguished
            // from messages that the hub lost.
            Some(Delivery::Disconnected | Delivery::Reconnected) | None => {
                let reason = self.close_reason();
                self.report(&format!("lost its connection: {reason}"));
                Arrival::Closed
            }
        }
    }

    /// Prints a notice about this subscriber.
    pub(super) fn report(&self, problem: &str) {
        print_notice(&format!("subscriber {} {problem}", self.number));
    }

    pub(super) async fn close(self) {
        drop(self.subscription);
        let _ = self.client.close().await;
    }

    /// Returns the reason that the connection closed, preferring the hub's explanation if it sent
    /// one.
    fn close_reason(&mut self) -> String {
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
