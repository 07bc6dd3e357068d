//! The durable job queue. Any server can claim a job, which gives it a *lease*: the exclusive right
//! to process the job for a limited time.
//!
//! Claiming a job moves its due time to the end of the lease, so the job of a failed consumer
//! automatically becomes due again. Each claim increments the job's fencing token, which
//! invalidates all earlier leases. A timer is a job with a key and a due time. All times come from
//! the database clock.

pub mod consumer;
pub mod envelope;

use crate::sql::decode_rows;
use crate::{Error, FromRow, Param, Row, Sql, SqlExt, ToParam, count_fitting};
use hubbub_shared::Timestamp;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// The quota bytes charged for each job in addition to its metadata and payload. Estimates the size
/// of its row and index entries.
pub const JOB_OVERHEAD: usize = 256;

/// The id of a queue. It is never reused.
pub type QueueId = i64;

/// A job to enqueue.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewJob<'a> {
    /// Identifies the job within its queue. An existing job with the same key is replaced.
    pub key: Option<&'a str>,
    /// The account or tenant that the job is charged to.
    pub owner: Option<&'a str>,
    /// The associated channel. Deleting it also deletes the job, unless that resolves a page.
    pub channel: Option<&'a str>,
    /// The due time, or `None` for now.
    pub due_at: Option<Timestamp>,
    /// From 1 to 5 if [`ClaimOrder::Priority`] selects the job, and otherwise 0. Only [`enqueue`]
    /// stores it.
    pub priority: u8,
    /// Consumer-defined text, usually JSON.
    pub metadata: &'a str,
    pub payload: &'a [u8],
}

impl NewJob<'_> {
    /// Returns the job's size for [`QueueUsage`] accounting.
    pub fn bytes(&self) -> usize {
        JOB_OVERHEAD + self.metadata.len() + self.payload.len()
    }

    /// Returns the parameters for an `INSERT INTO job` statement.
    pub(super) fn params(&self, queue: QueueId) -> Vec<Param<'_>> {
        vec![
            Param::Int(queue),
            self.key.to_param(),
            self.owner.to_param(),
            self.channel.to_param(),
            self.due_at.to_param(),
            Param::Int(self.bytes() as i64),
            Param::Text(self.metadata),
            Param::Bytes(self.payload),
        ]
    }
}

/// A stored job. See [`NewJob`] for the fields that both have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The latest lease.
    pub lease: Lease,
    pub key: Option<String>,
    pub owner: Option<String>,
    pub channel: Option<String>,
    /// The enqueue time.
    pub created_at: Timestamp,
    /// The due time or, while leased, the end of the lease.
    pub due_at: Timestamp,
    /// Whether the job was claimed and has not been returned. The lease may have expired.
    pub is_leased: bool,
    /// The number of times the job has been claimed, including the current claim.
    pub attempts: u32,
    pub metadata: String,
    pub payload: Vec<u8>,
}

/// A consumer's exclusive claim on a job. Valid until the job is claimed again, replaced, released
/// or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lease {
    /// The job's id. Ids increase in enqueue order and are never reused.
    pub job: i64,
    /// The fencing token.
    pub fence: i64,
}

/// The limits of one call to [`claim`].
#[derive(Debug, Clone, Copy)]
pub struct ClaimLimits {
    /// The maximum number of jobs.
    pub max_jobs: usize,
    /// The maximum total size in bytes. The first job may exceed it.
    pub max_bytes: usize,
    /// The duration of the leases.
    pub lease_duration: Duration,
}

/// Which of the due jobs a claim takes first.
#[derive(Debug, Clone, Copy)]
pub enum ClaimOrder {
    /// Those that became due first.
    Due,
    /// Those with the highest priority. Jobs without one are not claimed.
    Priority,
}

/// The size of a set of jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueUsage {
    /// The number of jobs.
    pub jobs: usize,
    /// The total [`NewJob::bytes`] of the jobs.
    pub bytes: usize,
}

/// The columns from which a [`Job`] is decoded.
macro_rules! columns {
    () => {
        "id, fence, key, owner, channel, created_ms, due_ms, attempts, metadata, payload, is_leased"
    };
}

/// Selects the jobs that meet a condition.
macro_rules! select {
    ($condition:literal) => {
        concat!("SELECT ", columns!(), " FROM job WHERE ", $condition)
    };
}

/// Returns the queue with this name, creating it if necessary.
pub fn open(sql: &mut dyn Sql, name: &str) -> Result<QueueId, Error> {
    if let Some(id) = find(sql, name)? {
        return Ok(id);
    }
    let insert = "INSERT INTO queue (name) VALUES ($1) ON CONFLICT (name) DO UPDATE SET name = $1 \
         RETURNING id";
    sql.query_one(insert, &[&name])
}

/// Returns the queue with this name, if it exists.
pub fn find(sql: &mut dyn Sql, name: &str) -> Result<Option<QueueId>, Error> {
    sql.query_opt("SELECT id FROM queue WHERE name = $1", &[&name])
}

/// Deletes a queue with its jobs. Returns whether it existed.
pub fn delete(sql: &mut dyn Sql, queue: QueueId) -> Result<bool, Error> {
    Ok(sql.execute("DELETE FROM queue WHERE id = $1", &[&queue])? > 0)
}

/// Adds jobs to a queue. Does nothing if the queue was deleted.
pub fn enqueue(sql: &mut dyn Sql, queue: QueueId, jobs: &[NewJob<'_>]) -> Result<(), Error> {
    let insert = "INSERT INTO job
            (queue, key, owner, channel, created_ms, due_ms, bytes, metadata, payload, priority)
        SELECT id, $2, $3, $4, now_ms(), coalesce($5, now_ms()), $6, $7, $8, $9
        FROM queue WHERE id = $1
        ON CONFLICT (queue, key) WHERE key IS NOT NULL DO UPDATE
        SET owner = excluded.owner, channel = excluded.channel,
            created_ms = excluded.created_ms, due_ms = excluded.due_ms, is_leased = false,
            fence = job.fence + 1, attempts = 0, bytes = excluded.bytes,
            metadata = excluded.metadata, payload = excluded.payload, priority = excluded.priority";
    let rows = jobs.iter().map(|job| {
        let mut params = job.params(queue);
        params.push(Param::Int(job.priority.into()));
        params
    });
    sql.send_many(insert, &rows.collect::<Vec<_>>())
}

/// Leases jobs that are due, and returns them in the order of their due times, earliest first.
pub fn claim(sql: &mut dyn Sql, queue: QueueId, limits: ClaimLimits) -> Result<Vec<Job>, Error> {
    claim_in_order(sql, queue, limits, ClaimOrder::Due)
}

/// Like [`claim`], but every other job is one with the highest priority. Urgent jobs thus overtake
/// a backlog, and yet cannot starve the others.
pub fn claim_weighted(
    sql: &mut dyn Sql,
    queue: QueueId,
    limits: ClaimLimits,
) -> Result<Vec<Job>, Error> {
    let half = ClaimLimits {
        max_jobs: limits.max_jobs.div_ceil(2),
        max_bytes: limits.max_bytes / 2,
        ..limits
    };
    let urgent = claim_in_order(sql, queue, half, ClaimOrder::Priority)?;
    let mut oldest = claim(sql, queue, half)?.into_iter();

    let mut jobs = Vec::new();
    for job in urgent {
        jobs.push(job);
        jobs.extend(oldest.next());
    }
    jobs.extend(oldest);
    Ok(jobs)
}

fn claim_in_order(
    sql: &mut dyn Sql,
    queue: QueueId,
    limits: ClaimLimits,
    order: ClaimOrder,
) -> Result<Vec<Job>, Error> {
    let queues = [(queue, limits.max_jobs)];
    let mut claims = claim_many(sql, &queues, limits.max_bytes, limits.lease_duration, order)?;
    Ok(claims.pop().unwrap_or_default())
}

/// Like [`claim`], for several distinct queues in two round trips. Each queue comes with its
/// maximum number of jobs, and `max_bytes` applies to each. Returns the jobs of each queue.
pub fn claim_many(
    sql: &mut dyn Sql,
    queues: &[(QueueId, usize)],
    max_bytes: usize,
    lease_duration: Duration,
    order: ClaimOrder,
) -> Result<Vec<Vec<Job>>, Error> {
    let select = match order {
        ClaimOrder::Due => {
            "SELECT id, bytes FROM job WHERE queue = $1 AND due_ms <= now_ms()
            ORDER BY due_ms, id LIMIT $2 FOR UPDATE SKIP LOCKED"
        }
        // The first condition selects the index, and the list skips its jobs that are not due.
        ClaimOrder::Priority => {
            "SELECT id, bytes FROM job
            WHERE priority > 0 AND queue = $1 AND priority IN (1, 2, 3, 4, 5) AND due_ms <= now_ms()
            ORDER BY priority DESC, due_ms, id LIMIT $2 FOR UPDATE SKIP LOCKED"
        }
    };
    let params: Vec<_> = queues
        .iter()
        .map(|(queue, max_jobs)| vec![queue.to_param(), max_jobs.to_param()])
        .collect();
    let mut selected = Vec::new();
    for result in sql.execute_many(select, &params)? {
        let rows = decode_rows::<(i64, usize)>(result.rows)?;
        let (mut ids, sizes): (Vec<i64>, Vec<usize>) = rows.into_iter().unzip();
        ids.truncate(count_fitting(sizes.into_iter(), usize::MAX, max_bytes));
        selected.push(ids);
    }

    let update = concat!(
        "UPDATE job
        SET due_ms = now_ms() + $2, is_leased = true, fence = fence + 1, attempts = attempts + 1
        WHERE id = ANY($1)
        RETURNING ",
        columns!()
    );
    let ids = selected.concat();
    let mut leased = HashMap::new();
    if !ids.is_empty() {
        for job in sql.query::<Job>(update, &[&ids, &lease_duration])? {
            leased.insert(job.lease.job, job);
        }
    }
    let in_order = |ids: &Vec<i64>| ids.iter().filter_map(|id| leased.remove(id)).collect();
    Ok(selected.iter().map(in_order).collect())
}

/// Deletes completed jobs. Returns for each lease whether it was still valid.
pub fn ack(sql: &mut dyn Sql, leases: &[Lease]) -> Result<Vec<bool>, Error> {
    let delete = "DELETE FROM job WHERE id = $1 AND fence = $2";
    execute_per_lease(sql, delete, leases, None)
}

/// Ends leases after a failed attempt. The jobs become due after `delay`. If `delay` is zero, they
/// return to their original position in the queue.
///
/// Returns for each lease whether it was still valid.
pub fn nack(sql: &mut dyn Sql, leases: &[Lease], delay: Duration) -> Result<Vec<bool>, Error> {
    let update = "UPDATE job SET is_leased = false, fence = fence + 1,
            due_ms = CASE WHEN CAST($3 AS BIGINT) > 0 THEN now_ms() + $3 ELSE created_ms END
        WHERE id = $1 AND fence = $2";
    execute_per_lease(sql, update, leases, Some(delay))
}

/// Ends leases without counting an attempt. Returns for each lease whether it was still valid.
pub fn release(sql: &mut dyn Sql, leases: &[Lease]) -> Result<Vec<bool>, Error> {
    let update = "UPDATE job
        SET is_leased = false, fence = fence + 1, attempts = attempts - 1, due_ms = created_ms
        WHERE id = $1 AND fence = $2";
    execute_per_lease(sql, update, leases, None)
}

/// Like [`release`], but the jobs become due after `delay`.
pub fn postpone(sql: &mut dyn Sql, leases: &[Lease], delay: Duration) -> Result<Vec<bool>, Error> {
    let update = "UPDATE job SET is_leased = false, fence = fence + 1, attempts = attempts - 1,
            due_ms = now_ms() + $3
        WHERE id = $1 AND fence = $2";
    execute_per_lease(sql, update, leases, Some(delay))
}

/// Makes the job with this key the first of at least `priority`, unless a consumer holds an
/// unexpired lease on it. Returns whether it was moved.
pub fn expedite(sql: &mut dyn Sql, queue: QueueId, key: &str, priority: u8) -> Result<bool, Error> {
    let update = "UPDATE job
        SET due_ms = 0, priority = CASE WHEN priority < $3 THEN $3 ELSE priority END
        WHERE queue = $1 AND key = $2 AND NOT (is_leased AND due_ms > now_ms())";
    Ok(sql.execute(update, &[&queue, &key, &priority])? > 0)
}

/// Like [`ack`], for many leases with few distinct fencing tokens. Returns the keys of the jobs
/// whose leases were still valid.
pub fn ack_keyed(sql: &mut dyn Sql, leases: &[Lease]) -> Result<Vec<String>, Error> {
    let delete = "DELETE FROM job WHERE id = ANY($1) AND fence = $2 RETURNING key";
    let mut keys = Vec::new();
    for (fence, jobs) in by_fence(leases) {
        let deleted: Vec<Option<String>> = sql.query(delete, &[&jobs, &fence])?;
        keys.extend(deleted.into_iter().flatten());
    }
    Ok(keys)
}

/// Adds a timer to the queue named `queue`, replacing any timer with the same key.
pub fn set_timer(sql: &mut dyn Sql, queue: &str, timer: NewJob<'_>) -> Result<(), Error> {
    let queue = open(sql, queue)?;
    enqueue(sql, queue, &[timer])
}

/// Deletes the timers with these keys from the queue named `queue`.
pub fn cancel_timers(sql: &mut dyn Sql, queue: &str, keys: &[String]) -> Result<(), Error> {
    let delete = "DELETE FROM job
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = ANY($2)";
    sql.execute(delete, &[&queue, &keys]).map(drop)
}

/// Deletes up to `limit` jobs of a queue, and the queue itself once it is empty. Returns `true` if
/// the queue is gone.
pub fn purge(sql: &mut dyn Sql, queue: QueueId, limit: usize) -> Result<bool, Error> {
    let statement = "DELETE FROM job WHERE id IN (SELECT id FROM job WHERE queue = $1 LIMIT $2)";
    let is_empty = sql.execute(statement, &[&queue, &limit])? < limit as u64;
    if is_empty {
        sql.request_scrub();
        delete(sql, queue)?;
    }
    Ok(is_empty)
}

/// Renews leases for `duration` from now, with one statement per distinct fencing token. Returns
/// how many were still valid.
pub fn extend(sql: &mut dyn Sql, leases: &[Lease], duration: Duration) -> Result<u64, Error> {
    let update = "UPDATE job SET due_ms = now_ms() + $3 WHERE id = ANY($1) AND fence = $2";
    by_fence(leases)
        .iter()
        .map(|(fence, jobs)| sql.execute(update, &[jobs, fence, &duration]))
        .sum()
}

/// Returns the job with this key.
pub fn get(sql: &mut dyn Sql, queue: QueueId, key: &str) -> Result<Option<Job>, Error> {
    let select = select!("queue = $1 AND key = $2");
    sql.query_opt(select, &[&queue, &key])
}

/// Deletes the job with this key, even if it is leased. Returns whether it existed.
pub fn cancel(sql: &mut dyn Sql, queue: QueueId, key: &str) -> Result<bool, Error> {
    let delete = "DELETE FROM job WHERE queue = $1 AND key = $2";
    Ok(sql.execute(delete, &[&queue, &key])? > 0)
}

/// Like [`cancel`], unless a consumer holds an unexpired lease on the job. Returns whether it was
/// deleted.
pub fn cancel_unleased(sql: &mut dyn Sql, queue: QueueId, key: &str) -> Result<bool, Error> {
    sql.request_scrub();
    let delete =
        "DELETE FROM job WHERE queue = $1 AND key = $2 AND NOT (is_leased AND due_ms > now_ms())";
    Ok(sql.execute(delete, &[&queue, &key])? > 0)
}

/// Returns the jobs with these ids, in the order of their due times.
pub fn load(sql: &mut dyn Sql, ids: &[i64]) -> Result<Vec<Job>, Error> {
    let select = select!("id = ANY($1) ORDER BY due_ms, id");
    sql.query(select, &[&ids])
}

/// Returns the keys of the jobs that these leases are for, without reading their content.
pub fn keys(sql: &mut dyn Sql, leases: &[Lease]) -> Result<Vec<String>, Error> {
    let ids: Vec<_> = leases.iter().map(|lease| lease.job).collect();
    let select = "SELECT key FROM job WHERE id = ANY($1) AND key IS NOT NULL ORDER BY id";
    sql.query(select, &[&ids.as_slice()])
}

/// Returns at most `limit` jobs in the order of their due times, after the cursor `(due_at, id)`.
pub fn list(
    sql: &mut dyn Sql,
    queue: QueueId,
    after: (Timestamp, i64),
    limit: usize,
) -> Result<Vec<Job>, Error> {
    let select = select!("queue = $1 AND (due_ms, id) > ($2, $3) ORDER BY due_ms, id LIMIT $4");
    sql.query(select, &[&queue, &after.0, &after.1, &limit])
}

/// Returns at most `limit` jobs that have neither a priority nor an attempt, in the order of
/// their due times.
pub fn list_unattempted(
    sql: &mut dyn Sql,
    queue: QueueId,
    limit: usize,
) -> Result<Vec<Job>, Error> {
    let select =
        select!("queue = $1 AND priority = 0 AND attempts = 0 ORDER BY due_ms, id LIMIT $2");
    sql.query(select, &[&queue, &limit])
}

/// Returns the time until the next job is due: zero if one is due now, and `None` if the queue is
/// empty.
pub fn next_due(sql: &mut dyn Sql, queue: QueueId) -> Result<Option<Duration>, Error> {
    let select = "SELECT min(due_ms) - now_ms() FROM job WHERE queue = $1";
    let delay_ms: Option<i64> = sql.query_one(select, &[&queue])?;
    Ok(delay_ms.map(|ms| Duration::from_millis(ms.max(0) as u64)))
}

/// Returns `true` if a job in the queue named `queue` became due earlier than `before`, or has
/// been claimed more than `max_attempts` times. Jobs that are due at their creation time do not
/// count as late, because [`release`] backdates a job to it.
pub fn is_overdue(
    sql: &mut dyn Sql,
    queue: &str,
    before: Timestamp,
    max_attempts: u32,
) -> Result<bool, Error> {
    // A job that keeps failing is due again within a minute, so the index finds it.
    let select = "SELECT EXISTS (SELECT 1 FROM job
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND due_ms < now_ms() + 60000
            AND (due_ms < $2 AND due_ms <> created_ms OR attempts > $3))";
    sql.query_one(select, &[&queue, &before, &max_attempts])
}

/// Counts the jobs in all queues whose names match a `LIKE` pattern. Stops counting at `limit`.
pub fn depth(sql: &mut dyn Sql, name_pattern: &str, limit: usize) -> Result<u64, Error> {
    let select = "SELECT count(*)
        FROM (SELECT 1 FROM queue JOIN job ON job.queue = queue.id
            WHERE queue.name LIKE $1 LIMIT $2) AS channel_counter";
    sql.query_one(select, &[&name_pattern, &limit])
}

/// Deletes an owner's jobs in all queues, and returns their number.
pub fn delete_by_owner(sql: &mut dyn Sql, owner: &str) -> Result<u64, Error> {
    sql.execute("DELETE FROM job WHERE owner = $1", &[&owner])
}

/// Locks and returns a channel's jobs that have one of these keys, from all queues.
pub fn find_by_keys(sql: &mut dyn Sql, channel: &str, keys: &[String]) -> Result<Vec<Job>, Error> {
    let select = select!(
        // `groups::dead_letter` prefixes a key with a number and a space.
        "channel = $1 AND substr(key, strpos(key, ' ') + 1) = ANY($2) FOR UPDATE"
    );
    sql.query(select, &[&channel, &keys])
}

/// Replaces the metadata and the payload of a job, without affecting its lease or due time.
pub fn set_content(
    sql: &mut dyn Sql,
    job: i64,
    metadata: &str,
    payload: &[u8],
) -> Result<(), Error> {
    let bytes = JOB_OVERHEAD + metadata.len() + payload.len();
    let update = "UPDATE job SET metadata = $2, payload = $3, bytes = $4 WHERE id = $1";
    sql.execute(update, &[&job, &metadata, &payload, &bytes])
        .map(drop)
}

/// Deletes a channel's jobs in all queues, other than those with the ids in `except`.
pub fn delete_by_channel(sql: &mut dyn Sql, channel: &str, except: &[i64]) -> Result<u64, Error> {
    let delete = "DELETE FROM job WHERE channel = $1 AND NOT (id = ANY($2))";
    sql.execute(delete, &[&channel, &except])
}

pub fn by_fence(leases: &[Lease]) -> BTreeMap<i64, Vec<i64>> {
    let mut jobs = BTreeMap::<i64, Vec<i64>>::new();
    for lease in leases {
        jobs.entry(lease.fence).or_default().push(lease.job);
    }
    jobs
}

fn execute_per_lease(
    sql: &mut dyn Sql,
    statement: &'static str,
    leases: &[Lease],
    duration: Option<Duration>,
) -> Result<Vec<bool>, Error> {
    let rows = leases.iter().map(|lease| {
        let mut params = vec![Param::Int(lease.job), Param::Int(lease.fence)];
        params.extend(duration.as_ref().map(Duration::to_param));
        params
    });
    let results = sql.execute_many(statement, &rows.collect::<Vec<_>>())?;
    Ok(results.iter().map(|result| result.affected > 0).collect())
}

/// Adds `jobs` to each group, skipping any job whose key is already in that group's queue. See
/// [`crate::Transaction::enqueue_for_groups`].
pub(crate) fn enqueue_for_groups(
    sql: &mut (impl Sql + ?Sized),
    groups: &[QueueId],
    jobs: &[NewJob<'_>],
) -> Result<(), Error> {
    let insert = "INSERT INTO job
            (queue, key, owner, channel, created_ms, due_ms, bytes, metadata, payload)
        SELECT id, $2, $3, $4, now_ms(), coalesce($5, now_ms()), $6, $7, $8
        FROM queue
        WHERE id = $1
        ON CONFLICT DO NOTHING";
    for group in groups {
        let rows = jobs.iter().map(|job| job.params(*group));
        sql.execute_many(insert, &rows.collect::<Vec<_>>())?;
    }
    Ok(())
}

impl FromRow for Lease {
    fn from_row(row: &mut Row) -> Result<Lease, Error> {
        Ok(Lease {
            job: row.take("id")?,
            fence: row.take("fence")?,
        })
    }
}

impl FromRow for Job {
    fn from_row(row: &mut Row) -> Result<Job, Error> {
        Ok(Job {
            lease: Lease::from_row(row)?,
            key: row.take("key")?,
            owner: row.take("owner")?,
            channel: row.take("channel")?,
            created_at: row.take("created_ms")?,
            due_at: row.take("due_ms")?,
            is_leased: row.take("is_leased")?,
            attempts: row.take("attempts")?,
            metadata: row.take("metadata")?,
            payload: row.take("payload")?,
        })
    }
}
