//! The typed, asynchronous interface to durable state. Nothing here needs a client connection.

mod acl;
pub mod attachments;
mod backfill;
mod consumer;
mod group_job;
mod inbox;
pub mod schedules;
mod timers;

pub use crate::cluster::hints::Hint;
pub use acl::AclSync;
pub use consumer::Consumer;
pub use group_job::{Envelope, Failure, GroupJob};
pub use inbox::Inboxes;
pub use timers::{Timer, TimerConsumer, Timers};

use crate::cluster::hints::Hints;
use crate::net::writer::Writer;
use crate::store::Store;
use hubbub_hub::{Batch, Now};
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::queue::{self, NewJob, QueueId};
use std::sync::Arc;
use std::time::Duration;

/// How often a cache or a consumer reads the database if no hint arrives.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the database that all servers of the hub share. Cloning it is cheap.
///
/// All methods fail with `storage` if the database is unavailable.
#[derive(Clone)]
pub struct Engine {
    /// Runs transactions and queries.
    pub store: Arc<Store>,
    /// Notifies this server and the others of changes.
    pub hints: Arc<Hints>,
}

impl Engine {
    /// Returns the queue with this name, and creates it if necessary.
    pub async fn open_queue(&self, name: &str) -> Result<QueueId, Refusal> {
        let name = name.to_owned();
        self.store.transact(move |sql| queue::open(sql, &name)).await
    }

    /// Commits a job that is due now, and wakes the queue's consumers.
    ///
    /// To commit jobs together with other rows, call [`queue::enqueue`] in a transaction and announce [`Hint::Queue`].
    pub async fn enqueue(&self, queue: QueueId, payload: Vec<u8>) -> Result<(), Refusal> {
        let transaction = self.store.transact(move |sql| {
            queue::enqueue(sql, queue, &[NewJob { payload: &payload, ..NewJob::default() }])
        });
        transaction.await?;
        self.hints.announce(Hint::Queue(queue));
        Ok(())
    }

    /// Returns a consumer of a queue. The consumers on all servers compete for its jobs.
    pub fn consumer(&self, queue: QueueId) -> Consumer {
        Consumer::new(self.store.clone(), self.hints.clone(), queue)
    }
}

/// Runs the continuations of finished database work on the executor, until the store is closed.
pub async fn run_completions(store: Arc<Store>, writer: Arc<Writer>) {
    while let Some(results) = store.results().await {
        let mut batch = Batch::new(Now::read());
        for then in results {
            writer.pace(&mut batch).await;
            then(&writer.hub, &mut batch);
        }
        writer.finish(batch).await;
    }
}
