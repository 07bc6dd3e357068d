//! Decides which destinations to claim jobs for, and which claimed jobs to send. Performs no I/O.
//!
//! Each send occupies a thread. The threads are partitioned into [`Pool`]s (bulkheads), so
//! destinations that hang can exhaust only their own pool, and one account only a part of it. Each pool
//! has a reserve of threads for alerts.

use crate::paging::delivery::db::destinations::DestinationId;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

/// A send that takes this long marks its destination as slow.
const SLOW_SEND: Duration = Duration::from_secs(2);
/// How long a destination stays slow, so that it cannot regain a responsive thread by alternating
/// between fast and slow responses.
const SLOW_PERIOD: Duration = Duration::from_secs(300);
/// A destination receives concurrent sends only if a job has waited this long. As long as it keeps
/// up, it therefore receives its jobs in order.
pub(super) const PARALLEL_AFTER: Duration = Duration::from_millis(100);
/// A claimed job that has waited this long returns to its queue, because the checks that were made
/// when it was claimed may be out of date.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(1);
/// How long a server that [should yield](Profile::should_yield) leaves due jobs to the others. They
/// poll every second.
const YIELD_TIME: Duration = Duration::from_secs(2);
/// The maximum number of claimed jobs that wait for one destination.
const MAX_PREFETCH: usize = 64;
/// The maximum number of destinations that one transaction claims jobs for.
const MAX_CLAIMS: usize = 64;
/// The number of threads by which alerts may exceed each pool.
const URGENT_RESERVE: usize = 16;
/// The number of threads by which alerts may exceed an account's quota in each pool.
const URGENT_RESERVE_PER_OWNER: usize = 2;

/// A share of the sending threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Pool {
    /// One send to each destination that responds quickly.
    Responsive,
    /// Further, concurrent sends to those destinations.
    Parallel,
    /// The first send to a destination.
    Untested,
    /// Sends to destinations that have recently been slow.
    Slow,
}

impl Pool {
    /// Returns the number of threads. A hanging thread occupies about 0.6 MB.
    fn size(self, is_urgent: bool) -> usize {
        let size = match self {
            Pool::Responsive | Pool::Untested => 96,
            Pool::Parallel | Pool::Slow => 32,
        };
        size + if is_urgent { URGENT_RESERVE } else { 0 }
    }

    /// Returns the number of threads that the destinations of one non-admin account may occupy.
    fn quota(self, is_urgent: bool) -> usize {
        let quota = match self {
            Pool::Responsive | Pool::Untested => 12,
            Pool::Parallel => 8,
            Pool::Slow => 2,
        };
        quota + usize::from(is_urgent) * URGENT_RESERVE_PER_OWNER
    }
}

/// Counts the sends in progress. A send counts until it ends, even if its destination is deleted.
#[derive(Clone, Default)]
struct Threads {
    by_pool: [usize; 4],
    /// Keyed by [`Profile::limited_owner`].
    by_owner: HashMap<(u64, Pool), usize>,
}

impl Threads {
    /// Takes a thread, or returns `false` if the pool or the owner's quota is exhausted.
    fn try_acquire(&mut self, pool: Pool, owner: Option<u64>, is_urgent: bool) -> bool {
        if self.by_pool[pool as usize] >= pool.size(is_urgent) {
            return false;
        }
        if let Some(owner) = owner {
            let sends = self.by_owner.entry((owner, pool)).or_default();
            if *sends >= pool.quota(is_urgent) {
                return false;
            }
            *sends += 1;
        }
        self.by_pool[pool as usize] += 1;
        true
    }

    fn release(&mut self, pool: Pool, owner: Option<u64>) {
        self.by_pool[pool as usize] -= 1;
        if let Some(owner) = owner {
            self.by_owner
                .entry((owner, pool))
                .and_modify(|sends| *sends -= 1);
            self.by_owner.retain(|_, sends| *sends > 0);
        }
    }
}

/// The properties of a destination that are known before the first send.
#[derive(Debug, Clone, Copy)]
pub(super) struct Profile {
    pub max_concurrency: usize,
    /// Whether the destination has been working, before this server started or on other servers.
    pub was_working: bool,
    /// The serial number of the account that owns the destination, unless that is an admin.
    pub limited_owner: Option<u64>,
    /// Whether other servers should get the first chance, because this one may be cut off from the
    /// destination.
    pub should_yield: bool,
}

/// A job that may be sent now. Pass its pool to [`Scheduler::finish`] afterwards.
pub(super) struct Start<T> {
    pub pool: Pool,
    pub job: T,
}

struct Waiting<T> {
    job: T,
    priority: u8,
    since: Instant,
}

struct Lane<T> {
    profile: Profile,
    /// The claimed jobs. Those with the highest priority come first.
    waiting: VecDeque<Waiting<T>>,
    in_flight: usize,
    /// The duration of the latest send.
    latency: Option<Duration>,
    slow_until: Option<Instant>,
    paused_until: Option<Instant>,
    /// Set while the destination is in [`Scheduler::due`]. It is `true` if an urgent job is due.
    due: Option<bool>,
    /// The earliest time for the next claim, if this server should yield.
    claim_at: Instant,
    last_active: Instant,
}

impl<T> Lane<T> {
    /// Returns the pool of the destination's first concurrent send.
    fn pool(&self, now: Instant) -> Pool {
        if self.slow_until.is_some_and(|until| now < until) {
            Pool::Slow
        } else if self.latency.is_some() || self.profile.was_working {
            Pool::Responsive
        } else {
            Pool::Untested
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Returns how many jobs to claim: about as many as the destination accepts in half of
    /// [`MAX_WAIT`].
    fn demand(&self, is_urgent: bool, now: Instant) -> usize {
        let should_yield = self.profile.should_yield;
        let latency = match self.latency {
            _ if should_yield && now < self.claim_at => return 0,
            Some(latency) if self.pool(now) != Pool::Slow && !should_yield => latency,
            _ => return usize::from(self.in_flight == 0 && self.waiting.is_empty()),
        };

        let sends = (MAX_WAIT / 2).as_micros() / latency.as_micros().max(1);
        let prefetch =
            (sends.min(MAX_PREFETCH as u128) as usize).max(1) * self.profile.max_concurrency;
        let prefetch = prefetch.min(MAX_PREFETCH);
        if self.waiting.len() <= prefetch / 2 {
            prefetch - self.waiting.len()
        } else {
            usize::from(is_urgent)
        }
    }

    /// Returns the pool for the next job, if the destination may receive it now.
    fn next_pool(&self, now: Instant) -> Option<Pool> {
        let next = self.waiting.front()?;
        if self.is_paused(now) {
            return None;
        }
        if self.in_flight == 0 {
            return Some(self.pool(now));
        }
        let may_overlap = self.in_flight < self.profile.max_concurrency
            && self.pool(now) == Pool::Responsive
            && now - next.since >= PARALLEL_AFTER;
        may_overlap.then_some(Pool::Parallel)
    }
}

/// The state of one server's sends. `T` is a claimed job.
pub(super) struct Scheduler<T> {
    destinations: HashMap<DestinationId, Lane<T>>,
    /// The destinations that may have due jobs in the database, in round-robin order.
    due: VecDeque<DestinationId>,
    /// The destinations that may have waiting jobs.
    backlogged: BTreeSet<DestinationId>,
    threads: Threads,
}

impl<T> Default for Scheduler<T> {
    fn default() -> Self {
        Scheduler {
            destinations: HashMap::new(),
            due: VecDeque::new(),
            backlogged: BTreeSet::new(),
            threads: Threads::default(),
        }
    }
}

impl<T> Scheduler<T> {
    /// Records that a destination may have due jobs in the database.
    pub(super) fn mark_due(
        &mut self,
        id: DestinationId,
        profile: Profile,
        is_urgent: bool,
        now: Instant,
    ) {
        let destination = self.destinations.entry(id).or_insert(Lane {
            profile,
            waiting: VecDeque::new(),
            in_flight: 0,
            latency: None,
            slow_until: None,
            paused_until: None,
            due: None,
            claim_at: now,
            last_active: now,
        });
        // The owner's role may have changed. A send must be released as it was acquired.
        if destination.in_flight == 0 {
            destination.profile.limited_owner = profile.limited_owner;
        }
        destination.profile.should_yield = profile.should_yield;
        if destination.due.is_none() {
            self.due.push_back(id);
            destination.claim_at = now + YIELD_TIME;
        }
        destination.due = Some(is_urgent || destination.due == Some(true));
        destination.last_active = now;
    }

    /// Returns the destinations to claim jobs for, each with the number of jobs. They are no longer
    /// marked as due.
    pub(super) fn take_claims(&mut self, now: Instant) -> Vec<(DestinationId, usize)> {
        let mut claims = Vec::new();
        let mut reserved = self.threads.clone();
        for urgency in [true, false] {
            self.due.retain(|id| {
                let Some(destination) = self.destinations.get_mut(id) else {
                    return false;
                };
                if claims.len() == MAX_CLAIMS || destination.due != Some(urgency) {
                    return true;
                }

                let pool = destination.pool(now);
                let demand = destination.demand(urgency, now);
                let needs_thread = destination.in_flight == 0;
                let owner = destination.profile.limited_owner;
                if demand == 0
                    || destination.is_paused(now)
                    || needs_thread && !reserved.try_acquire(pool, owner, urgency)
                {
                    return true;
                }
                destination.due = None;
                claims.push((*id, demand));
                false
            });
        }
        claims
    }

    /// Adds a claimed job of a destination that [`Scheduler::take_claims`] has returned. It is
    /// urgent if its `priority` is not 0.
    pub(super) fn push(&mut self, id: DestinationId, job: T, priority: u8, now: Instant) {
        let Some(Lane { waiting, .. }) = self.destinations.get_mut(&id) else {
            return;
        };
        let index = waiting.partition_point(|other| other.priority >= priority);
        let job = Waiting {
            job,
            priority,
            since: now,
        };
        waiting.insert(index, job);
        self.backlogged.insert(id);
    }

    /// Returns `true` if any claimed job may be waiting.
    pub(super) fn has_waiting(&self) -> bool {
        !self.backlogged.is_empty()
    }

    /// Removes and returns the jobs to send now.
    pub(super) fn take_starts(&mut self, now: Instant) -> Vec<Start<T>> {
        let mut starts = Vec::new();
        self.backlogged.retain(|&id| {
            let Some(destination) = self.destinations.get_mut(&id) else {
                return false;
            };
            let owner = destination.profile.limited_owner;
            while let Some(pool) = destination.next_pool(now)
                && let Some(next) = destination
                    .waiting
                    .pop_front_if(|next| self.threads.try_acquire(pool, owner, next.priority > 0))
            {
                destination.in_flight += 1;
                starts.push(Start {
                    pool,
                    job: next.job,
                });
            }
            !destination.waiting.is_empty()
        });
        starts
    }

    /// Records the end of a send that took `latency`. With `should_pause`, the destination receives
    /// none of the jobs that are already claimed.
    pub(super) fn finish(
        &mut self,
        id: DestinationId,
        pool: Pool,
        latency: Duration,
        should_pause: bool,
        now: Instant,
    ) {
        let Some(destination) = self.destinations.get_mut(&id) else {
            return;
        };
        destination.in_flight -= 1;
        self.threads
            .release(pool, destination.profile.limited_owner);
        destination.latency = Some(latency);
        destination.last_active = now;
        if latency >= SLOW_SEND {
            destination.slow_until = Some(now + SLOW_PERIOD);
        }
        if should_pause {
            destination.paused_until = Some(now + MAX_WAIT);
        }
    }

    /// Removes and returns the claimed jobs that must return to their queues: those that have waited
    /// too long or whose destination is paused, or all of them if `is_stopping`.
    pub(super) fn take_stale(&mut self, is_stopping: bool, now: Instant) -> Vec<T> {
        let mut stale = Vec::new();
        for id in &self.backlogged {
            let Some(destination) = self.destinations.get_mut(id) else {
                continue;
            };
            let is_old = |job: &Waiting<T>| now - job.since >= MAX_WAIT;
            // Return all jobs together, so that they stay in order.
            if is_stopping || destination.is_paused(now) || destination.waiting.iter().any(is_old) {
                stale.extend(destination.waiting.drain(..).map(|waiting| waiting.job));
                if destination.due.is_none() {
                    destination.due = Some(false);
                    self.due.push_back(*id);
                }
            }
        }
        stale
    }

    /// Forgets the destinations that have been idle for an hour.
    pub(super) fn prune(&mut self, now: Instant) {
        self.destinations.retain(|_, destination| {
            destination.in_flight > 0
                || destination.due.is_some()
                || now - destination.last_active < Duration::from_secs(3_600)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    const WEBHOOK: Profile = Profile {
        max_concurrency: 8,
        was_working: false,
        limited_owner: None,
        should_yield: false,
    };
    const FAST: Duration = Duration::from_millis(1);

    /// Marks `destinations` as due, claims as many jobs as they demand, and starts what can be
    /// started.
    fn run(
        scheduler: &mut Scheduler<usize>,
        ids: impl IntoIterator<Item = DestinationId>,
        is_urgent: bool,
        now: Instant,
    ) -> Vec<Start<usize>> {
        for id in ids {
            scheduler.mark_due(id, WEBHOOK, is_urgent, now);
        }
        let mut starts = Vec::new();
        loop {
            let claims = scheduler.take_claims(now);
            if claims.is_empty() {
                return starts;
            }
            for (id, demand) in claims {
                for job in 0..demand {
                    scheduler.push(id, job, is_urgent.into(), now);
                }
            }
            starts.extend(scheduler.take_starts(now));
        }
    }

    fn responsive_destination(scheduler: &mut Scheduler<usize>, id: DestinationId, now: Instant) {
        let start = run(scheduler, [id], false, now).remove(0);
        scheduler.finish(id, start.pool, FAST, false, now);
    }

    #[test]
    fn hanging_destinations_exhaust_only_their_own_pools() {
        let mut scheduler = Scheduler::default();
        let now = clock::now();
        responsive_destination(&mut scheduler, 0, now);

        let hanging = run(&mut scheduler, 1..1_000, false, now);
        assert_eq!(hanging.len(), Pool::Untested.size(false));
        assert_eq!(run(&mut scheduler, [0], false, now).len(), 1);
        assert_eq!(run(&mut scheduler, [1_000], true, now).len(), 1, "an alert");

        let ids = 1..=hanging.len() as DestinationId;
        for id in ids.clone() {
            scheduler.finish(id, Pool::Untested, SLOW_SEND, false, now);
        }
        let again = run(&mut scheduler, ids, false, now);
        let slow = again.iter().filter(|start| start.pool == Pool::Slow);
        assert_eq!(slow.count(), Pool::Slow.size(false));
    }

    #[test]
    fn one_account_cannot_occupy_a_pool() {
        let mut scheduler = Scheduler::default();
        let now = clock::now();
        let profile = Profile {
            limited_owner: Some(7),
            ..WEBHOOK
        };
        for id in 0..500 {
            scheduler.mark_due(id, profile, false, now);
        }
        let quota = Pool::Untested.quota(false);
        assert_eq!(run(&mut scheduler, [], false, now).len(), quota);
        assert_eq!(run(&mut scheduler, [500], false, now).len(), 1);
        for id in 0..quota as DestinationId {
            scheduler.finish(id, Pool::Untested, SLOW_SEND, false, now);
            scheduler.mark_due(id, profile, false, now);
        }

        let starts = run(&mut scheduler, [], false, now);
        assert_eq!(starts.len(), quota + Pool::Slow.quota(false));
        scheduler.finish(0, Pool::Slow, SLOW_SEND, false, now);
        assert_eq!(run(&mut scheduler, [], false, now).len(), 1);
    }

    #[test]
    fn sends_overlap_only_once_a_destination_falls_behind() {
        let mut scheduler = Scheduler::default();
        let now = clock::now();
        responsive_destination(&mut scheduler, 0, now);

        assert_eq!(run(&mut scheduler, [0], false, now).len(), 1);
        let overlapping = scheduler.take_starts(now + PARALLEL_AFTER);
        let jobs: Vec<_> = overlapping.iter().map(|start| start.job).collect();
        assert_eq!(jobs, [1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn cut_off_server_lets_the_others_claim_first() {
        let mut scheduler = Scheduler::default();
        let now = clock::now();
        responsive_destination(&mut scheduler, 0, now);
        let failing = Profile {
            should_yield: true,
            ..WEBHOOK
        };

        // Further alerts do not extend the wait, because the others may be cut off too.
        for time in [now, now + YIELD_TIME / 2] {
            scheduler.mark_due(0, failing, true, time);
            assert_eq!(scheduler.take_claims(time), []);
        }
        let later = now + YIELD_TIME;
        assert_eq!(scheduler.take_claims(later), [(0, 1)]);

        scheduler.mark_due(0, WEBHOOK, true, later);
        assert_eq!(scheduler.take_claims(later), [(0, MAX_PREFETCH)]);
    }

    #[test]
    fn alert_overtakes_claimed_jobs() {
        let mut scheduler = Scheduler::default();
        let now = clock::now();
        responsive_destination(&mut scheduler, 0, now);
        let first = run(&mut scheduler, [0], false, now).remove(0);

        scheduler.mark_due(0, WEBHOOK, true, now);
        assert_eq!(scheduler.take_claims(now), [(0, 1)]);
        scheduler.push(0, 998, 3, now);
        scheduler.push(0, 999, 5, now);
        scheduler.finish(0, first.pool, FAST, false, now);
        assert_eq!(scheduler.take_starts(now)[0].job, 999);
    }

    #[test]
    fn claimed_jobs_are_returned_when_stale_or_paused() {
        for (should_pause, wait) in [(true, Duration::ZERO), (false, MAX_WAIT)] {
            let mut scheduler = Scheduler::default();
            let now = clock::now();
            responsive_destination(&mut scheduler, 0, now);
            let first = run(&mut scheduler, [0], false, now).remove(0);
            assert!(scheduler.take_stale(false, now).is_empty());

            scheduler.finish(0, first.pool, FAST, should_pause, now);
            assert_eq!(
                scheduler.take_stale(false, now + wait).len(),
                MAX_PREFETCH - 1
            );
        }
    }
}
