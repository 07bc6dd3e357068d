//! Slow work for one client, done by the worker pool while the client's next commands wait. Passwords are hashed this way.

use crate::rt;
use crate::services::fair_queue::Turn;
use crate::services::pool::{Pool, Ticket};
use crate::supervisor;
use futures::future::{abortable, AbortHandle, FutureExt};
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

/// A future that runs as a task while a client's next commands wait. The client's connection is woken when it ends.
pub struct ClientTask<T> {
    output: Arc<Mutex<Option<T>>>,
    abort: Option<AbortHandle>,
}

impl<T: Send + 'static> ClientTask<T> {
    /// Starts a task that is cancelled when this is dropped.
    pub fn spawn(client: &Arc<Client>, future: impl Future<Output = T> + Send + 'static) -> ClientTask<T> {
        let (future, abort) = abortable(future);
        ClientTask::start(client, future.map(Result::ok), Some(abort))
    }

    /// Starts a task that runs to its end even if this is dropped.
    pub fn detached(client: &Arc<Client>, future: impl Future<Output = T> + Send + 'static) -> ClientTask<T> {
        ClientTask::start(client, future.map(Some), None)
    }

    /// Returns whether there is an output to take.
    pub fn is_ready(&self) -> bool {
        self.output.lock().is_some()
    }

    /// Takes the output, once the task has ended.
    pub fn take(&self) -> Option<T> {
        self.output.lock().take()
    }

    fn start(
        client: &Arc<Client>,
        future: impl Future<Output = Option<T>> + Send + 'static,
        abort: Option<AbortHandle>,
    ) -> ClientTask<T> {
        let output = Arc::new(Mutex::new(None));
        let (slot, pending) = (output.clone(), PendingCommand::new(client));
        rt::spawn(async move {
            let value = future.await;
            *slot.lock() = value;
            drop(pending);
        });
        ClientTask { output, abort }
    }
}

impl<T> Drop for ClientTask<T> {
    fn drop(&mut self) {
        if let Some(abort) = &self.abort {
            abort.abort();
        }
    }
}
