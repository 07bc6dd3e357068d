//! What a client receives: the items of its subscriptions, and other events.

use crate::queue::{queue, QueueItem, Queue, Receiver};
use futures::Stream;
use hubbub_shared::event::{Closing, Direct, Message, Notice};
use hubbub_shared::ProtocolError;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// An item of a subscription.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A message.
    Message(Message),
    /// Messages that were published but cannot be had any more. The hub no longer had them when the connection was back,
    /// or they did not fit into this stream's queue because nobody read it. Members of a group are notified only of the
    /// latter.
    Gap(Gap),
    /// The connection is lost. What is missed meanwhile comes before [`Delivery::Reconnected`].
    Disconnected,
    /// The connection is back, and this subscription is active again.
    Reconnected,
}

impl QueueItem for Delivery {
    fn cost(&self) -> usize {
        match self {
            Delivery::Message(message) => {
                let headers = message.headers.bytes();
                size_of::<Delivery>() + message.data.get().len() + message.channel.len() + 128 + headers
            }
            _ => 0,
        }
    }
}

/// The most events and bytes that wait for a reader. Beyond that, new ones are counted as [`Event::Lagged`]. Guesses:
/// a burst of direct messages, and the hub's limit for one client.
const MAX_EVENTS: usize = 10_000;
const MAX_BYTES: usize = 8 << 20;

/// Messages of a channel that were published but did not arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The channel; `>` for the sum of losses in more channels than are tracked separately.
    pub channel: String,
    /// The id of the server run that accepted them; empty for a sum.
    pub origin: String,
    /// How many messages.
    pub missed: u64,
}

/// An event other than the messages of subscriptions.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Event {
    /// A message to this client alone.
    Direct(Direct),
    /// A notice: `welcome`, `rename` or `drain`.
    Notice(Notice),
    /// Messages are missing. The subscription gets the same gap.
    Gap(Gap),
    /// The hub refused something whose sender did not wait for the reply. Or it refused to restore a subscription
    /// or a service after reconnecting, and that stream has ended.
    Rejected(ProtocolError),
    /// The hub's reason for closing a connection.
    Closing(Closing),
    /// The connection is lost.
    Disconnected {
        /// The reason, as far as it is known.
        reason: String,
    },
    /// The connection is back, with all subscriptions and services.
    Reconnected {
        /// The client's name now.
        name: String,
        /// The server that it is connected to now.
        server: String,
        /// The address of that server.
        addr: String,
        /// The server that it was connected to before.
        previous_server: String,
    },
    /// Events that this stream lost because nobody read it.
    Lagged(u64),
}

impl QueueItem for Event {
    fn cost(&self) -> usize {
        const OVERHEAD: usize = 256;
        match self {
            Event::Direct(direct) => OVERHEAD + direct.data.get().len(),
            Event::Notice(notice) => OVERHEAD + notice.message.len(),
            // Changes of the connection are queued even if the queue is full.
            Event::Lagged(_) | Event::Disconnected { .. } | Event::Reconnected { .. } => 0,
            _ => OVERHEAD,
        }
    }
}

/// The stream of a client's events. It ends when the client is closed, and does not keep the connection open.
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
///         Event::Disconnected { why } => println!("offline: {why}"),
///         Event::Reconnected { name, server, .. } => println!("{name} is on {server}"),
///         _ => {}
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct Events(pub(crate) Receiver<Event>);

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        Pin::new(&mut self.0).poll_next(cx)
    }
}

/// The two ends of a new event stream.
pub(crate) fn event_queue() -> (Arc<Queue<Event>>, Receiver<Event>) {
    queue(MAX_EVENTS, MAX_BYTES)
}

/// Sends an event to a reader, or records that it was lost.
pub(crate) fn push(listener: &Queue<Event>, event: Event) {
    if matches!(event, Event::Disconnected { .. } | Event::Reconnected { .. }) {
        return listener.edit_markers(|items| items.push_back(event));
    }
    if listener.push(event).is_err() {
        listener.edit_markers(|items| match items.back_mut() {
            Some(Event::Lagged(count)) => *count += 1,
            _ => items.push_back(Event::Lagged(1)),
        });
    }
}
