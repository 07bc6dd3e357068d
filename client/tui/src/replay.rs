//! Replays the stored messages of a pattern that is already subscribed.
//!
//! The hub pages only through single channels. It replays a pattern as part of a new subscription,
//! and allows one subscription per pattern and connection, so the existing one must be replaced.

use async_io::Timer;
use futures::{FutureExt, StreamExt};
use hubbub_client::{Client, Delivery, Error, Message, MessageId, Subscription};
use hubbub_shared::names::Pattern;
use std::time::Duration;

/// Maximum number of messages kept from one replay, including those published during it.
const MAX_MESSAGES: usize = 10_000;
/// Delay between attempts to subscribe again while the hub is unreachable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result of [`replay`].
pub(crate) struct Replayed {
    /// The messages, oldest first. The last ones may also arrive on `subscription`.
    pub messages: Result<Vec<Message>, Error>,
    /// The subscription to the live messages, or `None` if the hub has rejected it.
    pub subscription: Option<Subscription>,
}

/// Fetches the messages of `pattern` after `since`, and subscribes to those that follow. The
/// previous subscription to `pattern` must have been dropped.
pub(crate) async fn replay(client: Client, pattern: Pattern, since: MessageId) -> Replayed {
    let replaying = client.subscribe_since([pattern.as_str()], since).await;

    // A subscription with a replay stalls the connection when its queue is full, so an ordinary one
    // takes over. The two overlap, so that no message falls between them.
    let subscription = loop {
        match client.subscribe([pattern.as_str()]).await {
            Err(Error::Timeout { .. } | Error::Disconnected { .. }) if replaying.is_err() => {
                Timer::after(RETRY_DELAY).await;
            }
            result => break result.ok(),
        }
    };
    match replaying {
        Ok(mut replaying) => Replayed {
            messages: Ok(take_queued(&mut replaying)),
            subscription: subscription.or(Some(replaying)),
        },
        Err(error) => Replayed {
            messages: Err(error),
            subscription,
        },
    }
}

fn take_queued(subscription: &mut Subscription) -> Vec<Message> {
    let queued = std::iter::from_fn(|| subscription.next().now_or_never().flatten());
    let messages = queued.filter_map(|delivery| match delivery {
        Delivery::Message(message) => Some(message),
        _ => None,
    });
    messages.take(MAX_MESSAGES).collect()
}
