//! Named durable queues, and the consumers that claim and complete their jobs.
//!
//! Claiming a job takes a *lease* on it, which hides it from other consumers for a limited time.

use super::{ClaimLimits, Job, Lease, QueueId};
use crate::hints::{Hint, HintSubscription, POLL_INTERVAL};
use crate::threads::Store;
use crate::{Error, Sql, Transaction, Urgency, queue};
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::duration::DAY;
use hubbub_shared::protocol::error::ProtocolError;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait after another server has claimed the due jobs first. This is roughly the
/// duration of that server's transaction.
const CONTENTION_PAUSE: Duration = Duration::from_millis(10);

/// The result of one attempt to claim jobs.
#[derive(Debug)]
pub enum ClaimOutcome {
    /// At least one job was leased.
    Jobs(Vec<Job>),
    /// The next job is due after this delay.
    NotDue(Duration),
    /// The queue is empty, or does not exist.
    Empty,
}

impl Store {
    /// Returns a handle to the named queue. The queue is created by its first transaction, so an
    /// unused queue causes no writes.
    pub fn queue(self: &Arc<Self>, name: &'static str) -> Queue {
        Queue {
            store: self.clone(),
            name,
        }
    }

    /// Leases the due jobs of the queue returned by `find`. Takes the write lock only if jobs are
    /// due. See [`Consumer::for_paging`] for `is_paging`.
    pub async fn try_claim(
        &self,
        tenant: u64,
        find: impl FnOnce(&mut dyn Sql) -> Result<Option<QueueId>, Error> + Send + 'static,
        claim: ClaimLimits,
        is_paging: bool,
    ) -> Result<ClaimOutcome, ProtocolError> {
        let next_due = self.query(tenant, move |sql| {
            let Some(id) = find(sql)? else {
                return Ok(None);
            };
            Ok(queue::next_due(sql, id)?.map(|delay| (id, delay)))
        });
        let Some((id, delay)) = next_due.await? else {
            return Ok(ClaimOutcome::Empty);
        };
        if !delay.is_zero() {
            return Ok(ClaimOutcome::NotDue(delay));
        }

        let leased = self.transact_without_fsync(move |sql| {
            if !is_paging {
                return queue::claim(sql, id, claim);
            }
            sql.set_urgency(Urgency::Critical)?;
            queue::claim_weighted(sql.lock_hub()?, id, claim)
        });
        let jobs = leased.await?;
        Ok(if jobs.is_empty() {
            ClaimOutcome::NotDue(CONTENTION_PAUSE)
        } else {
            ClaimOutcome::Jobs(jobs)
        })
    }
}

/// A named durable queue. All methods fail with `storage` if the database is unavailable.
#[derive(Clone)]
pub struct Queue {
    store: Arc<Store>,
    name: &'static str,
}

impl Queue {
    /// Commits `work`, which may change jobs together with other rows, and wakes the consumers.
    ///
    /// The rules of [`Store::transact`](crate::threads::Store::transact) apply.
    pub async fn transact<R: Send + 'static>(
        &self,
        mut work: impl FnMut(&mut dyn Transaction, QueueId) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, ProtocolError> {
        let name = self.name;
        let transaction = self.store.transact(move |sql| {
            let queue = queue::open(sql, name)?;
            work(sql, queue)
        });
        let output = transaction.await?;
        self.wake_consumers();
        Ok(output)
    }

    /// Runs `work` on the reader thread, charged to `tenant`. Returns `None` if the queue does not
    /// exist yet.
    pub async fn query<R: Send + 'static>(
        &self,
        tenant: u64,
        work: impl FnOnce(&mut dyn Sql, QueueId) -> Result<R, Error> + Send + 'static,
    ) -> Result<Option<R>, ProtocolError> {
        let name = self.name;
        let query = self.store.query(tenant, move |sql| {
            let queue = queue::find(sql, name)?;
            queue.map(|queue| work(sql, queue)).transpose()
        });
        query.await
    }

    /// Wakes the consumers on all servers with a hint (a best-effort notification).
    pub fn wake_consumers(&self) {
        self.store
            .hints
            .broadcast(Hint::NamedQueue(self.name.to_owned()));
    }

    /// Returns a consumer, which competes with those on other servers.
    pub fn consumer(&self) -> Consumer {
        let hints = &self.store.hints;
        Consumer {
            queue: self.clone(),
            wakeups: hints.follow(Hint::NamedQueue(self.name.to_owned())),
            pauses_on_clock_jump: false,
            is_paging: false,
        }
    }

    /// Returns a consumer for timers that delete expired data. It pauses for an hour after the wall
    /// clock jumps, so that a wrong clock does not delete data early.
    pub fn expiry_consumer(&self) -> Consumer {
        Consumer {
            pauses_on_clock_jump: true,
            ..self.consumer()
        }
    }
}

/// A consumer of a durable queue. Delivery is at least once: a job whose lease expires is
/// redelivered.
///
/// Claims and acknowledgments are committed without an fsync, so a power failure can also cause
/// redelivery.
pub struct Consumer {
    queue: Queue,
    wakeups: HintSubscription,
    pauses_on_clock_jump: bool,
    is_paging: bool,
}

impl Consumer {
    /// Makes claims favor the jobs with a high priority, and take the hub lock first. The lock
    /// prevents deadlocks on PostgreSQL with the transactions that change jobs while they hold it.
    /// The claims may use the disk reserve.
    pub fn for_paging(self) -> Consumer {
        Consumer {
            is_paging: true,
            ..self
        }
    }

    /// Waits until jobs are due, and leases at least one. Retries while the database is
    /// unavailable.
    ///
    /// If the future is dropped, any jobs already leased become due again when their leases expire.
    pub async fn claim(&self, claim: ClaimLimits) -> Vec<Job> {
        loop {
            let pause = match self.try_claim(claim).await {
                Ok(ClaimOutcome::Jobs(jobs)) => return jobs,
                Ok(ClaimOutcome::NotDue(delay)) => delay.min(DAY),
                Ok(ClaimOutcome::Empty) => DAY,
                Err(_) => POLL_INTERVAL,
            };
            rt::timeout_at(clock::now() + pause, self.wakeups.next()).await;
        }
    }

    /// Leases the jobs that are due now, earliest first. Fails with `storage`.
    pub async fn try_claim(&self, claim: ClaimLimits) -> Result<ClaimOutcome, ProtocolError> {
        let Queue { ref store, name } = self.queue;
        if self.pauses_on_clock_jump && !store.may_expire() {
            return Ok(ClaimOutcome::NotDue(POLL_INTERVAL));
        }
        let find = move |sql: &mut dyn Sql| queue::find(sql, name);
        let tenant = Tenant::default().id;
        store.try_claim(tenant, find, claim, self.is_paging).await
    }

    /// Deletes completed jobs. Returns whether each lease was still valid, or fails with `storage`.
    pub async fn ack(&self, leases: Vec<Lease>) -> Result<Vec<bool>, ProtocolError> {
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let store = &self.queue.store;
        let transaction = store.transact_without_fsync(move |sql| queue::ack(sql, &leases));
        transaction.await
    }

    /// Schedules failed jobs for a retry after `delay`. Returns whether each lease was still valid,
    /// or fails with `storage`.
    pub async fn nack(
        &self,
        leases: Vec<Lease>,
        delay: Duration,
    ) -> Result<Vec<bool>, ProtocolError> {
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let store = &self.queue.store;
        let transaction = store.transact_without_fsync(move |sql| queue::nack(sql, &leases, delay));
        let validity = transaction.await?;
        self.queue.wake_consumers();
        Ok(validity)
    }
}
