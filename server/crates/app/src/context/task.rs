//! Work that a client waits for: blocking tasks on a worker pool, and futures.
//!
//! A sans-I/O protocol takes the result once its client is woken. An `async fn` awaits it.

use super::Server;
use super::owned::until_closed;
use futures::channel::oneshot;
use hubbub_broker::fair_queue::Flow;
use hubbub_broker::{Client, PendingCommand};
use hubbub_net::{rt, supervisor};
use hubbub_services::pool::{JobHandle, WorkerPool};
use hubbub_shared::protocol::error::ProtocolError;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A handle to blocking work, such as password hashing, that runs on a worker pool. Dropping the
/// handle cancels the work.
pub struct BlockingTask<T> {
    client: Arc<Client>,
    result: oneshot::Receiver<T>,
    _ticket: JobHandle,
}

impl<T: Send + 'static> BlockingTask<T> {
    /// Runs `work` on `pool`, which serves tenants round-robin. Fails with `too-many` if its queue
    /// is full.
    pub fn start(
        pool: &WorkerPool,
        client: &Arc<Client>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<BlockingTask<T>, ProtocolError> {
        /// Starts high to avoid collisions with the ids of service requests.
        static NEXT_ID: AtomicU64 = AtomicU64::new(1 << 63);
        let flow = Flow {
            caller: client.tenant().id,
            is_long: false,
        };
        let (sender, result) = oneshot::channel();
        let pending = PendingCommand::new(client);

        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let ticket = pool.submit(flow, id, move |canceled| {
            // This closure stores the result itself. Mark the job as canceled, so that the pool
            // does not treat the closure's return value as a service response.
            canceled.set();
            match supervisor::isolate(work) {
                Some(value) => drop(sender.send(value)),
                // The work panicked, so close the connection that is waiting for its result.
                None => pending.client().outbox.fail(),
            }
            drop(pending);
            Ok(String::new())
        })?;
        Ok(BlockingTask {
            client: client.clone(),
            result,
            _ticket: ticket,
        })
    }

    /// Takes the result, or returns `None` if the work has not finished.
    pub fn take(&mut self) -> Option<T> {
        self.result.try_recv().ok()?
    }

    /// Waits for the result. Returns `None` if the client is closed first, or the work panics.
    pub async fn join(mut self) -> Option<T> {
        until_closed(&self.client, &mut self.result).await?.ok()
    }
}

/// A handle to a spawned future that a client's next command waits for. The connection is woken
/// when the future completes.
pub struct ClientTask<T> {
    output: Arc<Mutex<Option<T>>>,
}

impl<T: Send + 'static> ClientTask<T> {
    /// Spawns a task that runs to completion even if the handle is dropped.
    pub fn spawn(
        client: &Arc<Client>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> ClientTask<T> {
        let output = Arc::new(Mutex::new(None));
        let slot = output.clone();
        let pending = PendingCommand::new(client);
        rt::spawn(async move {
            let value = future.await;
            *slot.lock() = Some(value);
            drop(pending);
        });
        ClientTask { output }
    }

    /// Returns `true` if the output is available.
    pub fn is_ready(&self) -> bool {
        self.output.lock().is_some()
    }

    /// Takes the output, or returns `None` if the task has not finished.
    pub fn take(&self) -> Option<T> {
        self.output.lock().take()
    }
}

impl Server {
    /// Runs `future` in a task, as a pipelined command of `client` that has no reply.
    pub(crate) fn spawn_pending(
        &self,
        client: &Arc<Client>,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        let pending = PendingCommand::new(client);
        let writer = self.writer.clone();
        rt::spawn(async move {
            future.await;
            // A drain checks for idle clients after each turn that has counted a reply.
            let _turn = writer.turn();
            writer.broker.counters.deferred_replies.add(1);
            drop(pending);
        });
    }
}
