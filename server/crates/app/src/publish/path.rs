//! The choice between delivering messages at once and committing them first.

use super::effects::alert_state;
use hubbub_broker::{Channel, DeliveryScope, Item};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HEARTBEAT, PROBE_SIGNAL};

/// The way that a batch of messages takes to its subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublishPath {
    /// The batch is delivered at once, and saved later.
    Deliver,
    /// The batch is committed with its effects on alerts and monitors, and then delivered.
    Commit,
}

impl PublishPath {
    /// Chooses the path of `items`. `sender_needs_commit` is set if their sender has a reason of its
    /// own to wait for the database.
    #[inline(always)]
    pub(super) fn choose(
        channel: &Channel,
        items: &[Item<'_>],
        scope: DeliveryScope,
        sender_needs_commit: bool,
    ) -> PublishPath {
        // An alert changes only in the transaction that stores its message.
        if (items.iter()).any(|item| alert_state(&channel.name, item).is_some()) {
            return PublishPath::Commit;
        }
        if scope == DeliveryScope::Transient {
            return PublishPath::Deliver;
        }
        if sender_needs_commit || channel.is_durable() {
            return PublishPath::Commit;
        }
        if channel.is_monitored() && items.iter().any(is_signal) {
            return PublishPath::Commit;
        }
        PublishPath::Deliver
    }
}

/// Returns `true` if a message tells a monitor more than that its sender is alive, such as a failure.
fn is_signal(item: &Item<'_>) -> bool {
    let headers = Headers::trusted(item.headers);
    headers.get(HEARTBEAT).is_some_and(|it| it != PROBE_SIGNAL)
}
