//! The undelivered messages of MQTT sessions, stored as keyed jobs in one durable queue per
//! session.
//!
//! Only the connection with the session's current fencing token consumes the queue. It therefore
//! does not need to claim jobs, and reads them with a cursor instead. Each job's `due_at` field
//! holds its position in the queue, and positions are assigned in commit order.
//!
//! A database crash or failover can roll back commits that a cursor has already passed. Positions
//! are therefore derived from the database clock, so that the positions of lost jobs are never
//! reused.

use super::redeliveries;
use super::sessions::SessionId;
use hubbub_shared::Timestamp;
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{self, Job, NewJob, QueueUsage};
use hubbub_store::{Error, FromRow, HubLock, Param, Row, Sql, SqlExt, Transaction};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The number of positions per millisecond of the database clock. No queue receives jobs this fast,
/// so positions never run ahead of the clock.
const POSITIONS_PER_MS: i64 = 1_000;

/// The changes to one session's queue, applied in field order.
#[derive(Debug, Default)]
pub struct Writes<'a> {
    /// The jobs to add. Each has a key.
    pub add: Vec<NewJob<'a>>,
    /// The jobs to update, each as its key and its new metadata.
    pub update: Vec<(&'a str, &'a str)>,
    /// The keys of delivered jobs.
    pub remove: Vec<String>,
}

/// The storage in use before a job is added.
#[derive(Debug)]
pub struct Occupancy {
    /// The tenant that the session is charged to.
    pub owner: Tenant,
    /// Whether the session has a connection.
    pub is_attached: bool,
    /// The size of the session's queue.
    pub queue: QueueUsage,
    /// The bytes in all of the owner's queues.
    pub owner_bytes: usize,
    /// The bytes in the queues of all sessions.
    pub total_bytes: usize,
}

impl Occupancy {
    /// Accounts for an additional job of the given size.
    pub(crate) fn grow(&mut self, bytes: usize) {
        self.queue.jobs += 1;
        self.queue.bytes += bytes;
        self.owner_bytes += bytes;
        self.total_bytes += bytes;
    }
}

/// Applies the writes of several sessions. `has_capacity` is called for each new job and returns
/// `false` to drop it.
///
/// Returns the sessions that no longer exist, whose writes are ignored.
pub fn write(
    sql: &mut dyn Transaction,
    writes: &BTreeMap<SessionId, Writes<'_>>,
    mut has_capacity: impl FnMut(SessionId, &Occupancy, &NewJob<'_>) -> bool,
) -> Result<HashSet<SessionId>, Error> {
    let mut missing: HashSet<SessionId> = writes.keys().copied().collect();
    if writes.is_empty() {
        return Ok(missing);
    }
    let sql = sql.lock_hub()?;
    let select = "SELECT id, mqtt_session.owner, connected_server IS NOT NULL AS is_attached,
            queued, queued_bytes, last_position, coalesce(bytes, 0) AS owner_bytes,
            (SELECT CAST(coalesce(sum(bytes), 0) AS BIGINT) FROM mqtt_usage) AS total_bytes,
            now_ms() AS now_ms
        FROM mqtt_session
        LEFT JOIN mqtt_usage ON mqtt_usage.owner = mqtt_session.owner
        WHERE id = ANY($1)";
    let sessions = sql.query_rows(select, &[&writes.keys().copied().collect::<Vec<_>>()])?;

    let mut growth = HashMap::<String, i64>::new();
    let mut total_growth = 0;
    let mut counters = Vec::new();
    for mut row in sessions {
        let id: i64 = row.take("id")?;
        let owner: String = row.take("owner")?;
        let mut position: i64 = row.take("last_position")?;
        missing.remove(&id);
        let writes = &writes[&id];
        let owner_growth = growth.entry(owner.clone()).or_default();
        let before = QueueUsage {
            jobs: row.take("queued")?,
            bytes: row.take("queued_bytes")?,
        };
        let mut occupancy = Occupancy {
            owner: Tenant::from_stored(&owner),
            is_attached: row.take("is_attached")?,
            queue: before,
            owner_bytes: (row.take::<i64>("owner_bytes")? + *owner_growth).max(0) as usize,
            total_bytes: (row.take::<i64>("total_bytes")? + total_growth).max(0) as usize,
        };

        let mut jobs = Vec::new();
        let min_position = row.take::<i64>("now_ms")? * POSITIONS_PER_MS;
        for job in &writes.add {
            if has_capacity(id, &occupancy, job) {
                position = min_position.max(position + 1);
                occupancy.grow(job.bytes());
                jobs.push(NewJob {
                    due_at: Some(Timestamp::from_unix_ms(position)),
                    ..*job
                });
            }
        }
        if jobs.is_empty() && writes.update.is_empty() && writes.remove.is_empty() {
            continue;
        }
        queue::enqueue(sql, id, &jobs)?;

        let update = "UPDATE job SET metadata = $3 WHERE queue = $1 AND key = $2";
        let mut rows = Vec::new();
        for (key, text) in &writes.update {
            rows.push(vec![Param::Int(id), Param::Text(key), Param::Text(text)]);
        }
        sql.execute_many(update, &rows)?;
        let mut queued = occupancy.queue.jobs as i64;
        let mut bytes = occupancy.queue.bytes as i64;
        if !writes.remove.is_empty() {
            let delete = "DELETE FROM job WHERE queue = $1 AND key = ANY($2) RETURNING bytes";
            for removed in sql.query::<i64>(delete, &[&id, &writes.remove])? {
                queued -= 1;
                bytes -= removed;
            }
        }

        let bytes = bytes.max(0);
        *owner_growth += bytes - before.bytes as i64;
        total_growth += bytes - before.bytes as i64;
        let params = [id, queued.max(0), bytes, position].map(Param::Int);
        counters.push(params.to_vec());
    }

    let update =
        "UPDATE mqtt_session SET queued = $2, queued_bytes = $3, last_position = $4 WHERE id = $1";
    sql.execute_many(update, &counters)?;
    growth
        .into_iter()
        .try_for_each(|(owner, bytes)| charge(sql, &owner, bytes))?;
    Ok(missing)
}

/// Removes a message of `channel` from the queues of all sessions and from the redelivery queue. The
/// keys of its jobs start with `key_prefix`.
pub fn remove_message(sql: &mut dyn HubLock, channel: &str, key_prefix: &str) -> Result<(), Error> {
    let select = "SELECT queue, job.key FROM job JOIN mqtt_session ON mqtt_session.id = job.queue
        WHERE channel = $1 AND strpos(job.key, $2) = 1";
    let mut writes = BTreeMap::<SessionId, Writes<'_>>::new();
    for (session, key) in sql.query(select, &[&channel, &key_prefix])? {
        writes.entry(session).or_default().remove.push(key);
    }
    write(sql, &writes, |_, _, _| false)?;
    redeliveries::amend_message(sql, channel, key_prefix, None)
}

/// Replaces the payload of the jobs that [`remove_message`] would remove.
pub fn edit_message(
    sql: &mut dyn HubLock,
    channel: &str,
    key_prefix: &str,
    payload: &[u8],
) -> Result<(), Error> {
    let update = "UPDATE job SET bytes = bytes - length(payload) + $4, payload = $3
        WHERE channel = $1 AND strpos(key, $2) = 1 AND queue IN (SELECT id FROM mqtt_session)
        RETURNING queue";
    for session in sql.query(update, &[&channel, &key_prefix, &payload, &payload.len()])? {
        let select = "SELECT owner FROM mqtt_session WHERE id = $1";
        let owner: String = sql.query_one(select, &[&session])?;
        recount(sql, session, &owner)?;
    }
    redeliveries::amend_message(sql, channel, key_prefix, Some(payload))
}

/// Returns a session's jobs after a position, in order. [`Job::due_at`] holds each job's position.
pub fn read(sql: &mut dyn Sql, session: SessionId, after: i64) -> Result<Vec<Job>, Error> {
    let after = Timestamp::from_unix_ms(after);
    queue::list(sql, session, (after, i64::MAX), usize::MAX)
}

/// The stored queue of a connected session.
#[derive(Debug)]
pub struct SessionBacklog {
    /// The key of the session.
    pub key: String,
    /// The position of the last job.
    pub last_position: i64,
    /// The fencing token of the last connection that missed a message because the queue was full,
    /// or 0. See [`record_overflow`].
    pub overflow_token: i64,
}

/// Returns the sessions that are connected to one server, and that have queued jobs or have missed
/// a message. `server_origin` is the unique name that the server received when it started.
pub fn backlogs(sql: &mut dyn Sql, server_origin: &str) -> Result<Vec<SessionBacklog>, Error> {
    let select = "SELECT key, last_position, overflow_token FROM mqtt_session
        WHERE connected_server = $1 AND (queued > 0 OR overflow_token = token)";
    sql.query(select, &[&server_origin])
}

/// Records that the session's current connection, if any, missed a message because the queue was
/// full.
pub fn record_overflow(sql: &mut dyn Sql, session: SessionId) -> Result<(), Error> {
    let update = "UPDATE mqtt_session SET overflow_token = token
        WHERE id = $1 AND connected_server IS NOT NULL";
    sql.execute(update, &[&session]).map(drop)
}

/// Updates the counters of the sessions whose jobs are about to be deleted with a channel.
pub(crate) fn release_channel_usage(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let select = "SELECT mqtt_session.id, mqtt_session.owner, count(*), CAST(sum(bytes) AS BIGINT)
        FROM job JOIN mqtt_session ON mqtt_session.id = job.queue WHERE channel = $1
        GROUP BY mqtt_session.id, mqtt_session.owner";
    let sessions: Vec<(SessionId, String, i64, i64)> = sql.query(select, &[&channel])?;
    for (id, owner, jobs, bytes) in sessions {
        let update = "UPDATE mqtt_session
            SET queued = queued - $2, queued_bytes = queued_bytes - $3
            WHERE id = $1";
        sql.execute(update, &[&id, &jobs, &bytes])?;
        charge(sql, &owner, -bytes)?;
    }
    redeliveries::release_channel_usage(sql, channel)
}

/// Recomputes a session's queue usage and charges it to `owner`. This corrects the double counting
/// of writes that were retried after an unconfirmed commit.
pub(crate) fn recount(sql: &mut dyn Sql, session: SessionId, owner: &str) -> Result<(), Error> {
    let select = "SELECT owner, queued_bytes FROM mqtt_session WHERE id = $1";
    let (old_owner, old_bytes): (String, i64) = sql.query_one(select, &[&session])?;
    charge(sql, &old_owner, -old_bytes)?;
    let update = "UPDATE mqtt_session
        SET queued = (SELECT count(*) FROM job WHERE queue = $1),
            queued_bytes = (
                SELECT CAST(coalesce(sum(bytes), 0) AS BIGINT) FROM job WHERE queue = $1)
        WHERE id = $1
        RETURNING queued_bytes";
    let bytes = sql.query_one(update, &[&session])?;
    charge(sql, owner, bytes)
}

/// Adjusts an owner's total usage across all session queues by `bytes`, which may be negative.
pub(crate) fn charge(sql: &mut dyn Sql, owner: &str, bytes: i64) -> Result<(), Error> {
    if bytes == 0 {
        return Ok(());
    }
    let upsert = "INSERT INTO mqtt_usage (owner, bytes) VALUES ($1, $2)
        ON CONFLICT (owner) DO UPDATE SET bytes = mqtt_usage.bytes + $2 RETURNING bytes";
    if sql.query_one::<i64>(upsert, &[&owner, &bytes])? <= 0 {
        sql.execute("DELETE FROM mqtt_usage WHERE owner = $1", &[&owner])?;
    }
    Ok(())
}

impl FromRow for SessionBacklog {
    fn from_row(row: &mut Row) -> Result<SessionBacklog, Error> {
        Ok(SessionBacklog {
            key: row.take("key")?,
            last_position: row.take("last_position")?,
            overflow_token: row.take("overflow_token")?,
        })
    }
}
