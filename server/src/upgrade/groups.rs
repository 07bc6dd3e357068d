//! Imports consumer groups from earlier versions, in which each server had its own queue per group.

use hubbub_engine::{Envelope, GroupJob};
use hubbub_hub::{Item, Principal};
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::migrate_stored_name;
use hubbub_shared::protocol::event::Message;
use hubbub_store::repository::groups::{self, GroupId};
use hubbub_store::{Error, Sql, Transaction};
use std::collections::HashMap;

/// The maximum number of jobs read per query. Each job may be as large as a megabyte.
const PAGE_ROWS: usize = 100;

/// Merges each group's per-server queues into one queue, and imports the group owners.
pub(super) fn import(sql: &mut dyn Transaction) -> Result<(), Error> {
    for row in sql.query(
        "SELECT id, group_name, pattern, start_ms, seen, server FROM legacy_queue ORDER BY id",
        &[],
    )? {
        let id: i64 = row.get(0)?;
        let name: &str = row.get(1)?;
        let pattern: &str = row.get(2)?;
        let group = match groups::find(sql, name, pattern)? {
            Some(group) => group,
            None => groups::create(sql, name, pattern, None, 0)?,
        };
        import_jobs(sql, id, group.queue)?;

        // The `seen` column marks the last message that was queued. After a crash, newer messages
        // exist only in the history, so schedule them to be copied into the queue.
        let after = row
            .get::<u64>(4)?
            .max(MessageId::last_before(row.get(3)?).hlc);
        groups::add_backfill(
            sql,
            &group,
            row.get(5)?,
            after,
            MessageId::hlc_at(clock::unix_ms()),
        )?;
        sql.execute("DELETE FROM legacy_job WHERE queue = $1", &[&id])?;
        sql.execute("DELETE FROM legacy_queue WHERE id = $1", &[&id])?;
    }
    import_owners(sql)
}

fn import_jobs(sql: &mut dyn Transaction, legacy_queue: i64, group: GroupId) -> Result<(), Error> {
    // The column `place` orders the jobs of a queue.
    let select = "SELECT place, attempt, message
        FROM legacy_job
        WHERE queue = $1 AND place > $2
        ORDER BY place LIMIT $3";
    let mut after = -1_i64;
    loop {
        let rows = sql.query(select, &[&legacy_queue, &after, &PAGE_ROWS])?;
        let Some(last) = rows.last() else {
            return Ok(());
        };
        after = last.get(0)?;

        let mut jobs = Vec::new();
        for row in &rows {
            match convert(row.get(2)?, row.get(1)?) {
                Some(job) => jobs.push(job),
                None => log::warn!("skipping a corrupt job from an earlier version"),
            }
        }
        GroupJob::enqueue(sql, &[group], &jobs)?;
    }
}

fn convert(message: &str, attempts: u32) -> Option<GroupJob> {
    let message: Message = serde_json::from_str(message).ok()?;
    let at_ms = chrono::DateTime::parse_from_rfc3339(&message.at)
        .ok()?
        .timestamp_millis();
    let Message {
        id,
        origin,
        seq,
        from,
        data,
        headers,
        reply,
        ..
    } = message;
    let item = Item {
        payload: Payload::Json(data.get()),
        headers: headers.as_json(),
        reply: reply.map(Into::into),
    };

    let envelope = Envelope {
        id: id?,
        origin,
        seq,
        at_ms,
        from,
        failure: None,
    };
    let mut job = GroupJob::encode(&migrate_stored_name(&message.channel), &envelope, item);
    (job.due_ms, job.attempts) = (Some(at_ms.min(clock::unix_ms())), attempts);
    Some(job)
}

/// Imports group owners from the `group/NAME/PATTERN` rows of the `access` table. Existing owners
/// are preserved.
fn import_owners(sql: &mut dyn Sql) -> Result<(), Error> {
    let rows = sql.query(
        "DELETE FROM access WHERE key LIKE 'group/%' RETURNING key, entry",
        &[],
    )?;
    if rows.is_empty() {
        return Ok(());
    }

    let mut entries = HashMap::<&str, Option<&str>>::new();
    for row in &rows {
        entries.insert(row.get(0)?, row.get(1)?);
    }
    for group in groups::all(sql)?
        .iter()
        .filter(|group| group.owner.is_none())
    {
        let key = format!("group/{}/{}", group.name, group.pattern);
        let Some(Some(entry)) = entries.get(key.as_str()) else {
            continue;
        };
        // Assign the group to the operator if its owner cannot be parsed, so that it does not
        // become open to everyone.
        let owner = serde_json::from_str(entry)
            .map_or(Principal::Operator, |Entry::GroupOwner(principal)| {
                principal
            });
        let owner = owner.to_json();
        groups::set_owner(sql, group.queue, Some(&owner))?;
    }
    Ok(())
}

#[derive(serde::Deserialize)]
enum Entry {
    GroupOwner(Principal),
}
