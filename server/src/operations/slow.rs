//! Slow work for one client, done by the worker pool while the client's next commands wait. Passwords are hashed this way.

use crate::rt;
use crate::services::fair_queue::Turn;
use crate::services::pool::{Pool, Ticket};
use crate::supervisor;
use futures::future::{abortable, AbortHandle};
use hubbub_hub::{Client, PendingCommand};
use hubbub_shared::refusal::Refusal;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// Work that somebody waits for. Dropping it cancels the work.
pub struct Slow<T> {
    result: Arc<Mutex<Option<T>>>,
    _ticket: Ticket,
}

impl<T: Send + 'static> Slow<T> {
    /// Runs `work` on `pool`, which serves tenants round-robin. Fails with `too-many` if its queue is full.
    pub fn start(
        pool: &Pool,
        client: &Arc<Client>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Slow<T>, Refusal> {
        /// Far from the numbers of requests.
        static NEXT: AtomicU64 = AtomicU64::new(1 << 63);
        let turn = Turn { caller: client.tenant().id, is_long: false };
        let result = Arc::<Mutex<Option<T>>>::default();
        let (done, pending) = (result.clone(), PendingCommand::new(client));
        let ticket = pool.submit(turn, NEXT.fetch_add(1, Ordering::Relaxed), move |cancelled| {
            // The result is delivered here, so the pool must not queue an outcome.
            cancelled.set();
            match supervisor::isolate(work) {
                Some(value) => *done.lock() = Some(value),
                // No result will come, so end the connection that waits for it.
                None => pending.client().outbox.fail(),
            }
            drop(pending);
            Ok(String::new())
        })?;
        Ok(Slow { result, _ticket: ticket })
    }

    /// The result, once it is there.
    pub fn take(&self) -> Option<T> {
        self.result.lock().take()
    }
}

/// A future that runs as a task while a client's next commands wait. Dropping it cancels the future.
pub struct ClientTask<T> {
    output: Arc<Mutex<Option<T>>>,
    abort: AbortHandle,
}

impl<T: Send + 'static> ClientTask<T> {
    /// Starts the task. The client's connection is woken when it ends.
    pub fn spawn(client: &Arc<Client>, future: impl Future<Output = T> + Send + 'static) -> ClientTask<T> {
        let (future, abort) = abortable(future);
        let output = Arc::new(Mutex::new(None));
        let (slot, pending) = (output.clone(), PendingCommand::new(client));
        rt::spawn(async move {
            let value = future.await.ok();
            *slot.lock() = value;
            drop(pending);
        });
        ClientTask { output, abort }
    }

    /// Takes the output, once the task has ended.
    pub fn take(&self) -> Option<T> {
        self.output.lock().take()
    }
}

impl<T> Drop for ClientTask<T> {
    fn drop(&mut self) {
        self.abort.abort();
    }
}
