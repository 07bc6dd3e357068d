//! Durable timers: jobs of the durable queue with a key and a due time, which fire on any one server.

use super::{Consumer, Engine, POLL_INTERVAL};
use crate::cluster::hints::Hint;
use crate::rt;
use hubbub_hub::quota::Tenant;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::queue::{self, Claim, Job, Lease, NewJob, QueueId};
use hubbub_store::{Error, Kind, Sql};
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::marker::PhantomData;
use std::time::Duration;

/// A timer that carries a value of type `T`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Timer<T> {
    /// Identifies the timer within its [`Timers`].
    pub key: String,
    /// The tenant that it is charged to. Deleting an account deletes the timers owned by its `Principal::namespace`.
    pub owner: Option<String>,
    /// The channel whose deletion deletes it.
    pub channel: Option<String>,
    /// When it fires by the database clock, in milliseconds since the Unix epoch. For a timer that has fired, this is when
    /// its lease expires.
    pub due_ms: i64,
    /// Stored as JSON.
    pub value: T,
    /// Stored verbatim.
    pub payload: Vec<u8>,
}

impl<T: Serialize + DeserializeOwned> Timer<T> {
    /// Calls `work` with the timer's job, for use inside a transaction.
    pub fn with_job<R>(&self, work: impl FnOnce(NewJob<'_>) -> R) -> R {
        let metadata = serde_json::to_string(&self.value).expect("the value of a timer serializes to JSON");
        work(NewJob {
            key: Some(&self.key),
            owner: self.owner.as_deref(),
            channel: self.channel.as_deref(),
            due_ms: Some(self.due_ms),
            attempts: 0,
            metadata: &metadata,
            payload: &self.payload,
        })
    }

    /// Decodes a stored job. Fails with [`Kind::Damaged`] if it does not hold a `T`.
    pub fn from_job(job: Job) -> Result<Timer<T>, Error> {
        let value = serde_json::from_str(&job.metadata)
            .map_err(|error| Error::new(Kind::Damaged, format!("a timer is unreadable: {error}")))?;
        let Job { key, owner, channel, due_ms, payload, .. } = job;
        Ok(Timer { key: key.unwrap_or_default(), owner, channel, due_ms, value, payload })
    }
}

/// A named set of durable timers. All methods that return a result fail with `storage` if the database is unavailable.
#[derive(Clone)]
pub struct Timers<T> {
    engine: Engine,
    name: &'static str,
    value: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Timers<T> {
    /// Returns the timers in the queue `name`.
    pub fn new(engine: &Engine, name: &'static str) -> Timers<T> {
        Timers { engine: engine.clone(), name, value: PhantomData }
    }

    /// Commits a timer. It replaces the one with the same key, and invalidates that one's lease.
    pub async fn set(&self, timer: Timer<T>) -> Result<(), Refusal> {
        self.transact(move |sql, queue| timer.with_job(|job| queue::enqueue(sql, queue, &[job]))).await
    }

    /// Deletes the timer with this key, and invalidates its lease. Returns whether it existed.
    pub async fn cancel(&self, key: String) -> Result<bool, Refusal> {
        self.transact(move |sql, queue| queue::cancel(sql, queue, &key)).await
    }

    /// Commits `work`, which may change timers together with other rows, and wakes the consumers.
    ///
    /// The rules of [`Store::transact`](crate::store::Store::transact) apply.
    pub async fn transact<R: Send + 'static>(
        &self,
        mut work: impl FnMut(&mut dyn Sql, QueueId) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Refusal> {
        let name = self.name;
        let transaction = self.engine.store.transact(move |sql| {
            let queue = queue::open(sql, name)?;
            Ok((queue, work(sql, queue)?))
        });
        let (queue, output) = transaction.await?;
        self.engine.hints.announce(Hint::Queue(queue));
        Ok(output)
    }

    /// Runs `work` on the reader thread for the tenant with this id. Returns `None` if no timer was ever set.
    pub async fn query<R: Send + 'static>(
        &self,
        tenant: u64,
        work: impl FnOnce(&mut dyn Sql, QueueId) -> Result<R, Error> + Send + 'static,
    ) -> Result<Option<R>, Refusal> {
        let name = self.name;
        let query = self
            .engine
            .store
            .query(tenant, move |sql| queue::find(sql, name)?.map(|queue| work(sql, queue)).transpose());
        query.await
    }

    /// Returns the time until the next timer fires, or `None` if there is none.
    pub async fn next_due(&self) -> Result<Option<Duration>, Refusal> {
        Ok(self.query(Tenant::default().id, queue::next_due).await?.flatten())
    }

    /// Returns a consumer, which competes with those on other servers. Retries while the database is unavailable.
    pub async fn consumer(&self) -> TimerConsumer<T> {
        let name = self.name;
        loop {
            if let Ok(queue) = self.engine.store.transact_relaxed(move |sql| queue::open(sql, name)).await {
                return TimerConsumer { jobs: self.engine.consumer(queue), value: PhantomData };
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Receives the timers that fire. A timer fires again if its lease expires before it is acknowledged.
pub struct TimerConsumer<T> {
    /// Acknowledges timers, or retries them later.
    pub jobs: Consumer,
    value: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> TimerConsumer<T> {
    /// Waits until timers are due, and leases them in the order of their due times. Logs and skips unreadable ones.
    pub async fn claim(&self, claim: Claim) -> Vec<(Lease, Timer<T>)> {
        let decode = |job: Job| {
            let lease = job.lease;
            let timer = Timer::from_job(job).inspect_err(|error| log::error!(job = lease.job; "{error}"));
            Some((lease, timer.ok()?))
        };
        self.jobs.claim(claim).await.into_iter().filter_map(decode).collect()
    }
}
