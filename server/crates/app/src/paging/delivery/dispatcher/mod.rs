//! The task that sends the jobs of all destinations. Every server runs one.
//!
//! It has at most one transaction in progress, which records the results of finished sends, renews
//! the leases of the others and claims new jobs. Sends run on blocking threads in the meantime.

mod bundle;
mod claim;
mod collapse;
mod purge;
pub(super) mod recorder;
mod scheduler;

use self::claim::{Claim, Claimed};
use self::collapse::Buckets;
use self::purge::purge_deleted_destinations;
use self::recorder::{Attempt, Recorder};
use self::scheduler::{PARALLEL_AFTER, Pool, Profile, Scheduler, Start};
use super::db::destinations::{self, DestinationId, LEASE_DURATION};
use super::{DeliveryService, Destination, Wakeups};
use crate::context::Server;
use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hubbub_auth::records::Role;
use hubbub_broker::quota::Tenant;
use hubbub_broker::{DeliveryScope, Now};
use hubbub_net::rt;
use hubbub_notify::{SendOutcome, Verdict, is_timeout};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_PERSON_BACKLOG_BYTES;
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::queue::{self, Lease};
use hubbub_store::{Error, Transaction, Urgency};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval at which the leases of unfinished sends are renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// How long a stopping server waits for sends in progress, before it returns their jobs.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// The number of jobs that one operation deletes or dead-letters.
const CLEANUP_BATCH: usize = 1_000;
/// The number of such operations that are queued at once, so that they keep up with a flood.
const CLEANUP_CONCURRENCY: usize = 4;
/// A destination's backlog is measured whenever it may have grown by its limit divided by this value.
const BACKLOG_CHECK_DIVISOR: usize = 16;

enum DispatchEvent {
    /// A transaction on this server has created jobs.
    Woken(Wakeups),
    /// The destinations that have due jobs, each with whether one is about an alert.
    Polled(Vec<(DestinationId, bool)>),
    Sent(Box<Attempt>, Pool, SendOutcome, Duration),
    Committed(Arc<Batch>, Result<BatchOutput, ProtocolError>),
    /// The backlog of a destination is within its limit again.
    Trimmed(DestinationId),
    Stop,
    /// The sends in progress did not finish within [`STOP_GRACE`].
    Abort,
}

/// The input of one transaction.
#[derive(Default)]
struct Batch {
    attempts: Vec<(Attempt, SendOutcome)>,
    /// The jobs to return to their queues.
    released: Vec<Lease>,
    /// Those among them that certainly were not sent.
    refunds: Vec<Attempt>,
    renewed: Vec<Lease>,
    /// The destinations to claim jobs for, each with the number of jobs.
    claims: Vec<(DestinationId, usize, Buckets)>,
}

struct BatchOutput {
    claims: Vec<Claim>,
    wakeups: Wakeups,
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.attempts.is_empty()
            && self.released.is_empty()
            && self.renewed.is_empty()
            && self.claims.is_empty()
    }

    fn write(
        &self,
        sql: &mut dyn Transaction,
        cache: &DeliveryService,
    ) -> Result<BatchOutput, Error> {
        sql.set_urgency(Urgency::Critical)?;
        let sql = sql.lock_hub()?;
        queue::release(sql, &self.released)?;
        queue::extend(sql, &self.renewed, LEASE_DURATION)?;

        let table = cache.current_table(sql)?;
        let mut recorder = Recorder::new(sql, &table, cache)?;
        for attempt in &self.refunds {
            recorder.refund(attempt)?;
        }
        recorder.record(&self.attempts)?;

        Ok(BatchOutput {
            claims: claim::claim(&mut recorder, &self.claims)?,
            wakeups: recorder.wakeups,
        })
    }
}

struct Dispatcher {
    server: Arc<Server>,
    service: Arc<DeliveryService>,
    max_backlog_bytes: usize,
    events: FuturesUnordered<BoxFuture<'static, DispatchEvent>>,
    scheduler: Scheduler<Claimed>,
    /// The results that the next transaction records.
    pending: Batch,
    /// The leases of the sends in progress.
    leases: BTreeSet<Lease>,
    is_committing: bool,
    /// The earliest time for the next transaction. It is in the future after a failure.
    commit_at: Instant,
    renew_at: Instant,
    buckets: HashMap<DestinationId, Buckets>,
    /// The bytes that this server has added to each destination since it last measured the backlog.
    unmeasured: HashMap<DestinationId, usize>,
    trimming: HashSet<DestinationId>,
    /// The destinations whose latest attempt on this server failed.
    failing: HashSet<DestinationId>,
    is_stopping: bool,
}

/// Sends deliveries until `stop` completes, and then returns the unsent jobs to their queues.
///
/// If the jobs of a destination exceed `max_backlog_bytes`, the oldest are dead-lettered.
pub(crate) async fn run(
    server: Arc<Server>,
    max_backlog_bytes: usize,
    stop: impl Future + Send + 'static,
) {
    let service = server.delivery.clone();
    rt::spawn(purge_deleted_destinations(service.store.clone()));
    let mut dispatcher = Dispatcher {
        server,
        service,
        max_backlog_bytes,
        events: FuturesUnordered::new(),
        scheduler: Scheduler::default(),
        pending: Batch::default(),
        leases: BTreeSet::new(),
        is_committing: false,
        commit_at: clock::now(),
        renew_at: clock::now(),
        buckets: HashMap::new(),
        unmeasured: HashMap::new(),
        trimming: HashSet::new(),
        failing: HashSet::new(),
        is_stopping: false,
    };
    dispatcher.add_event(stop.map(|_| DispatchEvent::Stop));
    dispatcher.await_wakeup();
    dispatcher.poll_after(Duration::ZERO);
    dispatcher.run().await;
}

impl Dispatcher {
    async fn run(mut self) {
        loop {
            let now = clock::now();
            for Claimed { attempt, .. } in self.scheduler.take_stale(self.is_stopping, now) {
                self.pending.released.push(attempt.lease);
                self.pending.refunds.push(attempt);
            }
            for start in self.scheduler.take_starts(now) {
                self.start_send(start);
            }
            self.start_commit(now);
            if self.is_stopping && !self.is_committing && self.leases.is_empty() {
                return;
            }

            // The poll is a periodic event. Only waiting jobs need an earlier look.
            let mut event = if self.scheduler.has_waiting() {
                let deadline = now + PARALLEL_AFTER / 2;
                rt::timeout_at(deadline, self.events.next()).await.flatten()
            } else {
                self.events.next().await
            };
            while let Some(next) = event {
                self.handle(next);
                event = self.events.next().now_or_never().flatten();
            }
        }
    }

    fn add_event(&mut self, event: impl Future<Output = DispatchEvent> + Send + 'static) {
        self.events.push(event.boxed());
    }

    fn handle(&mut self, event: DispatchEvent) {
        match event {
            DispatchEvent::Woken(wakeups) => {
                self.await_wakeup();
                for (destination, jobs) in wakeups.destinations {
                    self.mark_due(destination, jobs.is_urgent);
                    *self.unmeasured.entry(destination).or_default() += jobs.bytes;
                    self.trim_if_needed(destination);
                }
            }
            DispatchEvent::Polled(due) => {
                self.poll_after(POLL_INTERVAL);
                for (destination, is_urgent) in due {
                    self.mark_due(destination, is_urgent);
                }
                self.prune();
            }
            DispatchEvent::Sent(attempt, pool, outcome, latency) => {
                self.finish_send(*attempt, pool, outcome, latency);
            }
            DispatchEvent::Committed(batch, result) => self.finish_commit(&batch, result),
            DispatchEvent::Trimmed(destination) => {
                self.trimming.remove(&destination);
                self.trim_if_needed(destination);
            }
            DispatchEvent::Stop => {
                self.is_stopping = true;
                self.add_event(rt::sleep(STOP_GRACE).map(|()| DispatchEvent::Abort));
            }
            DispatchEvent::Abort => {
                let leases = std::mem::take(&mut self.leases);
                self.pending.released.extend(leases);
            }
        }
    }

    fn await_wakeup(&mut self) {
        let wakeups = self.service.wakeups.1.clone();
        let received = async move { wakeups.recv().await.unwrap_or_default() };
        self.add_event(received.map(DispatchEvent::Woken));
    }

    /// Looks for retries that have become due, and for the jobs of other servers.
    fn poll_after(&mut self, delay: Duration) {
        let cache = self.service.clone();
        self.add_event(async move {
            rt::tick(delay).await;
            if cache.table().is_empty() {
                return DispatchEvent::Polled(Vec::new());
            }
            let store = &cache.store;
            let due = store.query(Tenant::default().id, |sql| destinations::with_due_jobs(sql));
            DispatchEvent::Polled(due.await.unwrap_or_default())
        });
    }

    fn mark_due(&mut self, id: DestinationId, is_urgent: bool) {
        // A destination that is not cached yet is found by a later poll.
        let table = self.service.table();
        if let Some(destination) = table.get(id) {
            let cache = self.service.access.cache();
            let account = destination.person().and_then(|name| cache.account(name));
            let member = account.filter(|account| account.role != Role::Admin);
            let limited_owner = member.map(|account| account.serial);
            drop(cache);
            let profile = Profile {
                max_concurrency: destination.target.max_concurrency(),
                was_working: destination.was_working,
                limited_owner,
                should_yield: is_urgent
                    && self.failing.contains(&id)
                    && !self.service.cluster.serving_peer_names().is_empty(),
            };
            self.scheduler
                .mark_due(id, profile, is_urgent, clock::now());
        }
    }

    /// Drops the state of idle and deleted destinations.
    fn prune(&mut self) {
        let table = self.service.table();
        let now = Now::read();
        self.scheduler.prune(now.instant);
        self.buckets
            .retain(|_, buckets| !buckets.are_full(now.wall));
        self.unmeasured.retain(|id, _| table.get(*id).is_some());
        self.failing.retain(|id| table.get(*id).is_some());
    }

    fn start_send(&mut self, Start { pool, job }: Start<Claimed>) {
        if self.leases.is_empty() {
            self.renew_at = clock::now() + RENEWAL_INTERVAL;
        }
        self.leases.insert(job.attempt.lease);

        let server = self.server.clone();
        self.add_event(async move {
            let started = clock::now();
            let destination = job.attempt.destination.clone();
            let outcome = if job.attempt.skips_wake_up {
                server
                    .publish_without_wake_up(&destination, &job.notification)
                    .await
            } else {
                server
                    .send_notification(destination, job.notification, DeliveryScope::Cluster)
                    .await
            };
            DispatchEvent::Sent(Box::new(job.attempt), pool, outcome, clock::since(started))
        });
    }

    fn finish_send(
        &mut self,
        mut attempt: Attempt,
        pool: Pool,
        outcome: SendOutcome,
        latency: Duration,
    ) {
        attempt.has_timed_out = is_timeout(latency);
        let destination = &attempt.destination;
        let should_pause = outcome.verdict.pause().is_some() || outcome.verdict == Verdict::Gone;
        self.scheduler
            .finish(destination.id, pool, latency, should_pause, clock::now());
        self.leases.remove(&attempt.lease);

        if outcome.verdict == Verdict::Accepted {
            if self.failing.remove(&destination.id) {
                log::info!(destination = destination.id; "a destination works again");
            }
        } else if self.failing.insert(destination.id) {
            let target = destination.target.masked();
            log::warn!(
                destination = destination.id, to = target.as_str();
                "a destination is failing: {}", outcome.response
            );
        }
        self.pending.attempts.push((attempt, outcome));
    }

    fn start_commit(&mut self, now: Instant) {
        if self.is_committing || now < self.commit_at {
            return;
        }

        let mut batch = std::mem::take(&mut self.pending);
        if self.renew_at <= now {
            self.renew_at = now + RENEWAL_INTERVAL;
            batch.renewed.extend(&self.leases);
        }
        if !self.is_stopping {
            for (destination, max_jobs) in self.scheduler.take_claims(now) {
                let buckets = self.buckets.get(&destination).copied().unwrap_or_default();
                batch.claims.push((destination, max_jobs, buckets));
            }
        }
        if batch.is_empty() {
            return;
        }

        self.is_committing = true;
        let batch = Arc::new(batch);
        let input = batch.clone();
        let cache = self.service.clone();
        let store = &self.service.store;
        let commit = store.transact_without_fsync(move |sql| input.write(sql, &cache));
        self.add_event(commit.map(|result| DispatchEvent::Committed(batch, result)));
    }

    fn finish_commit(&mut self, batch: &Batch, result: Result<BatchOutput, ProtocolError>) {
        self.is_committing = false;
        let now = clock::now();
        let Ok(output) = result else {
            // Keep the results, so that accepted jobs are not sent again. The poll finds the
            // destinations that were to be claimed.
            let attempts = batch.attempts.iter().cloned();
            self.pending.attempts.splice(..0, attempts);
            self.pending.released.extend(&batch.released);
            self.pending.refunds.extend(batch.refunds.iter().cloned());
            self.commit_at = now + POLL_INTERVAL / 2;
            return;
        };

        self.service.wake(output.wakeups);
        for claim in output.claims {
            let destination = claim.destination;
            self.buckets.insert(destination, claim.buckets);
            if claim.has_more {
                let last = claim.jobs.last();
                let is_urgent = last.is_some_and(|job| job.attempt.alert.is_some());
                self.mark_due(destination, is_urgent);
            }
            for job in claim.jobs {
                let priority = job.attempt.priority;
                self.scheduler.push(destination, job, priority, now);
            }
        }
    }

    fn trim_if_needed(&mut self, id: DestinationId) {
        let Some(destination) = self.service.table().get(id).cloned() else {
            return;
        };
        let max_bytes = match destination.person() {
            Some(_) => self.max_backlog_bytes.min(MAX_PERSON_BACKLOG_BYTES),
            None => self.max_backlog_bytes,
        };
        let unmeasured = self.unmeasured.get(&id).copied().unwrap_or(0);
        if unmeasured > max_bytes / BACKLOG_CHECK_DIVISOR && self.trimming.insert(id) {
            self.unmeasured.remove(&id);
            let trimmed = trim_backlog(self.service.clone(), destination, max_bytes);
            // After an error, the next new jobs trigger another attempt.
            self.add_event(trimmed.map(move |_| DispatchEvent::Trimmed(id)));
        }
    }
}

/// Fails a destination's oldest jobs until the rest fit into `max_bytes`.
async fn trim_backlog(
    cache: Arc<DeliveryService>,
    destination: Arc<Destination>,
    max_bytes: usize,
) -> Result<(), ProtocolError> {
    let store = &cache.store;
    let id = destination.id;
    let read = store.query(Tenant::default().id, move |sql| {
        destinations::excess_jobs(sql, id, max_bytes)
    });
    let excess = read.await?;

    let evict = |jobs: &[i64]| {
        let cache = cache.clone();
        let destination = destination.clone();
        let jobs = jobs.to_vec();
        store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            let table = cache.table();
            let mut recorder = Recorder::new(sql, &table, &cache)?;
            recorder.evict(&destination, &jobs)?;
            Ok(recorder.wakeups)
        })
    };
    for jobs in excess.chunks(CLEANUP_BATCH * CLEANUP_CONCURRENCY) {
        let evictions: Vec<_> = jobs.chunks(CLEANUP_BATCH).map(&evict).collect();
        for wakeups in try_join_all(evictions).await? {
            cache.wake(wakeups);
        }
    }
    Ok(())
}
