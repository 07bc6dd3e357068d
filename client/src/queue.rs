//! A bounded single-consumer queue from the connection to a user-facing stream.
//!
//! Pushing never blocks: an item that does not fit is returned, so that the producer can report the
//! loss. The consumer dequeues in batches to reduce lock contention.

use futures::Stream;
use hubbub_shared::ProtocolError;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Limits on one dequeued batch. A batch is large enough to amortize the cost of locking, but small
/// relative to the queue's capacity.
const BATCH_ITEMS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;

/// An item with a size that counts against the queue's capacity.
pub(crate) trait QueueItem {
    /// Returns the approximate memory usage in bytes. Returns zero for a *marker*: an item that
    /// must never be dropped, such as the report of a gap or a disconnect.
    fn cost(&self) -> usize;
}

/// The producer's side of a queue, owned by the session.
#[derive(Debug)]
pub(crate) struct QueueSender<T> {
    state: Mutex<QueueState<T>>,
    max_items: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct QueueState<T> {
    items: VecDeque<T>,
    bytes: usize,
    consumer_waker: Option<Waker>,
    /// Wakes a producer that is waiting for capacity.
    producer_waker: Option<Waker>,
    /// Whether the producer has finished. The consumer still receives the remaining items.
    ended: bool,
    /// The error that ended the queue.
    error: Option<ProtocolError>,
    /// Whether the receiver has been dropped.
    receiver_dropped: bool,
}

/// The consumer's side of a queue.
#[derive(Debug)]
pub(crate) struct QueueReceiver<T> {
    queue: Arc<QueueSender<T>>,
    batch: VecDeque<T>,
}

/// Creates a queue that holds at most `max_items` items and `max_bytes` bytes.
pub(crate) fn queue<T: QueueItem>(
    max_items: usize,
    max_bytes: usize,
) -> (Arc<QueueSender<T>>, QueueReceiver<T>) {
    let state = QueueState {
        items: VecDeque::new(),
        bytes: 0,
        consumer_waker: None,
        producer_waker: None,
        ended: false,
        error: None,
        receiver_dropped: false,
    };
    let queue = Arc::new(QueueSender {
        state: Mutex::new(state),
        max_items,
        max_bytes,
    });
    (
        queue.clone(),
        QueueReceiver {
            queue,
            batch: VecDeque::new(),
        },
    )
}

impl<T: QueueItem> QueueSender<T> {
    /// Adds an item, or returns it if the queue is full.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.ended || state.receiver_dropped {
            return Ok(());
        }
        // An empty queue accepts an item of any size.
        if !state.items.is_empty() && self.is_full(&state, item.cost()) {
            return Err(item);
        }
        state.bytes += item.cost();
        state.items.push_back(item);
        wake_consumer(state);
        Ok(())
    }

    /// Adds an item regardless of capacity. Returns `true` if the queue is now full, in which case
    /// the caller should await [`Self::wait_for_capacity`].
    pub(crate) fn force_push(&self, item: T) -> bool {
        let mut state = self.state.lock();
        if state.ended || state.receiver_dropped {
            return false;
        }
        state.bytes += item.cost();
        state.items.push_back(item);
        let is_full = self.is_full(&state, 0);
        wake_consumer(state);
        is_full
    }

    fn is_full(&self, state: &QueueState<T>, additional: usize) -> bool {
        state.items.len() >= self.max_items || state.bytes + additional > self.max_bytes
    }

    /// Waits until the queue has capacity, the queue has ended, or the receiver is dropped.
    /// Supports one waiter at a time.
    pub(crate) async fn wait_for_capacity(&self) {
        let poll_capacity = |cx: &mut Context<'_>| {
            let mut state = self.state.lock();
            if state.ended || state.receiver_dropped || !self.is_full(&state, 0) {
                return Poll::Ready(());
            }
            state.producer_waker = Some(cx.waker().clone());
            Poll::Pending
        };
        poll_fn(poll_capacity).await
    }

    /// Edits the queued items in place, bypassing the capacity limits. `edit` may only add or
    /// remove markers, whose cost is zero.
    pub(crate) fn edit_markers(&self, edit: impl FnOnce(&mut VecDeque<T>)) {
        let mut state = self.state.lock();
        if !state.ended && !state.receiver_dropped {
            edit(&mut state.items);
            wake_consumer(state);
        }
    }

    /// Ends the queue, optionally with an error. The consumer still receives the remaining items.
    pub(crate) fn end(&self, error: Option<&ProtocolError>) {
        let mut state = self.state.lock();
        state.ended = true;
        state.error = error.cloned();
        let producer_waker = state.producer_waker.take();
        wake_consumer(state);
        if let Some(waker) = producer_waker {
            waker.wake();
        }
    }

    /// Returns `true` if the receiver has been dropped.
    pub(crate) fn is_receiver_dropped(&self) -> bool {
        self.state.lock().receiver_dropped
    }
}

/// Releases the lock, then wakes the consumer.
fn wake_consumer<T>(mut state: parking_lot::MutexGuard<'_, QueueState<T>>) {
    let waker = state.consumer_waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T: QueueItem + Unpin> Stream for QueueReceiver<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if let Some(item) = self.batch.pop_front() {
            return Poll::Ready(Some(item));
        }

        let this = &mut *self;
        let mut state = this.queue.state.lock();
        let mut batch_bytes = 0;
        while this.batch.len() < BATCH_ITEMS && batch_bytes < BATCH_BYTES {
            let Some(item) = state.items.pop_front() else {
                break;
            };
            batch_bytes += item.cost();
            this.batch.push_back(item);
        }
        state.bytes -= batch_bytes;
        if let Some(waker) = state.producer_waker.take() {
            waker.wake();
        }

        match this.batch.pop_front() {
            Some(item) => Poll::Ready(Some(item)),
            None if state.ended => Poll::Ready(None),
            None => {
                state.consumer_waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> QueueReceiver<T> {
    /// Returns `true` if the producer has ended the queue. Items may remain.
    pub(crate) fn is_ended(&self) -> bool {
        self.queue.state.lock().ended
    }

    /// Returns `true` if no item is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.queue.state.lock().items.is_empty()
    }

    /// Returns the error that ended the queue, if any.
    pub(crate) fn error(&self) -> Option<ProtocolError> {
        self.queue.state.lock().error.clone()
    }

    /// Removes and returns all items.
    pub(crate) fn drain(&mut self) -> VecDeque<T> {
        let mut all = std::mem::take(&mut self.batch);
        let mut state = self.queue.state.lock();
        state.bytes = 0;
        all.append(&mut state.items);
        all
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.receiver_dropped = true;
        let remaining = (
            std::mem::take(&mut state.items),
            state.consumer_waker.take(),
        );
        let producer_waker = state.producer_waker.take();
        // Drop the items outside the lock, because their destructors may run arbitrary code.
        drop(state);
        drop(remaining);
        if let Some(waker) = producer_waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::{FutureExt, StreamExt};

    impl QueueItem for Vec<u8> {
        fn cost(&self) -> usize {
            self.len()
        }
    }

    #[test]
    fn item_and_byte_limits_are_enforced() {
        let (queue, mut receiver) = queue::<Vec<u8>>(3, 10);
        assert!(queue.push(vec![0; 50]).is_ok(), "one item always fits");
        assert!(queue.push(vec![1]).is_err(), "the byte limit is reached");
        assert_eq!(receiver.next().now_or_never().unwrap().unwrap().len(), 50);
        for n in 1..=3 {
            assert!(queue.push(vec![n]).is_ok());
        }
        assert_eq!(
            queue.push(vec![4]),
            Err(vec![4]),
            "the item limit is reached"
        );
        queue.edit_markers(|items| items.push_back(Vec::new()));
        queue.end(None);
        let rest: Vec<_> = receiver.collect().now_or_never().unwrap();
        assert_eq!(rest, [vec![1], vec![2], vec![3], vec![]]);
    }

    #[test]
    fn producer_waits_for_capacity_after_force_push() {
        let (queue, mut receiver) = queue::<Vec<u8>>(2, 10);
        assert!(!queue.force_push(vec![1]));
        assert!(queue.wait_for_capacity().now_or_never().is_some());
        assert!(queue.force_push(vec![2]) && queue.force_push(vec![3]));
        assert!(queue.wait_for_capacity().now_or_never().is_none());
        assert_eq!(receiver.next().now_or_never().unwrap().unwrap(), [1]);
        assert!(queue.wait_for_capacity().now_or_never().is_some());
        assert!(queue.force_push(vec![0; 20]));
        drop(receiver);
        assert!(
            queue.wait_for_capacity().now_or_never().is_some(),
            "the receiver was dropped"
        );
    }

    #[test]
    fn items_are_discarded_after_receiver_is_dropped() {
        let (queue, receiver) = queue::<Vec<u8>>(1, 10);
        drop(receiver);
        assert!(queue.is_receiver_dropped());
        for _ in 0..5 {
            assert!(queue.push(vec![1]).is_ok());
        }
        assert!(queue.state.lock().items.is_empty());
    }
}
