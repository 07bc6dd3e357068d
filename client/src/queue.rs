//! A bounded queue from the connection's task to one reader. The task never waits: if an item does not fit, the
//! task gets it back and reports a loss. The reader takes many items at once, so that the two rarely compete for
//! the lock.

use futures::Stream;
use hubbub_shared::ProtocolError;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// How many items and bytes the reader takes at once. Guesses: enough to make the lock cheap, and little compared
/// to the queue's own limits.
const BATCH_ITEMS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;

/// An item of a queue.
pub(crate) trait QueueItem {
    /// Roughly how many bytes it holds. Marks that must never be lost count nothing.
    fn cost(&self) -> usize;
}

/// The sending end, kept in the session.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    max_items: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct State<T> {
    items: VecDeque<T>,
    bytes: usize,
    waker: Option<Waker>,
    /// Who waits for room.
    producer_waker: Option<Waker>,
    /// No more items will come. The reader gets the remaining ones, and then the end.
    ended: bool,
    /// The refusal that ended the queue.
    error: Option<ProtocolError>,
    /// The reader is gone.
    abandoned: bool,
}

/// The receiving end, a stream.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    queue: Arc<Queue<T>>,
    batch: VecDeque<T>,
}

/// Creates a queue for at most this many items and bytes.
pub(crate) fn queue<T: QueueItem>(max_items: usize, max_bytes: usize) -> (Arc<Queue<T>>, Receiver<T>) {
    let (items, bytes, ended, abandoned) = (VecDeque::new(), 0, false, false);
    let state = State { items, bytes, waker: None, producer_waker: None, ended, error: None, abandoned };
    let queue = Arc::new(Queue { state: Mutex::new(state), max_items, max_bytes });
    (queue.clone(), Receiver { queue, batch: VecDeque::new() })
}

impl<T: QueueItem> Queue<T> {
    /// Adds an item, or returns it if the queue is full.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.ended || state.abandoned {
            return Ok(());
        }
        // One item always fits, even if it is too large.
        if !state.items.is_empty() && self.is_full(&state, item.cost()) {
            return Err(item);
        }
        state.bytes += item.cost();
        state.items.push_back(item);
        wake(state);
        Ok(())
    }

    /// Adds an item even if the queue is full. Returns whether it is full now: then wait for [`Self::room`].
    pub(crate) fn force_push(&self, item: T) -> bool {
        let mut state = self.state.lock();
        if state.ended || state.abandoned {
            return false;
        }
        state.bytes += item.cost();
        state.items.push_back(item);
        let is_full = self.is_full(&state, 0);
        wake(state);
        is_full
    }

    fn is_full(&self, state: &State<T>, additional: usize) -> bool {
        state.items.len() >= self.max_items || state.bytes + additional > self.max_bytes
    }

    /// Waits until the queue is not full, or nobody reads it any more. For one waiter.
    pub(crate) async fn wait_for_capacity(&self) {
        let poll_capacity = |cx: &mut Context<'_>| {
            let mut state = self.state.lock();
            if state.ended || state.abandoned || !self.is_full(&state, 0) {
                return Poll::Ready(());
            }
            state.producer_waker = Some(cx.waker().clone());
            Poll::Pending
        };
        poll_fn(poll_capacity).await
    }

    /// Changes the items in place, for marks that must be queued beyond the limits. Only items that cost nothing
    /// may be added or removed.
    pub(crate) fn edit_markers(&self, edit: impl FnOnce(&mut VecDeque<T>)) {
        let mut state = self.state.lock();
        if !state.ended && !state.abandoned {
            edit(&mut state.items);
            wake(state);
        }
    }

    /// Ends the queue, because of a refusal or not. The reader still gets the remaining items.
    pub(crate) fn end(&self, error: Option<&ProtocolError>) {
        let mut state = self.state.lock();
        state.ended = true;
        state.error = error.cloned();
        let producer_waker = state.producer_waker.take();
        wake(state);
        producer_waker.into_iter().for_each(Waker::wake);
    }

    /// Whether the reader is gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.state.lock().abandoned
    }
}

/// Wakes the reader after releasing the lock.
fn wake<T>(mut state: parking_lot::MutexGuard<'_, State<T>>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T: QueueItem + Unpin> Stream for Receiver<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if let Some(item) = self.batch.pop_front() {
            return Poll::Ready(Some(item));
        }
        let this = &mut *self;
        let mut state = this.queue.state.lock();
        let mut batch_bytes = 0;
        while this.batch.len() < BATCH_ITEMS && batch_bytes < BATCH_BYTES {
            let Some(item) = state.items.pop_front() else { break };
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
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> Receiver<T> {
    /// Returns whether the sender has ended the queue. Items may be left.
    pub(crate) fn is_ended(&self) -> bool {
        self.queue.state.lock().ended
    }

    /// Returns the refusal that ended the queue.
    pub(crate) fn error(&self) -> Option<ProtocolError> {
        self.queue.state.lock().error.clone()
    }

    /// Takes all items.
    pub(crate) fn drain(&mut self) -> VecDeque<T> {
        let mut all = std::mem::take(&mut self.batch);
        let mut state = self.queue.state.lock();
        state.bytes = 0;
        all.append(&mut state.items);
        all
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.abandoned = true;
        let remaining = (std::mem::take(&mut state.items), state.waker.take());
        let producer_waker = state.producer_waker.take();
        // Dropping the items may run other code, so it happens without the lock.
        drop(state);
        drop(remaining);
        producer_waker.into_iter().for_each(Waker::wake);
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
        assert!(queue.push(vec![1]).is_err(), "the bytes are used up");
        assert_eq!(receiver.next().now_or_never().unwrap().unwrap().len(), 50);
        for n in 1..=3 {
            assert!(queue.push(vec![n]).is_ok());
        }
        assert_eq!(queue.push(vec![4]), Err(vec![4]), "the items are used up");
        queue.edit_markers(|items| items.push_back(Vec::new()));
        queue.end(None);
        let rest: Vec<_> = receiver.collect().now_or_never().unwrap();
        assert_eq!(rest, [vec![1], vec![2], vec![3], vec![]]);
    }

    #[test]
    fn lossless_producer_waits_for_capacity() {
        let (queue, mut receiver) = queue::<Vec<u8>>(2, 10);
        assert!(!queue.force_push(vec![1]));
        assert!(queue.wait_for_capacity().now_or_never().is_some());
        assert!(queue.force_push(vec![2]) && queue.force_push(vec![3]));
        assert!(queue.wait_for_capacity().now_or_never().is_none());
        assert_eq!(receiver.next().now_or_never().unwrap().unwrap(), [1]);
        assert!(queue.wait_for_capacity().now_or_never().is_some());
        assert!(queue.force_push(vec![0; 20]));
        drop(receiver);
        assert!(queue.wait_for_capacity().now_or_never().is_some(), "nobody reads it any more");
    }

    #[test]
    fn items_are_discarded_after_receiver_is_dropped() {
        let (queue, receiver) = queue::<Vec<u8>>(1, 10);
        drop(receiver);
        assert!(queue.is_abandoned());
        for _ in 0..5 {
            assert!(queue.push(vec![1]).is_ok());
        }
        assert!(queue.state.lock().items.is_empty());
    }
}
