//! The redelivery queue for shared-subscription messages that were unacknowledged when their MQTT
//! session ended.
//!
//! Its jobs count toward the same quota as those in [`super::session_queue`] until they are
//! completed with [`ack`]. Each job has the metadata of the original session job, plus a
//! `principal` field from the session. Its key is the original one with a suffix, because several
//! sessions can have the same key.

use super::session_queue::{Occupancy, charge};
use super::sessions::SessionId;
use hubbub_shared::principal::Principal;
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{self, Lease, NewJob, QueueUsage};
use hubbub_store::{Error, HubLock, Sql, SqlExt, Transaction};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// The name of the queue.
pub const QUEUE: &str = "mqtt/redeliveries";
/// The metadata prefix that marks a session's job for redelivery when the session ends.
pub const REDELIVERABLE_PREFIX: &str = r#"{"group":"#;

/// Adds jobs that a session held only in memory, and returns how many were added. `has_capacity`
/// receives the current usage and a job's size, and returns `false` to drop the job.
pub fn add(
    sql: &mut dyn Transaction,
    tenant: Tenant,
    principal: &Principal,
    jobs: &[NewJob<'_>],
    has_capacity: impl Fn(&Occupancy, usize) -> bool,
) -> Result<usize, Error> {
    let sql = sql.lock_hub()?;
    let owner = &tenant.to_string();
    let select = "SELECT CAST(coalesce(sum(CASE WHEN owner = $1 THEN bytes END), 0) AS BIGINT),
        CAST(coalesce(sum(bytes), 0) AS BIGINT) FROM mqtt_usage";
    let (owner_bytes, total_bytes) = sql.query_one(select, &[&owner])?;
    let mut occupancy = Occupancy {
        owner: tenant,
        is_attached: false,
        queue: QueueUsage::default(),
        owner_bytes,
        total_bytes,
    };

    let prefix = principal_prefix(principal);
    let metadata: Vec<_> = jobs
        .iter()
        .map(|job| job.metadata.replacen('{', &prefix, 1))
        .collect();
    let add_suffix = |key| format!("{key}/{:x}", RandomState::new().hash_one(key));
    let keys: Vec<_> = jobs.iter().map(|job| job.key.map(add_suffix)).collect();
    let mut accepted = Vec::new();
    for ((job, metadata), key) in jobs.iter().zip(&metadata).zip(&keys) {
        let job = NewJob {
            key: key.as_deref(),
            owner: Some(owner),
            metadata,
            ..*job
        };
        if has_capacity(&occupancy, job.bytes()) {
            occupancy.grow(job.bytes());
            accepted.push(job);
        }
    }

    let id = queue::open(sql, QUEUE)?;
    queue::enqueue(sql, id, &accepted)?;
    charge(sql, owner, occupancy.queue.bytes as i64)?;
    Ok(accepted.len())
}

/// Deletes completed jobs and releases their quota. Skips any job whose lease (the consumer's
/// exclusive claim) is no longer valid.
pub fn ack(sql: &mut dyn Transaction, leases: &[Lease]) -> Result<(), Error> {
    let sql = sql.lock_hub()?;

    let mut freed = HashMap::<String, i64>::new();
    for (fence, jobs) in &queue::by_fence(leases) {
        let delete = "DELETE FROM job WHERE id = ANY($1) AND fence = $2 RETURNING owner, bytes";
        for (owner, bytes) in sql.query::<(Option<String>, i64)>(delete, &[jobs, fence])? {
            if let Some(owner) = owner {
                *freed.entry(owner).or_default() += bytes;
            }
        }
    }
    freed
        .iter()
        .try_for_each(|(owner, bytes)| charge(sql, owner, -bytes))
}

/// Moves a session's jobs that are marked with [`REDELIVERABLE_PREFIX`] to this queue, and returns
/// their size in bytes. The caller must not release these bytes from `owner`'s quota.
pub(crate) fn move_from_session(
    sql: &mut dyn Sql,
    session: SessionId,
    owner: &str,
    principal: &Principal,
) -> Result<i64, Error> {
    let update = "UPDATE job SET queue = $2, key = key || '/' || id, due_ms = now_ms(),
            owner = $3, metadata = CAST($4 AS TEXT) || substr(metadata, 2)
        WHERE queue = $1 AND metadata LIKE $5 RETURNING bytes";
    let id = queue::open(sql, QUEUE)?;
    let prefix = principal_prefix(principal);
    let pattern = format!("{REDELIVERABLE_PREFIX}%");
    let sizes: Vec<i64> = sql.query(update, &[&session, &id, &owner, &prefix, &pattern])?;
    Ok(sizes.iter().sum())
}

/// Replaces the payload of a channel's jobs whose keys start with `key_prefix`, or deletes them if
/// `payload` is `None`.
pub(super) fn amend_message(
    sql: &mut dyn HubLock,
    channel: &str,
    key_prefix: &str,
    payload: Option<&[u8]>,
) -> Result<(), Error> {
    let select = "SELECT id, owner, bytes, CAST(length(payload) AS BIGINT) FROM job
        WHERE channel = $1 AND strpos(key, $2) = 1
            AND queue = (SELECT id FROM queue WHERE name = $3)";
    let jobs: Vec<(i64, String, i64, i64)> = sql.query(select, &[&channel, &key_prefix, &QUEUE])?;
    for (job, owner, bytes, old_len) in jobs {
        if let Some(payload) = payload {
            let growth = payload.len() as i64 - old_len;
            let update = "UPDATE job SET payload = $2, bytes = bytes + $3 WHERE id = $1";
            sql.execute(update, &[&job, &payload, &growth])?;
            charge(sql, &owner, growth)?;
        } else {
            sql.execute("DELETE FROM job WHERE id = $1", &[&job])?;
            charge(sql, &owner, -bytes)?;
        }
    }
    Ok(())
}

/// Releases the quota of the jobs that are about to be deleted with a channel.
pub(crate) fn release_channel_usage(sql: &mut dyn Sql, channel: &str) -> Result<(), Error> {
    let select = "SELECT job.owner, CAST(sum(job.bytes) AS BIGINT)
        FROM job JOIN queue ON queue.id = job.queue
        WHERE job.channel = $1 AND queue.name = $2 AND job.owner IS NOT NULL
        GROUP BY job.owner";
    for (owner, bytes) in sql.query::<(String, i64)>(select, &[&channel, &QUEUE])? {
        charge(sql, &owner, -bytes)?;
    }
    Ok(())
}

/// Returns the text that replaces the opening brace of a job's metadata in order to add a
/// `principal` field.
fn principal_prefix(principal: &Principal) -> String {
    format!(r#"{{"principal":{},"#, principal.to_json())
}
