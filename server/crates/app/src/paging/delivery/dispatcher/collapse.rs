//! Collapses a flood of ordinary messages to a person into one notification: "and 40 more".
//!
//! Each destination from a person has four token buckets: for ordinary channel traffic, for urgent
//! messages, for direct messages and mentions, and for security notices. A flood of one kind cannot
//! swallow another. A fifth paces silent updates, which wait instead of being collapsed.

use crate::paging::delivery::db::destinations::DestinationId;
use crate::paging::delivery::job::{DeliveryJob, JobSubject, Span, priority};
use hubbub_shared::Timestamp;
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::token_bucket::{Rate, TokenBucket};
use hubbub_store::queue::{self, Job, envelope};
use hubbub_store::{Error, Sql};
use std::time::Duration;

/// The rate of notifications that each bucket allows.
const RATE: Rate = Rate {
    burst: 10,
    interval: Duration::from_secs(10),
};
/// The maximum number of jobs that one transaction examines per destination.
const MAX_JOBS: usize = 256;
/// The number of notifications of one destination whose silent updates may wait. Older ones are dropped.
const MAX_WAITING_UPDATES: usize = 64;
/// The index of the bucket for silent updates.
const UPDATES: usize = 4;

/// The token buckets of one destination.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Buckets([TokenBucket<Timestamp>; 5]);

impl Buckets {
    /// Takes a token for the first attempt of a delivery.
    pub(super) fn charge(&mut self, subject: &JobSubject, priority: u8, now: Timestamp) {
        if let Some(index) = bucket_index(subject, priority) {
            self.0[index].take(RATE, now);
        }
    }

    /// Returns how long a silent update must wait for its token.
    pub(super) fn update_delay(&self, now: Timestamp) -> Duration {
        self.0[UPDATES].time_until_token(RATE, now)
    }

    /// Returns `true` if the buckets are the same as new ones.
    pub(super) fn are_full(&self, now: Timestamp) -> bool {
        self.0.iter().all(|bucket| bucket.full_at <= now)
    }

    /// Merges the jobs of a destination that exceed the available tokens into one of them, which
    /// then waits for the next token. Jobs that have already been attempted keep their identity.
    ///
    /// Returns `false` if the destination may have more jobs to merge, and none should be claimed yet.
    pub(super) fn collapse(
        &self,
        sql: &mut dyn Sql,
        destination: DestinationId,
        now: Timestamp,
    ) -> Result<bool, Error> {
        let jobs = queue::list_unattempted(sql, destination, MAX_JOBS)?;
        let mut fresh: [Vec<(&Job, DeliveryJob)>; 5] = Default::default();
        for job in &jobs {
            if let Ok((delivery, message)) = envelope::decode::<DeliveryJob>(job)
                && let Some(index) = bucket_index(&delivery.subject, priority(&message.headers))
            {
                fresh[index].push((job, delivery));
            }
        }

        let mut updates = Vec::from_iter(fresh[UPDATES].drain(..).map(|(job, _)| job.lease));
        updates.sort();
        updates.truncate(updates.len().saturating_sub(MAX_WAITING_UPDATES));
        if !updates.is_empty() {
            queue::ack(sql, &updates)?;
        }

        let mut merged = updates.len();
        for (bucket, mut fresh) in self.0.into_iter().zip(fresh) {
            let tokens = RATE.burst.saturating_sub(bucket.used(RATE, now)) as usize;
            if fresh.len() <= tokens {
                continue;
            }

            fresh.sort_by_key(|(job, _)| job.lease.job);
            let excess = fresh.split_off(tokens.saturating_sub(1));
            merged += excess.len() - 1;
            let due_at = now + bucket.time_until_token(RATE, now);
            merge(sql, destination, excess, due_at)?;
        }
        Ok(jobs.len() < MAX_JOBS || merged == 0)
    }
}

fn bucket_index(subject: &JobSubject, priority: u8) -> Option<usize> {
    match subject {
        JobSubject::Message if priority >= URGENT_PRIORITY => Some(2),
        JobSubject::Message => Some(0),
        JobSubject::Mention | JobSubject::Direct => Some(1),
        JobSubject::Security => Some(3),
        JobSubject::Update(_) => Some(UPDATES),
        JobSubject::Test | JobSubject::Alert(_) => None,
    }
}

/// Replaces `jobs` with the last of those that have the highest priority. That job counts the
/// others, and is due at `due_at`.
fn merge(
    sql: &mut dyn Sql,
    destination: DestinationId,
    mut jobs: Vec<(&Job, DeliveryJob)>,
    due_at: Timestamp,
) -> Result<(), Error> {
    jobs.sort_by_cached_key(|(job, _)| {
        envelope::decode::<DeliveryJob>(job).map_or(0, |(_, message)| priority(&message.headers))
    });
    let span = common_span(&jobs);
    let Some((newest, mut delivery)) = jobs.pop() else {
        return Ok(());
    };
    delivery.span = span;
    delivery.more += jobs.iter().map(|(_, other)| other.more + 1).sum::<u64>();
    let leases: Vec<_> = jobs.iter().map(|(job, _)| job.lease).collect();
    queue::ack(sql, &leases)?;

    let (_, message) = envelope::decode::<DeliveryJob>(newest)?;
    let mut job = delivery.encode(newest.channel.as_deref(), message.item());
    job.due_at = Some(due_at);
    queue::enqueue(sql, destination, &[job.to_row()])
}

/// Returns the span of all `jobs`, if their messages are in one channel.
fn common_span(jobs: &[(&Job, DeliveryJob)]) -> Option<Span> {
    let (first, delivery) = jobs.first()?;
    let mut common = delivery.span(first)?;
    for (job, delivery) in jobs {
        if job.channel != first.channel {
            return None;
        }
        let span = delivery.span(job)?;
        common.since = common.since.min(span.since);
        common.last = common.last.max(span.last);
    }
    Some(common)
}
