//! The items that the client's streams yield: [`Delivery`] for subscriptions, and [`Event`] for
//! everything else.

use crate::queue::{QueueItem, QueueReceiver, QueueSender, queue};
use futures::Stream;
use hubbub_shared::ProtocolError;
use hubbub_shared::protocol::event::{Closing, Direct, Message, Notice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// An item yielded by a [`Subscription`](crate::Subscription).
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A message published to a matching channel.
    Message(Message),
    /// Messages were lost, either because they were missed and the history does not have them, or
    /// because the subscription's queue overflowed. Consumer group members are notified only of overflows.
    Gap(Gap),
    /// The connection was lost. Messages missed during the outage are replayed before
    /// [`Delivery::Reconnected`].
    Disconnected,
    /// The client has reconnected and the subscription is live again.
    Reconnected,
}

impl QueueItem for Delivery {
    fn cost(&self) -> usize {
        match self {
            Delivery::Message(message) => {
                let headers = message.headers.byte_len();
                // 128 bytes is an estimate of the memory used by the message's other strings.
                size_of::<Delivery>()
                    + message.data.get().len()
                    + message.channel.len()
                    + 128
                    + headers
            }
            _ => 0,
        }
    }
}

/// Capacity of an event stream. Further events are dropped and counted in [`Event::Lagged`].
const MAX_EVENTS: usize = 10_000;
/// Capacity of an event stream in bytes. Matches the hub's default buffer limit per client.
const MAX_BYTES: usize = 8 << 20;

/// A range of messages on one channel that were published but not received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The channel name, or `>` if losses on too many channels were merged into one gap.
    pub channel: String,
    /// The source that assigned the messages' sequence numbers; see [`Message::origin`]. Empty for
    /// a merged gap.
    pub origin: String,
    /// The number of lost messages.
    pub missed: u64,
}

/// An item yielded by [`Events`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Event {
    /// A direct message addressed to this client.
    Direct(Direct),
    /// The new form of a message that was edited or deleted on a subscribed channel. See
    /// [`Message::is_edited`] and [`Message::deleted_by`].
    ///
    /// Amendments are not replayed after a reconnect. They are not ordered with the items of a
    /// subscription, whose queue may still hold the original message.
    Amended(Message),
    /// A notice from the hub, such as `welcome`, `rename` or `drain`.
    ///
    /// A `gap` notice is passed on only if the client cannot fetch what it covers. The client adds a
    /// `backfill` notice if messages are missing and the history cannot be read yet.
    Notice(Notice),
    /// A subscription has lost messages. It also yields a [`Delivery::Gap`].
    Gap(Gap),
    /// The hub rejected a command that no caller is waiting for.
    ///
    /// This includes publishes that were sent without requesting an acknowledgment. It also
    /// includes failures to restore the login, a subscription or a service after a reconnect, in
    /// which case the affected streams have ended.
    Rejected(ProtocolError),
    /// The hub is closing the connection for the given reason.
    Closing(Closing),
    /// The connection was lost.
    Disconnected {
        /// A human-readable description of the cause.
        reason: String,
    },
    /// The client has reconnected and restored its subscriptions and services.
    Reconnected {
        /// The client's name, which changes if the previous name was taken in the meantime.
        name: String,
        /// The name of the new server.
        server: String,
        /// The address of the new server.
        addr: String,
        /// The name of the previous server.
        previous_server: String,
    },
    /// The stream's queue overflowed, and this many events were dropped.
    Lagged(u64),
}

impl QueueItem for Event {
    fn cost(&self) -> usize {
        const OVERHEAD: usize = 256;
        match self {
            Event::Direct(direct) => OVERHEAD + direct.data.get().len(),
            Event::Amended(message) => {
                OVERHEAD + message.data.get().len() + message.headers.byte_len()
            }
            Event::Notice(notice) => OVERHEAD + notice.message.len(),
            // These are queued even if the queue is full.
            Event::Lagged(_) | Event::Disconnected { .. } | Event::Reconnected { .. } => 0,
            _ => OVERHEAD,
        }
    }
}

/// A stream of [`Event`]s, returned by [`Client::events`](crate::Client::events).
///
/// The stream ends when the client is closed. It does not keep the connection open.
///
/// ```no_run
/// use futures::StreamExt;
/// use hubbub_client::{Client, Event};
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let mut events = client.events();
/// while let Some(event) = events.next().await {
///     match event {
///         Event::Direct(direct) => println!("<{}> {}", direct.from, direct.data),
///         Event::Disconnected { reason } => println!("offline: {reason}"),
///         Event::Reconnected { name, server, .. } => println!("{name} is on {server}"),
///         _ => {}
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct Events(pub(crate) QueueReceiver<Event>);

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        Pin::new(&mut self.0).poll_next(cx)
    }
}

/// Creates the queue behind an event stream.
pub(crate) fn event_queue() -> (Arc<QueueSender<Event>>, QueueReceiver<Event>) {
    queue(MAX_EVENTS, MAX_BYTES)
}

/// Queues an event, or counts it in [`Event::Lagged`] if the queue is full.
pub(crate) fn push(stream_queue: &QueueSender<Event>, event: Event) {
    if matches!(
        event,
        Event::Disconnected { .. } | Event::Reconnected { .. }
    ) {
        return stream_queue.edit_markers(|items| items.push_back(event));
    }
    if stream_queue.push(event).is_err() {
        stream_queue.edit_markers(|items| match items.back_mut() {
            Some(Event::Lagged(count)) => *count += 1,
            _ => items.push_back(Event::Lagged(1)),
        });
    }
}
