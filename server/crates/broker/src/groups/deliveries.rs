//! Tracks the jobs that were delivered to local members of consumer groups and are not yet
//! acknowledged.
//!
//! A finished delivery becomes a [`FinishedJob`], which the server's dispatcher task commits to the
//! database.

use super::group::{ConsumerGroup, GroupActivity, GroupId, GroupKey};
use crate::client::{Client, MemberConfig};
use crate::time::seconds;
use crate::turn::TurnContext;
use hubbub_shared::encoding::{MessageRef, Outgoing};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Estimated cost of delivering one job (about 5 µs). Costs are in work units, and count against
/// the budget of the current turn.
const DELIVERY_COST: usize = 1_280;
/// Estimated cost of completing a delivery, in work units (about 1 µs).
const COMPLETION_COST: usize = 256;

/// A job on which this server holds a lease, a time-limited claim in the database.
#[derive(Clone)]
pub struct LeasedJob {
    pub group: Arc<ConsumerGroup>,
    /// The job's ID in the database.
    pub id: i64,
    /// The fencing token of the lease.
    pub fence: i64,
    /// The attempt number, starting at 1.
    pub attempt: u32,
}

/// The result of a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    /// The job was processed successfully.
    Ack,
    /// The attempt failed, and the job is redelivered after the delay.
    Retry(Duration),
    /// The job is redelivered without counting the attempt.
    Release,
    /// The final attempt failed for the given reason.
    DeadLetter(String),
}

/// A callback that replies to a group member after the [`FinishedJob`] of its job is committed. The
/// argument is `Ok(true)` if the job's lease was still valid, `Ok(false)` if it was not, or the
/// commit error.
pub type OnCommit = Box<dyn FnOnce(Result<bool, ProtocolError>, &mut TurnContext) + Send + Sync>;

/// A finished delivery that is waiting to be committed.
pub struct FinishedJob {
    pub job: LeasedJob,
    pub disposition: Disposition,
    /// Set if the member is waiting for the commit.
    pub on_commit: Option<OnCommit>,
}

/// The free capacity of a group's local members.
#[derive(Debug, Clone, Copy, Default)]
pub struct Capacity {
    /// Total number of jobs that the members can accept now.
    pub jobs: usize,
    /// Whether a member could accept more jobs once its queued output has been sent.
    pub is_backpressured: bool,
}

struct InFlightJob {
    job: LeasedJob,
    client: Arc<Client>,
    config: MemberConfig,
    deadline: Instant,
}

impl InFlightJob {
    fn failure_disposition(&self, reason: &str, delay: Duration) -> Disposition {
        if self.job.attempt >= self.config.max_attempts {
            Disposition::DeadLetter(reason.to_owned())
        } else {
            Disposition::Retry(delay)
        }
    }
}

/// The deliveries of all groups.
#[derive(Default)]
pub struct Deliveries {
    state: Mutex<DeliveriesState>,
    pub(super) activity: Arc<GroupActivity>,
}

#[derive(Default)]
struct DeliveriesState {
    by_id: HashMap<u32, InFlightJob>,
    by_client: BTreeSet<(u64, u32)>,
    by_deadline: BTreeSet<(Instant, u32)>,
    /// The number of deliveries for each pair of group and client key.
    in_flight: HashMap<(GroupId, u64), usize>,
    completions: VecDeque<FinishedJob>,
}

impl Deliveries {
    pub fn capacity(&self, group: &ConsumerGroup) -> Capacity {
        let state = self.state.lock();
        let mut total = Capacity::default();
        for (client, config) in group.members.lock().by_key.values() {
            let capacity = state.capacity(group.id, client, config);
            total.jobs += capacity.jobs;
            total.is_backpressured |= capacity.is_backpressured;
        }
        total
    }

    /// Delivers a job to the next member of its group, or releases the job if no member can accept
    /// it.
    pub fn assign(&self, job: LeasedJob, message: &MessageRef<'_>, turn: &mut TurnContext) {
        turn.consume_budget(DELIVERY_COST);
        let mut state = self.state.lock();
        let group = job.group.id;
        let pattern = job.group.pattern();
        let member = job
            .group
            .next_member(|client, config| state.capacity(group, client, config).jobs > 0);
        let id = loop {
            let id = fastrand::u32(..);
            if !state.by_id.contains_key(&id) {
                break id;
            }
        };

        let Some((client, config)) = member else {
            return state.release(job);
        };

        let event = MessageRef {
            id: if client.format().has_ids {
                message.id
            } else {
                None
            },
            via: pattern.has_wildcards().then(|| pattern.as_str()),
            ..*message
        };
        let delivery_id = format!("{id:08x}");
        let output = Outgoing::Job(&event, &delivery_id, job.attempt);
        if !turn.write(&client, 1, |out| client.encode(&output, out)) {
            return state.release(job);
        }

        let deadline = turn.now.instant + config.ack_timeout;
        *state.in_flight.entry((group, client.key)).or_default() += 1;
        state.by_client.insert((client.key, id));
        state.by_deadline.insert((deadline, id));
        let delivery = InFlightJob {
            job,
            client,
            config,
            deadline,
        };
        state.by_id.insert(id, delivery);
    }

    /// Ends a delivery as its member requests. A retry after the final attempt becomes a dead letter.
    ///
    /// # Errors
    /// `bad-argument` if the client has no such delivery.
    pub fn complete(
        &self,
        client: &Client,
        delivery: &str,
        disposition: Disposition,
        on_commit: OnCommit,
    ) -> Result<(), ProtocolError> {
        let mut state = self.state.lock();
        let id = state.find(client, delivery)?;
        state.finish(id, Some(on_commit), |delivery| match disposition {
            Disposition::Retry(delay) => {
                delivery.failure_disposition("rejected by the consumer", delay)
            }
            other => other,
        });
        self.activity.event.notify(1);
        Ok(())
    }

    /// Restarts the ack timeout of a delivery.
    ///
    /// # Errors
    /// `bad-argument` if the client has no such delivery.
    pub fn extend_deadline(
        &self,
        client: &Client,
        delivery: &str,
        now: Instant,
    ) -> Result<(), ProtocolError> {
        let state = &mut *self.state.lock();
        let id = state.find(client, delivery)?;
        if let Some(delivery) = state.by_id.get_mut(&id) {
            state.by_deadline.remove(&(delivery.deadline, id));
            delivery.deadline = now + delivery.config.ack_timeout;
            state.by_deadline.insert((delivery.deadline, id));
        }
        Ok(())
    }

    /// Returns `true` if the client has unacknowledged deliveries.
    pub fn has_in_flight(&self, client: &Client) -> bool {
        self.state.lock().ids_for_client(client).next().is_some()
    }

    /// Releases the client's jobs for redelivery if `is_denied` returns `true` for their group.
    pub fn requeue(
        &self,
        client: &Client,
        is_denied: impl Fn(&GroupKey) -> bool,
        turn: &mut TurnContext,
    ) {
        let state = self.state.lock();
        let held: Vec<_> = state
            .ids_for_client(client)
            .map(|id| (id, state.by_id[&id].job.group.clone()))
            .collect();
        // Release the lock first, because `is_denied` acquires other locks.
        drop(state);
        let denied = held
            .iter()
            .filter(|(_, group)| is_denied(&group.key))
            .map(|(id, _)| *id);
        self.finish_all(denied.collect(), |_| Disposition::Release, turn);
    }

    /// Fails the deliveries of a closed client.
    pub(crate) fn client_closed(&self, client: &Client, turn: &mut TurnContext) {
        let ids = self.state.lock().ids_for_client(client).collect();
        self.finish_all(
            ids,
            |delivery| delivery.failure_disposition("consumer disconnected", Duration::ZERO),
            turn,
        );
    }

    /// Fails overdue deliveries until the turn's budget is exhausted. Returns the next deadline, or
    /// `None` if there are no deliveries.
    pub fn expire(&self, turn: &mut TurnContext) -> Option<Instant> {
        let mut state = self.state.lock();
        loop {
            let &(deadline, id) = state.by_deadline.first()?;
            if deadline > turn.now.instant || turn.should_yield() {
                return Some(deadline);
            }
            turn.consume_budget(COMPLETION_COST);
            state.finish(id, None, |delivery| {
                let timeout_s = seconds(delivery.config.ack_timeout);
                let reason = format!("not acknowledged within {timeout_s} s");
                delivery.failure_disposition(&reason, Duration::ZERO)
            });
        }
    }

    /// Returns the ID and fencing token of every job in flight.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.state
            .lock()
            .by_id
            .values()
            .map(|delivery| (delivery.job.id, delivery.job.fence))
            .collect()
    }

    /// Removes and returns up to `limit` completions, oldest first.
    pub fn take_completions(&self, limit: usize) -> Vec<FinishedJob> {
        let completions = &mut self.state.lock().completions;
        let count = completions.len().min(limit);
        completions.drain(..count).collect()
    }

    /// Requeues completions whose commit failed.
    pub fn restore_completions(&self, completions: Vec<FinishedJob>) {
        self.state.lock().completions.extend(completions);
    }

    fn finish_all(
        &self,
        ids: Vec<u32>,
        disposition: impl Fn(&InFlightJob) -> Disposition,
        turn: &mut TurnContext,
    ) {
        if ids.is_empty() {
            return;
        }
        turn.consume_budget(COMPLETION_COST * ids.len());
        let mut state = self.state.lock();
        for id in ids {
            state.finish(id, None, &disposition);
        }
        self.activity.event.notify(1);
    }
}

/// Returns the error for a delivery ID that the client does not hold.
pub fn unknown_delivery(delivery: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "unknown delivery {}: it was already acknowledged, or it timed out and will be redelivered",
        quote(delivery)
    ))
}

impl DeliveriesState {
    fn ids_for_client(&self, client: &Client) -> impl Iterator<Item = u32> + '_ {
        self.by_client
            .range((client.key, 0)..=(client.key, u32::MAX))
            .map(|(_, id)| *id)
    }

    fn find(&self, client: &Client, delivery: &str) -> Result<u32, ProtocolError> {
        let id = u32::from_str_radix(delivery, 16).ok();
        id.filter(|id| self.by_client.contains(&(client.key, *id)))
            .ok_or_else(|| unknown_delivery(delivery))
    }

    /// Returns a member's free capacity.
    ///
    /// A member with a backlog of output normally has no capacity. A member that holds no jobs is
    /// exempt, because the traffic of its other subscriptions could otherwise starve it.
    fn capacity(&self, group: GroupId, client: &Client, config: &MemberConfig) -> Capacity {
        let in_flight = self.in_flight.get(&(group, client.key)).unwrap_or(&0);
        let jobs = config.max_in_flight.saturating_sub(*in_flight);
        if jobs == 0 || !client.outbox.is_open() {
            return Capacity::default();
        }
        let is_backpressured =
            client.outbox.is_backlogged() && self.ids_for_client(client).next().is_some();
        Capacity {
            jobs: if is_backpressured { 0 } else { jobs },
            is_backpressured,
        }
    }

    /// Finishes a job that was not delivered, without counting the attempt.
    fn release(&mut self, job: LeasedJob) {
        self.completions.push_back(FinishedJob {
            job,
            disposition: Disposition::Release,
            on_commit: None,
        });
    }

    fn finish(
        &mut self,
        id: u32,
        on_commit: Option<OnCommit>,
        disposition: impl FnOnce(&InFlightJob) -> Disposition,
    ) {
        let Some(delivery) = self.by_id.remove(&id) else {
            return;
        };
        let disposition = disposition(&delivery);
        self.by_client.remove(&(delivery.client.key, id));
        self.by_deadline.remove(&(delivery.deadline, id));

        let member = (delivery.job.group.id, delivery.client.key);
        if let Some(count @ 2..) = self.in_flight.remove(&member) {
            self.in_flight.insert(member, count - 1);
        }
        self.completions.push_back(FinishedJob {
            job: delivery.job,
            disposition,
            on_commit,
        });
    }
}
