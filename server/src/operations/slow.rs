//! Slow work for one client, done by the worker pool while the client's next commands wait. Passwords are hashed this way.

use crate::rt;
use crate::services::fair_queue::Flow;
use crate::services::pool::{WorkerPool, Ticket};
use crate::supervisor;
use futures::future::{abortable, AbortHandle, FutureExt};
use hubbub_hub::{Client, PendingCommand};
use hubbub_shared::refusal::ProtocolError;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// Work that somebody waits for. Dropping it cancels the work.
pub struct BlockingTask<T> {
    result: Arc<Mutex<Option<T>>>,
    _ticket: Ticket,
}

impl<T: Send + 'static> BlockingTask<T> {
    /// Runs `work` on `pool`, which serves tenants round-robin. Fails with `too-many` if its queue is full.
    pub fn start(
        pool: &WorkerPool,
        client: &Arc<Client>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<BlockingTask<T>, ProtocolError> {
        /// Far from the numbers of requests.
        static NEXT_ID: AtomicU64 = AtomicU64::new(1 << 63);
        let scheduling = Flow { caller: client.tenant().id, is_long: false };
        let result = Arc::<Mutex<Option<T>>>::default();
        let (slot, pending) = (result.clone(), PendingCommand::new(client));
        let ticket = pool.submit(scheduling, NEXT_ID.fetch_add(1, Ordering::Relaxed), move |canceled| {
            // The result is delivered here, so the pool must not queue an outcome.
            canceled.set();
            match supervisor::isolate(work) {
                Some(value) => *slot.lock() = Some(value),
                // No result will come, so end the connection that waits for it.
                None => pending.client().outbox.fail(),
            }
            drop(pending);
            Ok(String::new())
        })?;
        Ok(BlockingTask { result, _ticket: ticket })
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
