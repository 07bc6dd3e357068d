//! Claims and completes the jobs of one durable queue.

use super::POLL_INTERVAL;
use crate::cluster::hints::{Hint, HintSubscription, Hints};
use crate::rt;
use crate::store::Store;
use hubbub_hub::quota::Tenant;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::queue::{self, Claim, Job, Lease, QueueId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after another server has claimed the due jobs first. A guess at the length of its transaction.
const CONTENTION_PAUSE: Duration = Duration::from_millis(10);

/// A consumer of a durable queue. Delivery is at least once: a job whose lease expires is claimed again.
///
/// Claims and acknowledgements are committed without an fsync, so a power failure can repeat a job.
pub struct Consumer {
    store: Arc<Store>,
    hints: Arc<Hints>,
    queue: QueueId,
    wakeups: HintSubscription,
}

impl Consumer {
    pub(super) fn new(store: Arc<Store>, hints: Arc<Hints>, queue: QueueId) -> Consumer {
        let wakeups = hints.subscribe(move |hint| *hint == Hint::Queue(queue));
        Consumer { store, hints, queue, wakeups }
    }

    /// Waits until jobs are due, and leases at least one. Retries while the database is unavailable.
    ///
    /// If the future is dropped, jobs that it has leased become due again when their leases expire.
    pub async fn claim(&self, claim: Claim) -> Vec<Job> {
        let id = self.queue;
        loop {
            let next_due = self.store.query(Tenant::default().id, move |sql| queue::next_due(sql, id)).await;
            let mut pause = next_due.ok().flatten().unwrap_or(POLL_INTERVAL);
            if pause.is_zero() {
                pause = match self.store.transact_relaxed(move |sql| queue::claim(sql, id, claim)).await {
                    Ok(jobs) if jobs.is_empty() => CONTENTION_PAUSE,
                    Ok(jobs) => return jobs,
                    Err(_) => POLL_INTERVAL,
                };
            }
            rt::before(Instant::now() + pause.min(POLL_INTERVAL), self.wakeups.next()).await;
        }
    }

    /// Deletes completed jobs. Returns for each lease whether it was still valid, or fails with `storage`.
    pub async fn ack(&self, leases: Vec<Lease>) -> Result<Vec<bool>, Refusal> {
        self.store.transact_relaxed(move |sql| queue::ack(sql, &leases)).await
    }

    /// Makes failed jobs due again after `delay`. Returns for each lease whether it was still valid, or fails with
    /// `storage`.
    pub async fn nack(&self, leases: Vec<Lease>, delay: Duration) -> Result<Vec<bool>, Refusal> {
        let valid = self.store.transact_relaxed(move |sql| queue::nack(sql, &leases, delay)).await?;
        self.hints.announce(Hint::Queue(self.queue));
        Ok(valid)
    }
}
