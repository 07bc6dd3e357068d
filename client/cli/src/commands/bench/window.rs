//! Flow control that limits how far publishers can get ahead of the slowest subscriber.
//!
//! Without it, publishing at full speed would merely overflow the subscribers' queues in the hub.

use event_listener::Event;
use std::sync::atomic::{AtomicU64, Ordering};

/// A sliding window that limits each publisher's messages in flight.
#[derive(Debug)]
pub(super) struct Window {
    /// The number of the next message that each subscriber expects from each publisher. Indexed by
    /// subscriber, then by publisher.
    positions: Vec<Vec<AtomicU64>>,
    /// The maximum number of messages in flight per publisher.
    size: u64,
    advanced: Event,
}

impl Window {
    pub(super) fn new(publishers: u64, subscribers: u64, size: u64) -> Self {
        let row = || (0..publishers).map(|_| AtomicU64::new(0)).collect();
        Window {
            positions: (0..subscribers).map(|_| row()).collect(),
            size: size.max(1),
            advanced: Event::new(),
        }
    }

    /// Records that `position` is the number of the next message that `subscriber` expects from
    /// `publisher`.
    pub(super) fn advance(&self, subscriber: usize, publisher: usize, position: u64) {
        let previous = self.positions[subscriber][publisher].swap(position, Ordering::Release);
        // A blocked publisher is a whole window ahead, so it does not need to wake for every
        // message. Notify only four times per window.
        let step = (self.size / 4).max(1);
        if previous / step != position / step {
            self.advanced.notify(usize::MAX);
        }
    }

    /// Removes a subscriber, so that it no longer holds back publishers.
    pub(super) fn remove_subscriber(&self, subscriber: usize) {
        for position in &self.positions[subscriber] {
            position.store(u64::MAX, Ordering::Release);
        }
        self.advanced.notify(usize::MAX);
    }

    /// Waits until `publisher` may send message `number`.
    ///
    /// Returns the new limit: the publisher may send all messages numbered below it. Passing that
    /// value as `limit` in the next call avoids scanning the subscribers again.
    pub(super) async fn wait_for_capacity(&self, publisher: usize, number: u64, limit: u64) -> u64 {
        if number < limit {
            return limit;
        }
        loop {
            let limit = self.limit(publisher);
            if number < limit {
                return limit;
            }
            let advanced = self.advanced.listen();
            // Check again after registering the listener, so that no notification is missed.
            let limit = self.limit(publisher);
            if number < limit {
                return limit;
            }
            advanced.await;
        }
    }

    fn limit(&self, publisher: usize) -> u64 {
        let positions = self
            .positions
            .iter()
            .map(|row| row[publisher].load(Ordering::Acquire));
        positions
            .min()
            .unwrap_or(u64::MAX)
            .saturating_add(self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn slowest_subscriber_limits_publishers_until_removed() {
        let window = Window::new(2, 2, 10);
        assert_eq!(window.wait_for_capacity(0, 9, 0).now_or_never(), Some(10));
        let mut waiting = Box::pin(window.wait_for_capacity(0, 10, 10));
        assert!(waiting.as_mut().now_or_never().is_none());
        window.advance(0, 0, 8);
        assert!(
            waiting.as_mut().now_or_never().is_none(),
            "the other subscriber has not advanced"
        );
        window.advance(1, 0, 5);
        assert_eq!(waiting.now_or_never(), Some(15));
        assert!(
            window.wait_for_capacity(1, 10, 10).now_or_never().is_none(),
            "each publisher has its own window"
        );
        window.remove_subscriber(1);
        assert_eq!(window.wait_for_capacity(0, 15, 15).now_or_never(), Some(18));
        window.remove_subscriber(0);
        assert_eq!(
            window.wait_for_capacity(0, u64::MAX - 1, 18).now_or_never(),
            Some(u64::MAX)
        );
    }
}
