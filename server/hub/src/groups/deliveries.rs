//! The jobs that members on this server hold, and the results that the dispatcher has yet to commit.

use super::group::{Activity, ConsumerGroup, GroupId, GroupKey};
use crate::batch::TurnContext;
use crate::client::{Client, ConsumerConfig};
use crate::time::seconds;
use hubbub_shared::encoding::{MessageRef, Outgoing};
use hubbub_shared::names::quote;
use hubbub_shared::refusal::ProtocolError;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The cost of delivering one job, in the batch's unit of work. A guess at five microseconds.
const DELIVERY_COST: usize = 1_280;
/// The cost of ending a delivery. A guess at a microsecond.
const COMPLETION_COST: usize = 256;

/// A job that this server has leased.
#[derive(Clone)]
pub struct LeasedJob {
    /// Its group.
    pub group: Arc<ConsumerGroup>,
    /// Its id in the database.
    pub id: i64,
    /// The fencing token of the lease.
    pub fence: i64,
    /// The number of this attempt, from 1.
    pub attempt: u32,
}

/// The result of a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    /// The job is done.
    Ack,
    /// The attempt has failed. The job is due again after the delay.
    Retry(Duration),
    /// The job is due again, and the attempt does not count.
    Release,
    /// The last attempt has failed, for this reason.
    DeadLetter(String),
}

/// Replies to a member. It receives whether the lease was still valid, or the error of the commit.
pub type OnCommit = Box<dyn FnOnce(Result<bool, ProtocolError>, &mut TurnContext) + Send + Sync>;

/// A finished delivery.
pub struct Completion {
    /// The job.
    pub job: LeasedJob,
    /// What to do with it.
    pub disposition: Disposition,
    /// Set if a member waits for the commit.
    pub on_commit: Option<OnCommit>,
}

/// The number of jobs that the members of a group can take.
#[derive(Debug, Clone, Copy, Default)]
pub struct Capacity {
    /// Jobs that they can take now.
    pub jobs: usize,
    /// Whether a member could take more once its outbox has drained.
    pub is_backpressured: bool,
}

struct Delivery {
    job: LeasedJob,
    client: Arc<Client>,
    config: ConsumerConfig,
    deadline: Instant,
}

impl Delivery {
    fn failure_disposition(&self, reason: &str, delay: Duration) -> Disposition {
        if self.job.attempt >= self.config.max_attempts {
            Disposition::DeadLetter(reason.to_owned())
        } else {
            Disposition::Retry(delay)
        }
    }
}

/// The deliveries of all groups.
pub struct Deliveries {
    state: Mutex<State>,
    activity: Arc<Activity>,
}

#[derive(Default)]
struct State {
    by_id: HashMap<u32, Delivery>,
    by_client: BTreeSet<(u64, u32)>,
    by_deadline: BTreeSet<(Instant, u32)>,
    /// The number of deliveries per group and client.
    in_flight: HashMap<(GroupId, u64), usize>,
    completions: VecDeque<Completion>,
}

impl Deliveries {
    pub(super) fn new(activity: Arc<Activity>) -> Deliveries {
        Deliveries { state: Mutex::default(), activity }
    }

    /// Returns how many jobs the members of a group can take.
    pub fn capacity(&self, group: &ConsumerGroup) -> Capacity {
        let (state, mut is_backpressured) = (self.state.lock(), false);
        let jobs = group.capacity(|client, config| {
            let capacity = state.capacity(group.id, client, config);
            is_backpressured |= capacity.is_backpressured;
            capacity.jobs
        });
        Capacity { jobs, is_backpressured }
    }

    /// Sends a job to the next member of its group. Releases it if no member can take it.
    pub fn deliver(&self, job: LeasedJob, message: &MessageRef<'_>, turn: &mut TurnContext) {
        turn.consume_budget(DELIVERY_COST);
        let mut state = self.state.lock();
        let (group, pattern) = (job.group.id, &job.group.key.0);
        let member = job.group.next_member(|client, config| state.capacity(group, client, config).jobs > 0);
        let id = loop {
            let id = fastrand::u32(..);
            if !state.by_id.contains_key(&id) {
                break id;
            }
        };

        let member = member.filter(|(client, _)| {
            let event = MessageRef {
                id: message.id.filter(|_| client.format().has_ids),
                via: pattern.has_wildcards().then(|| pattern.as_str()),
                ..*message
            };
            turn.write(client, 1, |out| {
                client.encode(&Outgoing::Job(&event, &format!("{id:08x}"), job.attempt), out)
            })
        });
        let Some((client, config)) = member else {
            let completion = Completion { job, disposition: Disposition::Release, on_commit: None };
            return state.completions.push_back(completion);
        };

        let deadline = turn.now.instant + config.ack_timeout;
        *state.in_flight.entry((group, client.key)).or_default() += 1;
        state.by_client.insert((client.key, id));
        state.by_deadline.insert((deadline, id));
        state.by_id.insert(id, Delivery { job, client, config, deadline });
    }

    /// Ends a client's delivery successfully, or with `retry_after` as a failed attempt.
    ///
    /// # Errors
    /// `bad-argument` if the client has no such delivery.
    pub fn complete(
        &self,
        client: &Client,
        delivery: &str,
        retry_after: Option<Duration>,
        on_commit: OnCommit,
    ) -> Result<(), ProtocolError> {
        let mut state = self.state.lock();
        let id = state.find(client, delivery)?;
        state.finish(id, Some(on_commit), |delivery| {
            retry_after.map_or(Disposition::Ack, |delay| delivery.failure_disposition("refused by its member", delay))
        });
        self.activity.event.notify(1);
        Ok(())
    }

    /// Restarts the timeout of a client's delivery.
    ///
    /// # Errors
    /// `bad-argument` if the client has no such delivery.
    pub fn extend_deadline(&self, client: &Client, delivery: &str, now: Instant) -> Result<(), ProtocolError> {
        let state = &mut *self.state.lock();
        let id = state.find(client, delivery)?;
        if let Some(delivery) = state.by_id.get_mut(&id) {
            state.by_deadline.remove(&(delivery.deadline, id));
            delivery.deadline = now + delivery.config.ack_timeout;
            state.by_deadline.insert((delivery.deadline, id));
        }
        Ok(())
    }

    /// Returns whether a client has unanswered deliveries.
    pub fn has_in_flight(&self, client: &Client) -> bool {
        self.state.lock().ids_for_client(client).next().is_some()
    }

    /// Releases a client's jobs in the groups that `is_denied` selects.
    pub fn requeue(&self, client: &Client, is_denied: impl Fn(&GroupKey) -> bool, turn: &mut TurnContext) {
        let state = self.state.lock();
        let held: Vec<_> =
            state.ids_for_client(client).map(|id| (id, state.by_id[&id].job.group.clone())).collect();
        // Authorization takes other locks.
        drop(state);
        let denied = held.iter().filter(|(_, group)| is_denied(&group.key)).map(|(id, _)| *id);
        self.finish_all(denied.collect(), |_| Disposition::Release, turn);
    }

    /// Fails the deliveries of a closed client.
    pub(crate) fn client_closed(&self, client: &Client, turn: &mut TurnContext) {
        let ids = self.state.lock().ids_for_client(client).collect();
        self.finish_all(ids, |delivery| delivery.failure_disposition("its member has gone", Duration::ZERO), turn);
    }

    /// Fails overdue deliveries until the batch is long. Returns the next deadline, or `None` if there are no deliveries.
    pub fn expire(&self, turn: &mut TurnContext) -> Option<Instant> {
        let mut state = self.state.lock();
        loop {
            let &(deadline, id) = state.by_deadline.first()?;
            if deadline > turn.now.instant || turn.should_yield() {
                return Some(deadline);
            }
            turn.consume_budget(COMPLETION_COST);
            state.finish(id, None, |delivery| {
                let reason = format!("not answered within {} s", seconds(delivery.config.ack_timeout));
                delivery.failure_disposition(&reason, Duration::ZERO)
            });
        }
    }

    /// Returns the id and the fencing token of every job that a member holds.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.state.lock().by_id.values().map(|delivery| (delivery.job.id, delivery.job.fence)).collect()
    }

    /// Takes the oldest completions, at most `limit`.
    pub fn take_completions(&self, limit: usize) -> Vec<Completion> {
        let completions = &mut self.state.lock().completions;
        let count = completions.len().min(limit);
        completions.drain(..count).collect()
    }

    /// Returns completions whose commit has failed, so that they are taken again.
    pub fn restore_completions(&self, completions: Vec<Completion>) {
        self.state.lock().completions.extend(completions);
    }

    fn finish_all(&self, ids: Vec<u32>, disposition: impl Fn(&Delivery) -> Disposition, turn: &mut TurnContext) {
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

/// Returns the refusal for a delivery that a client does not hold.
pub fn unknown_delivery(delivery: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "you have no delivery {}: it was answered, or its time was over and another member gets the message",
        quote(delivery)
    ))
}

impl State {
    fn ids_for_client(&self, client: &Client) -> impl Iterator<Item = u32> + '_ {
        self.by_client.range((client.key, 0)..=(client.key, u32::MAX)).map(|(_, id)| *id)
    }

    fn find(&self, client: &Client, delivery: &str) -> Result<u32, ProtocolError> {
        let id = u32::from_str_radix(delivery, 16).ok();
        id.filter(|id| self.by_client.contains(&(client.key, *id))).ok_or_else(|| unknown_delivery(delivery))
    }

    /// A member whose outbox is filling takes no job. One without any delivery is exempt, so that its other subscriptions
    /// cannot starve it.
    fn capacity(&self, group: GroupId, client: &Client, config: &ConsumerConfig) -> Capacity {
        let jobs =
            config.max_in_flight.saturating_sub(self.in_flight.get(&(group, client.key)).copied().unwrap_or(0));
        if jobs == 0 || !client.outbox.is_open() {
            return Capacity::default();
        }
        if client.outbox.is_backlogged() && self.ids_for_client(client).next().is_some() {
            return Capacity { jobs: 0, is_backpressured: true };
        }
        Capacity { jobs, is_backpressured: false }
    }

    fn finish(
        &mut self,
        id: u32,
        on_commit: Option<OnCommit>,
        disposition: impl FnOnce(&Delivery) -> Disposition,
    ) {
        let Some(delivery) = self.by_id.remove(&id) else { return };
        let disposition = disposition(&delivery);
        let Delivery { job, client, deadline, .. } = delivery;
        self.by_client.remove(&(client.key, id));
        self.by_deadline.remove(&(deadline, id));

        let member = (job.group.id, client.key);
        if let Some(count @ 2..) = self.in_flight.remove(&member) {
            self.in_flight.insert(member, count - 1);
        }
        self.completions.push_back(Completion { job, disposition, on_commit });
    }
}
