//! Dispatches jobs to the group members on this server, and commits their acknowledgments, retries
//! and dead letters.
//!
//! The dispatcher works in rounds. Each round is one transaction without an fsync. It applies the
//! outcomes of finished deliveries, renews the leases (time-limited claims) on jobs in flight, and
//! claims as many jobs as the members have capacity for.
//!
//! A retried job returns to the queue with a delay and may then be claimed by any server. The
//! choice between retrying and dead-lettering is made in [`hubbub_broker::groups`].

use crate::context::Server;
use crate::queues::db::DEAD_LETTER_QUEUE;
use crate::queues::dead_letters::{DeadLetterOutcome, DeadLetterQuotas};
use crate::queues::job::Envelope;
use futures::future::{Either, FutureExt, select};
use hubbub_broker::groups::{ConsumerGroup, Disposition, FinishedJob, GroupId, LeasedJob};
use hubbub_broker::{Rfc3339, TurnContext};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::MessageRef;
use hubbub_store::hints::{Hint, HintSubscription};
use hubbub_store::queue::{self, ClaimLimits, Job, Lease, envelope};
use hubbub_store::{Error, Sql};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Duration of a lease in the database. If a server crashes, its jobs become available again after
/// this time, regardless of their ack timeout.
pub(super) const LEASE_DURATION: Duration = Duration::from_secs(5);
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed transaction.
const COMMIT_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Delay before checking a group again when a member's outbox is full or another server has locked
/// the due jobs.
const RECHECK_DELAY: Duration = Duration::from_millis(20);
/// Per-round limits, chosen so that the write lock is held for only a few milliseconds.
const MAX_COMPLETIONS: usize = 1_000;
const MAX_GROUPS: usize = 16;
const MAX_JOBS_PER_GROUP: usize = 256;
const MAX_BYTES_PER_GROUP: usize = 512 << 10;

/// Dispatches the jobs of all consumer groups that have members on this server.
pub(super) struct GroupDispatcher {
    server: Arc<Server>,
    /// Notifications that a group's queue has changed.
    hints: HintSubscription,
    /// The earliest time at which each group may have a due job. Groups known to be empty have no
    /// entry.
    due: BTreeMap<GroupId, Instant>,
    renew_at: Option<Instant>,
    /// Whether the last transaction failed. If so, the next one claims no jobs. On a full disk, a
    /// transaction with only acknowledgments may still succeed.
    has_failed: bool,
}

/// The writes of one round.
struct RoundWrites {
    completions: Vec<(Lease, JobUpdate)>,
    renewals: Vec<Lease>,
    claims: Vec<(GroupId, ClaimLimits)>,
}

/// The database update for a finished delivery.
enum JobUpdate {
    Ack,
    /// Makes the job due again after the delay.
    Retry(Duration),
    /// Returns the job to the queue immediately.
    Release,
    /// Dead-letters the job, with the reason for its last failure and the number of attempts.
    DeadLetter(String, u32, DeadLetterQuotas),
}

/// The results of a [`RoundWrites`], in the order of its entries.
struct RoundResult {
    /// For each completion, whether its lease was valid.
    lease_valid: Vec<bool>,
    /// The group name of each dead letter that was discarded.
    discarded: Vec<String>,
    /// For each claim, its jobs and the time until the next one is due.
    claimed: Vec<(Vec<Job>, Option<Duration>)>,
}

impl GroupDispatcher {
    pub(super) fn new(server: Arc<Server>) -> Self {
        let is_queue = |hint: &Hint| matches!(hint, Hint::Queue(_));
        Self {
            hints: server.store.hints.subscribe(is_queue),
            server,
            due: BTreeMap::new(),
            renew_at: None,
            has_failed: false,
        }
    }

    /// Runs until `stop` is closed. Then commits the remaining completions, but gives up if a
    /// commit fails.
    pub(super) async fn run(mut self, stop: async_channel::Receiver<()>) {
        let broker = self.server.broker.clone();
        loop {
            let activity = broker.groups.listen();
            for group in broker.groups.take_groups_with_new_jobs() {
                self.server.store.hints.broadcast(Hint::Queue(group));
            }
            let hints = self.hints.next().now_or_never().unwrap_or_default();
            self.mark_due(hints);

            let now = clock::now();
            let next_ack_deadline = broker
                .groups
                .deliveries
                .expire(&mut self.server.writer.turn());
            for group in broker.groups.take_groups_with_new_members() {
                self.due.insert(group, now);
            }
            let renewals = self.take_due_renewals(next_ack_deadline.is_some(), now);
            let completions = broker.groups.deliveries.take_completions(MAX_COMPLETIONS);
            let mut round = RoundWrites {
                completions: self.job_updates(&completions),
                renewals,
                claims: Vec::new(),
            };
            let (groups, next_claim) = self.plan_claims(&mut round, now);

            if !(completions.is_empty() && round.renewals.is_empty() && groups.is_empty()) {
                self.commit(round, completions, groups).await;
                if self.has_failed {
                    if stop.is_closed() {
                        return;
                    }
                    rt::sleep(COMMIT_RETRY_DELAY).await;
                }
            } else if stop.is_closed() {
                return;
            } else {
                let deadlines = [next_ack_deadline, self.renew_at, next_claim];
                let wake_at = deadlines.into_iter().flatten().min();
                // With nothing scheduled, sleep for an arbitrary long time.
                let wake_at = wake_at.unwrap_or(now + Duration::from_secs(3_600));
                let hints = {
                    let hints = pin!(self.hints.next());
                    let stopped = pin!(stop.recv());
                    match rt::timeout_at(wake_at, select(hints, select(activity, stopped))).await {
                        Some(Either::Left((hints, _))) => hints,
                        _ => BTreeSet::new(),
                    }
                };
                self.mark_due(hints);
            }
        }
    }

    fn mark_due(&mut self, hints: BTreeSet<Hint>) {
        let now = clock::now();
        for hint in hints {
            if let Hint::Queue(group) = hint {
                // If the group is already due, keep its earlier time, so that it does not lose its
                // place in the round-robin order.
                let at = self.due.entry(group).or_insert(now);
                *at = now.min(*at);
            }
        }
    }

    /// Returns the leases of all jobs in flight if it is time to renew them, and schedules the next
    /// renewal.
    fn take_due_renewals(&mut self, has_deliveries: bool, now: Instant) -> Vec<Lease> {
        if !has_deliveries {
            self.renew_at = None;
            return Vec::new();
        }
        if *self.renew_at.get_or_insert(now + RENEWAL_INTERVAL) > now {
            return Vec::new();
        }
        self.renew_at = Some(now + RENEWAL_INTERVAL);
        let leases = self.server.broker.groups.deliveries.leases().into_iter();
        leases.map(|(job, fence)| Lease { job, fence }).collect()
    }

    fn job_updates(&self, completions: &[FinishedJob]) -> Vec<(Lease, JobUpdate)> {
        let mut quotas = BTreeMap::new();
        let mut updates = Vec::new();
        for completion in completions {
            let job = &completion.job;
            let update = match &completion.disposition {
                Disposition::Ack => JobUpdate::Ack,
                Disposition::Retry(delay) => JobUpdate::Retry(*delay),
                Disposition::Release => JobUpdate::Release,
                Disposition::DeadLetter(reason) => {
                    let quotas = quotas
                        .entry(job.group.id)
                        .or_insert_with(|| self.server.dead_letter_quotas(&job.group));
                    JobUpdate::DeadLetter(reason.clone(), job.attempt, quotas.clone())
                }
            };
            let lease = Lease {
                job: job.id,
                fence: job.fence,
            };
            updates.push((lease, update));
        }
        updates
    }

    /// Adds claims to `round` for the groups that have waited longest and whose members have
    /// capacity. Returns those groups and the time at which to plan again.
    fn plan_claims(
        &mut self,
        round: &mut RoundWrites,
        now: Instant,
    ) -> (Vec<Arc<ConsumerGroup>>, Option<Instant>) {
        let broker = &self.server.broker;
        if broker.is_draining() {
            return (Vec::new(), None);
        }
        if std::mem::take(&mut self.has_failed) && !round.completions.is_empty() {
            return (Vec::new(), None);
        }

        let mut ready = Vec::new();
        let mut wakeups = Vec::new();
        self.due.retain(|id, at| {
            let Some(group) = broker
                .groups
                .get(*id)
                .filter(|group| group.member_count() > 0)
            else {
                return false;
            };
            if *at > now {
                wakeups.push(*at);
                return true;
            }
            let capacity = broker.groups.deliveries.capacity(&group);
            if capacity.jobs > 0 {
                ready.push((*at, capacity.jobs, group));
            } else if capacity.is_backpressured {
                wakeups.push(now + RECHECK_DELAY);
            }
            true
        });

        ready.sort_by_key(|(at, ..)| *at);
        ready.truncate(MAX_GROUPS);
        let mut groups = Vec::new();
        for (_, jobs, group) in ready {
            let limits = ClaimLimits {
                max_jobs: MAX_JOBS_PER_GROUP.min(jobs),
                max_bytes: MAX_BYTES_PER_GROUP.min(broker.limits.max_queue / 2),
                lease_duration: LEASE_DURATION,
            };
            round.claims.push((group.id, limits));
            groups.push(group);
        }
        (groups, wakeups.into_iter().min())
    }

    /// Commits a round, replies to the members, and delivers the jobs that were claimed for
    /// `groups`.
    async fn commit(
        &mut self,
        round: RoundWrites,
        mut completions: Vec<FinishedJob>,
        groups: Vec<Arc<ConsumerGroup>>,
    ) {
        let Server { broker, writer, .. } = &*self.server;
        let store = &self.server.store;
        let commit = store.transact_without_fsync(move |sql| round.write(sql));
        let result = commit.await;
        self.has_failed = result.is_err();
        writer.input_gate.wait().await;
        let mut turn = writer.turn();

        for (index, completion) in completions.iter_mut().enumerate() {
            if let Some(on_commit) = completion.on_commit.take() {
                let is_valid = result.as_ref().map(|round| round.lease_valid[index]);
                on_commit(is_valid.map_err(Clone::clone), &mut turn);
            }
        }
        let Ok(round) = result else {
            broker.groups.deliveries.restore_completions(completions);
            return turn.finish().await;
        };

        for names in round.discarded.chunk_by(|a, b| a == b) {
            log::warn!(
                group = names[0].as_str(), discarded = names.len();
                "discarded failed jobs: the group owner's dead-letter quota is exhausted"
            );
        }

        let mut hints = BTreeSet::new();
        for completion in &completions {
            hints.insert(match completion.disposition {
                Disposition::Ack => continue,
                Disposition::Retry(_) | Disposition::Release => {
                    Hint::Queue(completion.job.group.id)
                }
                Disposition::DeadLetter(_) => Hint::NamedQueue(DEAD_LETTER_QUEUE.to_owned()),
            });
        }
        for hint in hints {
            self.server.store.hints.broadcast(hint);
        }

        for (group, (jobs, next_due)) in groups.into_iter().zip(round.claimed) {
            let pause = if jobs.is_empty() {
                RECHECK_DELAY
            } else {
                Duration::ZERO
            };
            match next_due {
                Some(delay) => self.due.insert(group.id, clock::now() + delay.max(pause)),
                None => self.due.remove(&group.id),
            };
            for job in &jobs {
                turn.yield_if_needed().await;
                self.dispatch_job(&group, job, &mut turn);
            }
        }
        turn.finish().await;
    }

    fn dispatch_job(&self, group: &Arc<ConsumerGroup>, job: &Job, turn: &mut TurnContext) {
        let Lease { job: id, fence } = job.lease;
        let leased = LeasedJob {
            group: group.clone(),
            id,
            fence,
            attempt: job.attempts,
        };
        let deliveries = &self.server.broker.groups.deliveries;
        let (Ok((envelope, message)), Some(channel)) =
            (envelope::decode::<Envelope>(job), &job.channel)
        else {
            log::error!(
                group = &*group.key.1, job = id;
                "deleting a job with a corrupt database row"
            );
            let completion = FinishedJob {
                job: leased,
                disposition: Disposition::Ack,
                on_commit: None,
            };
            return deliveries.restore_completions(vec![completion]);
        };

        let at = Rfc3339::new(envelope.at);
        let message = MessageRef {
            channel,
            from: &envelope.from,
            seq: envelope.seq,
            id: Some(envelope.id),
            origin: &envelope.origin,
            at: at.as_str(),
            payload: message.payload.get(),
            via: None,
            headers: message.headers.as_json(),
            reply: message.reply.as_deref(),
        };
        deliveries.assign(leased, &message, turn);
    }
}

impl RoundWrites {
    fn write(&self, sql: &mut dyn Sql) -> Result<RoundResult, Error> {
        let mut lease_valid = Vec::new();
        let mut discarded = Vec::new();
        let is_same_update = |(_, a): &(Lease, JobUpdate), (_, b): &(Lease, JobUpdate)| match (a, b)
        {
            (JobUpdate::Ack, JobUpdate::Ack) | (JobUpdate::Release, JobUpdate::Release) => true,
            (JobUpdate::Retry(a), JobUpdate::Retry(b)) => a == b,
            _ => false,
        };
        for updates in self.completions.chunk_by(is_same_update) {
            let leases: Vec<_> = updates.iter().map(|(lease, _)| *lease).collect();
            match &updates[0].1 {
                JobUpdate::Ack => lease_valid.extend(queue::ack(sql, &leases)?),
                JobUpdate::Retry(delay) => lease_valid.extend(queue::nack(sql, &leases, *delay)?),
                JobUpdate::Release => lease_valid.extend(queue::release(sql, &leases)?),
                JobUpdate::DeadLetter(reason, attempts, quotas) => {
                    let outcome = quotas.enqueue(sql, leases[0], reason, *attempts)?;
                    lease_valid.push(outcome != DeadLetterOutcome::LeaseLost);
                    if outcome == DeadLetterOutcome::Discarded {
                        discarded.push(quotas.group.1.to_string());
                    }
                }
            }
        }

        // Renew before claiming. Otherwise in-flight jobs whose leases expired during an outage
        // would be claimed again.
        queue::extend(sql, &self.renewals, LEASE_DURATION)?;

        let mut claimed = Vec::new();
        for &(group, claim) in &self.claims {
            let jobs = queue::claim(sql, group, claim)?;
            let next_due = if jobs.len() == claim.max_jobs {
                Some(Duration::ZERO)
            } else {
                queue::next_due(sql, group)?
            };
            claimed.push((jobs, next_due));
        }
        Ok(RoundResult {
            lease_valid,
            discarded,
            claimed,
        })
    }
}
