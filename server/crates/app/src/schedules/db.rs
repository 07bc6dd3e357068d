//! Scheduled messages, stored as timers in the durable [`queue`] and indexed by id and by sender.

use hubbub_shared::Timestamp;
use hubbub_store::queue::{self, Job, NewJob, QueueId};
use hubbub_store::{Error, FromRow, Row, Sql, SqlExt};

/// The name of the queue.
pub const QUEUE: &str = "schedules";

/// A schedule without its message.
#[derive(Debug, Clone)]
pub struct ScheduleSummary {
    /// The due time and the job's id, which [`summaries`] sorts by.
    pub cursor: (Timestamp, i64),
    /// The channel to publish to.
    pub channel: String,
    /// The job's [`NewJob::bytes`].
    pub bytes: usize,
}

/// Stores a schedule, replacing any existing schedule whose job has the same key.
pub fn put(
    sql: &mut dyn Sql,
    queue: QueueId,
    id: &str,
    sender: &str,
    job: NewJob<'_>,
) -> Result<(), Error> {
    queue::enqueue(sql, queue, &[job])?;
    let insert = "INSERT INTO schedule (job, id, sender, owner, bytes)
        SELECT id, $3, $4, coalesce(owner, ''), bytes
        FROM job
        WHERE queue = $1 AND key = $2
        ON CONFLICT (job) DO UPDATE
        SET id = excluded.id, sender = excluded.sender, owner = excluded.owner,
            bytes = excluded.bytes";
    sql.execute(insert, &[&queue, &job.key, &id, &sender])
        .map(drop)
}

/// Returns the job of the schedule with this id.
pub fn get(sql: &mut dyn Sql, id: &str) -> Result<Option<Job>, Error> {
    let Some(job) = sql.query_opt("SELECT job FROM schedule WHERE id = $1", &[&id])? else {
        return Ok(None);
    };
    Ok(queue::load(sql, &[job])?.pop())
}

/// Returns `true` if a channel has a schedule whose [`NewJob::owner`] is not `owner`.
pub fn has_other_owners(sql: &mut dyn Sql, channel: &str, owner: &str) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM job JOIN schedule ON schedule.job = job.id
        WHERE job.channel = $1 AND schedule.owner <> $2)";
    sql.query_one(select, &[&channel, &owner])
}

/// Returns up to `limit` schedules after a [`ScheduleSummary::cursor`], excluding any that are
/// currently being published. If the caller needs only those of `channel`, others may be left out.
pub fn summaries(
    sql: &mut dyn Sql,
    queue: QueueId,
    channel: Option<&str>,
    after: (Timestamp, i64),
    limit: usize,
) -> Result<Vec<ScheduleSummary>, Error> {
    // The index by channel is unordered, and also has the backlogs of work queues and routes.
    let has_many_jobs = "SELECT 1 FROM job WHERE channel = $1 LIMIT 1 OFFSET $2";
    if let Some(channel) = channel
        && !sql.exists(has_many_jobs, &[&channel, &limit])?
    {
        // `queue + 0` stops the planner from choosing the index by due time.
        let select = "SELECT due_ms, id, channel, bytes FROM job
            WHERE channel = $5 AND queue + 0 = $1 AND (due_ms, id) > ($2, $3)
                AND NOT (is_leased AND due_ms > now_ms()) ORDER BY due_ms, id LIMIT $4";
        return sql.query(select, &[&queue, &after.0, &after.1, &limit, &channel]);
    }

    let select =
        "SELECT due_ms, id, channel, bytes FROM job WHERE queue = $1 AND (due_ms, id) > ($2, $3)
        AND NOT (is_leased AND due_ms > now_ms()) ORDER BY due_ms, id LIMIT $4";
    sql.query(select, &[&queue, &after.0, &after.1, &limit])
}

/// Returns the distinct senders. This is a loose index scan, so the cost does not depend on the
/// number of schedules.
pub fn senders(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    let select = "WITH RECURSIVE found (name) AS (
            SELECT min(sender) FROM schedule
            UNION ALL SELECT (SELECT min(sender) FROM schedule WHERE sender > name)
            FROM found WHERE name IS NOT NULL
        ) SELECT name FROM found WHERE name IS NOT NULL";
    sql.query(select, &[])
}

/// Deletes the schedules of these senders, and returns their number.
pub fn delete_by_senders(sql: &mut dyn Sql, senders: &[String]) -> Result<u64, Error> {
    sql.execute(
        "DELETE FROM job WHERE id IN (SELECT job FROM schedule WHERE sender = ANY($1))",
        &[&senders],
    )
}

impl FromRow for ScheduleSummary {
    fn from_row(row: &mut Row) -> Result<ScheduleSummary, Error> {
        Ok(ScheduleSummary {
            cursor: (row.take("due_ms")?, row.take("id")?),
            channel: row.take("channel")?,
            bytes: row.take("bytes")?,
        })
    }
}
