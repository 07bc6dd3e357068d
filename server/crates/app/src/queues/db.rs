//! Consumer groups, whose members share the messages of a channel or pattern as jobs.
//!
//! Each group has one [`queue`]. A member that claims a job holds a *lease* on it, which hides the
//! job from other members for a limited time.
//!
//! Servers cache the groups. Every change updates [`version`], so a single read shows whether the
//! cache is current.

use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::principal::Principal;
use hubbub_store::queue::{self, Lease, QueueId};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, feed};
use std::time::Duration;

const FEED: &str = "groups";

/// The name of the queue in which failed jobs wait until they are published as dead letters.
pub(crate) const DEAD_LETTER_QUEUE: &str = "dead-letters";

/// A stored consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupRow {
    /// The id of the group and its queue.
    pub queue: QueueId,
    pub name: String,
    /// The channel or pattern that the group consumes.
    pub pattern: String,
    /// A corrupt owner is read as the operator, so that no other principal gains access.
    pub owner: Option<Principal>,
}

/// A range of history that still has to be copied into a group's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Backfill {
    pub id: i64,
    /// The group's id.
    pub queue: QueueId,
    /// The group's channel or pattern.
    pub pattern: String,
    /// The HLC value after which copying resumes.
    pub after: Hlc,
    /// The last HLC value to copy.
    pub until: Hlc,
}

/// A summary of all groups, which every server polls.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GroupsStatus {
    /// See [`version`].
    pub version: i64,
    /// Whether a backfill is unfinished, or a deleted group still has to be purged.
    pub needs_maintenance: bool,
}

/// Returns the [`feed::etag`] of the groups and their owners.
pub(crate) fn version(sql: &mut dyn Sql) -> Result<i64, Error> {
    feed::etag(sql, FEED)
}

/// Returns the version, and whether there is background work.
pub(crate) fn status(sql: &mut dyn Sql) -> Result<GroupsStatus, Error> {
    let select = "SELECT coalesce((SELECT etag FROM feed WHERE name = $1), 0),
            EXISTS (SELECT 1 FROM group_backfill)
                OR EXISTS (SELECT 1 FROM consumer_group WHERE name IS NULL)";
    let (version, needs_maintenance) = sql.query_one(select, &[&FEED])?;
    Ok(GroupsStatus {
        version,
        needs_maintenance,
    })
}

/// Returns all groups.
pub(crate) fn all(sql: &mut dyn Sql) -> Result<Vec<GroupRow>, Error> {
    let select = "SELECT queue, name, pattern, owner FROM consumer_group WHERE name IS NOT NULL";
    sql.query(select, &[])
}

/// Returns the groups that might match a channel: exact matches and all wildcard groups.
pub(crate) fn candidates(sql: &mut dyn Sql, channel: &str) -> Result<Vec<GroupRow>, Error> {
    let select = "SELECT queue, name, pattern, owner FROM consumer_group
        WHERE name IS NOT NULL AND (pattern = $1 OR pattern LIKE '%*%' OR pattern LIKE '%>')";
    sql.query(select, &[&channel])
}

/// Returns the group with this name and pattern.
pub(crate) fn find(
    sql: &mut dyn Sql,
    name: &str,
    pattern: &str,
) -> Result<Option<GroupRow>, Error> {
    let select =
        "SELECT queue, name, pattern, owner FROM consumer_group WHERE name = $1 AND pattern = $2";
    sql.query_opt(select, &[&name, &pattern])
}

/// Returns the total number of groups and the number owned by `owner`.
pub(crate) fn count(sql: &mut dyn Sql, owner: Option<&Principal>) -> Result<(usize, usize), Error> {
    let select = "SELECT count(*), count(CASE WHEN owner = $1 THEN 1 END)
        FROM consumer_group
        WHERE name IS NOT NULL";
    sql.query_one(select, &[&owner.map(Principal::to_json)])
}

/// Creates a group, which must not exist yet.
///
/// `hlc` is the initial value of [`retried_hlc`]. Dead letters up to that value predate the group,
/// so they are never retried for it.
pub(crate) fn create(
    sql: &mut dyn HubLock,
    name: &str,
    pattern: &str,
    owner: Option<&Principal>,
    hlc: Hlc,
) -> Result<GroupRow, Error> {
    feed::advance(sql, FEED)?;
    let queue = queue::open(sql, &format!("group/{name}/{pattern}"))?;
    let insert = "INSERT INTO consumer_group (queue, name, pattern, owner, used_ms, retried_hlc)
        VALUES ($1, $2, $3, $4, now_ms(), $5)";
    let json = owner.map(Principal::to_json);
    sql.execute(insert, &[&queue, &name, &pattern, &json, &hlc])?;
    Ok(GroupRow {
        queue,
        name: name.to_owned(),
        pattern: pattern.to_owned(),
        owner: owner.cloned(),
    })
}

/// Sets the owner of a group.
pub(crate) fn set_owner(
    sql: &mut dyn HubLock,
    group: QueueId,
    owner: Option<&Principal>,
) -> Result<(), Error> {
    feed::advance(sql, FEED)?;
    let update = "UPDATE consumer_group SET owner = $2 WHERE queue = $1";
    sql.execute(update, &[&group, &owner.map(Principal::to_json)])
        .map(drop)
}

/// Deletes a group and frees its name. [`purge`] deletes its jobs later.
pub(crate) fn delete(sql: &mut dyn HubLock, group: QueueId) -> Result<(), Error> {
    feed::advance(sql, FEED)?;
    let update = "UPDATE consumer_group SET name = NULL WHERE queue = $1";
    sql.execute(update, &[&group])?;
    let update = "UPDATE queue SET name = $2 WHERE id = $1";
    sql.execute(update, &[&group, &format!("deleted-group/{group}")])?;
    sql.execute("DELETE FROM group_backfill WHERE queue = $1", &[&group])
        .map(drop)
}

/// Picks a deleted group and deletes up to `limit` of its jobs. Also deletes its queue once that is
/// empty. Returns `false` if there was no group to purge.
pub(crate) fn purge(sql: &mut dyn Sql, limit: usize) -> Result<bool, Error> {
    let select =
        "SELECT queue FROM consumer_group WHERE name IS NULL LIMIT 1 FOR UPDATE SKIP LOCKED";
    let Some(group) = sql.query_opt(select, &[])? else {
        return Ok(false);
    };
    queue::purge(sql, group, limit)?;
    Ok(true)
}

/// Records that the groups currently have members, which postpones their expiry.
pub(crate) fn touch(sql: &mut dyn Sql, groups: &[QueueId]) -> Result<(), Error> {
    let update = "UPDATE consumer_group SET used_ms = now_ms() WHERE queue = ANY($1)";
    sql.execute(update, &[&groups]).map(drop)
}

/// Deletes and returns the groups without jobs that have been unused for `lifetime`. Also resets the
/// dead letter quotas whose accounting period began more than `lifetime` ago.
pub(crate) fn expire(sql: &mut dyn HubLock, lifetime: Duration) -> Result<Vec<GroupRow>, Error> {
    let reset = "DELETE FROM dead_letter_usage WHERE since_ms < now_ms() - $1";
    sql.execute(reset, &[&lifetime])?;

    let select = "SELECT queue, name, pattern, owner FROM consumer_group
        WHERE name IS NOT NULL AND used_ms < now_ms() - $1
            AND NOT EXISTS (SELECT 1 FROM job WHERE job.queue = consumer_group.queue)
        FOR UPDATE";
    let expired: Vec<GroupRow> = sql.query(select, &[&lifetime])?;
    for group in &expired {
        delete(sql, group.queue)?;
    }
    Ok(expired)
}

/// Returns the groups that have jobs, and have been unused for `lifetime`.
pub(crate) fn abandoned(sql: &mut dyn Sql, lifetime: Duration) -> Result<Vec<GroupRow>, Error> {
    let select = "SELECT queue, name, pattern, owner FROM consumer_group
        WHERE name IS NOT NULL AND used_ms < now_ms() - $1
            AND EXISTS (SELECT 1 FROM job WHERE job.queue = consumer_group.queue)
        ORDER BY queue";
    sql.query(select, &[&lifetime])
}

/// Returns the number of waiting jobs and the number of leased jobs in a group. The cost is linear
/// in the number of jobs.
pub(crate) fn count_jobs(sql: &mut dyn Sql, group: QueueId) -> Result<(u64, u64), Error> {
    let select = "SELECT (SELECT count(*) FROM job WHERE queue = $1),
        (SELECT count(*) FROM job WHERE queue = $1 AND due_ms > now_ms() AND is_leased)";
    let (total, leased): (u64, u64) = sql.query_one(select, &[&group])?;
    Ok((total - leased, leased))
}

/// A job's sort key within its queue: the due time and the id.
pub(crate) type JobOrder = (Timestamp, i64);

/// Returns up to `limit` of a group's jobs that sort before `before`, in descending order. Each is
/// given as its sort key and its size in bytes.
pub(crate) fn job_sizes(
    sql: &mut dyn Sql,
    group: QueueId,
    before: JobOrder,
    limit: usize,
) -> Result<Vec<(JobOrder, u64)>, Error> {
    let select = "SELECT due_ms, id, bytes FROM job WHERE queue = $1 AND (due_ms, id) < ($2, $3)
        ORDER BY due_ms DESC, id DESC LIMIT $4";
    sql.query(select, &[&group, &before.0, &before.1, &limit])
}

/// Locks a group's first `limit` jobs that are not leased and sort no later than `until`. Returns a
/// [`Lease`] that identifies each job, and its attempt count.
pub(crate) fn lock_waiting(
    sql: &mut dyn Sql,
    group: QueueId,
    until: JobOrder,
    limit: usize,
) -> Result<Vec<(Lease, u32)>, Error> {
    let select = "SELECT id, fence, attempts FROM job
        WHERE queue = $1 AND (due_ms, id) <= ($2, $3) AND NOT (is_leased AND due_ms > now_ms())
        ORDER BY due_ms, id LIMIT $4 FOR UPDATE SKIP LOCKED";
    sql.query(select, &[&group, &until.0, &until.1, &limit])
}

/// Returns the subset of `groups` that have a due job.
pub(crate) fn with_due_jobs(sql: &mut dyn Sql, groups: &[QueueId]) -> Result<Vec<QueueId>, Error> {
    let select = "SELECT id
        FROM queue
        WHERE id = ANY($1)
            AND (SELECT min(due_ms) FROM job WHERE job.queue = queue.id) <= now_ms()";
    sql.query(select, &[&groups])
}

/// Shortens all active group leases by `amount`. They remain valid and can be renewed.
pub(crate) fn shorten_leases(sql: &mut dyn Sql, amount: Duration) -> Result<(), Error> {
    let update = "UPDATE job SET due_ms = due_ms - $1
        WHERE queue IN (SELECT queue FROM consumer_group) AND due_ms > now_ms() AND is_leased";
    sql.execute(update, &[&amount]).map(drop)
}

/// Locks a leased job, and returns its metadata and its size in bytes. Returns `None` if the lease
/// is invalid.
pub(crate) fn lock_job(sql: &mut dyn Sql, lease: Lease) -> Result<Option<(String, u64)>, Error> {
    let select = "SELECT metadata, bytes FROM job WHERE id = $1 AND fence = $2 FOR UPDATE";
    sql.query_opt(select, &[&lease.job, &lease.fence])
}

/// Moves a locked job to [`DEAD_LETTER_QUEUE`], with new metadata.
pub(crate) fn dead_letter(sql: &mut dyn Sql, job: i64, metadata: &str) -> Result<(), Error> {
    let queue = queue::open(sql, DEAD_LETTER_QUEUE)?;
    // The id makes the key unique in the shared queue.
    let update =
        "UPDATE job SET queue = $2, metadata = $3, key = id || ' ' || key, due_ms = now_ms(),
        is_leased = false, fence = fence + 1 WHERE id = $1";
    sql.execute(update, &[&job, &queue, &metadata]).map(drop)
}

/// Charges `bytes` to the dead letter quota named `scope`. Returns `false`, and charges nothing, if
/// its usage would exceed `limit`.
pub(crate) fn charge_dead_letter(
    sql: &mut dyn Sql,
    scope: &str,
    bytes: u64,
    limit: u64,
) -> Result<bool, Error> {
    let insert =
        "INSERT INTO dead_letter_usage VALUES ($1, now_ms(), 0) ON CONFLICT (scope) DO NOTHING";
    sql.execute(insert, &[&scope])?;
    let update =
        "UPDATE dead_letter_usage SET bytes = bytes + $2 WHERE scope = $1 AND bytes + $2 <= $3";
    Ok(sql.execute(update, &[&scope, &bytes, &limit])? > 0)
}

/// Returns the HLC value up to which a group's dead letters have been retried, or `None` if the
/// group was deleted.
pub(crate) fn retried_hlc(sql: &mut dyn Sql, group: QueueId) -> Result<Option<Hlc>, Error> {
    let select = "SELECT retried_hlc FROM consumer_group WHERE queue = $1 AND name IS NOT NULL";
    sql.query_opt(select, &[&group])
}

/// Sets [`retried_hlc`] to `to` if it still equals `from`. Returns whether it was updated.
pub(crate) fn advance_retried_hlc(
    sql: &mut dyn Sql,
    group: QueueId,
    from: Hlc,
    to: Hlc,
) -> Result<bool, Error> {
    let update = "UPDATE consumer_group SET retried_hlc = $3 WHERE queue = $1 AND retried_hlc = $2";
    Ok(sql.execute(update, &[&group, &from, &to])? > 0)
}

/// Schedules the messages with HLC values in `(after, until]` to be copied into a group's queue.
pub(crate) fn add_backfill(
    sql: &mut dyn Sql,
    group: &GroupRow,
    after: Hlc,
    until: Hlc,
) -> Result<Backfill, Error> {
    let insert = "INSERT INTO group_backfill (queue, after_hlc, until_hlc)
        VALUES ($1, $2, $3) RETURNING id";
    let id = sql.query_one(insert, &[&group.queue, &after, &until])?;
    Ok(Backfill {
        id,
        queue: group.queue,
        pattern: group.pattern.clone(),
        after,
        until,
    })
}

/// Returns the unfinished backfills whose range ends before `hlc`.
pub(crate) fn backfills(sql: &mut dyn Sql, hlc: Hlc) -> Result<Vec<Backfill>, Error> {
    let select = "SELECT id, queue, pattern, after_hlc, until_hlc
        FROM group_backfill JOIN consumer_group USING (queue) WHERE until_hlc < $1 ORDER BY id";
    sql.query(select, &[&hlc])
}

/// Advances a backfill to the HLC value `after`, or completes the backfill if `after` is `None`.
/// Returns `false` if another server has already advanced it.
pub(crate) fn advance_backfill(
    sql: &mut dyn Sql,
    backfill: &Backfill,
    after: Option<Hlc>,
) -> Result<bool, Error> {
    let update = "UPDATE group_backfill SET after_hlc = $3 WHERE id = $1 AND after_hlc = $2";
    let delete = "DELETE FROM group_backfill WHERE id = $1 AND after_hlc = $2";
    let changed = match after {
        Some(after) => sql.execute(update, &[&backfill.id, &backfill.after, &after])?,
        None => sql.execute(delete, &[&backfill.id, &backfill.after])?,
    };
    Ok(changed > 0)
}

impl FromRow for GroupRow {
    fn from_row(row: &mut Row) -> Result<GroupRow, Error> {
        let owner: Option<String> = row.take("owner")?;
        Ok(GroupRow {
            queue: row.take("queue")?,
            name: row.take("name")?,
            pattern: row.take("pattern")?,
            owner: owner.map(|json| Principal::from_json(&json).unwrap_or(Principal::Operator)),
        })
    }
}

impl FromRow for Backfill {
    fn from_row(row: &mut Row) -> Result<Backfill, Error> {
        Ok(Backfill {
            id: row.take("id")?,
            queue: row.take("queue")?,
            pattern: row.take("pattern")?,
            after: row.take("after_hlc")?,
            until: row.take("until_hlc")?,
        })
    }
}
