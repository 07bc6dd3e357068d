//! Turns buffered writes into statements, and applies the quotas of the queues.

use super::super::buffer::{Progress, Redelivery, Run, Write};
use super::super::index::Target;
use super::super::quota;
use super::super::record::{job_key, Encoded};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Login, Principal};
use hubbub_shared::limits::{Limits, MAX_SESSION_MESSAGES};
use hubbub_store::repository::redeliveries;
use hubbub_store::repository::session_queue::{self, Occupancy, Writes};
use hubbub_store::repository::sessions::{self, Change, SessionId};
use hubbub_store::{Error, Sql};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;

/// A queue of this many bytes is long. The long queues of absent clients may fill half of the capacity, and the others three
/// quarters, so that forgotten sessions do not keep out those in use. A guess.
const LONG_QUEUE: usize = 64 << 10;

/// Applies writes, and returns the stale tokens among them. It runs on the store's thread.
pub fn commit(sql: &mut dyn Sql, writes: &[Write], limits: &Limits) -> Result<HashSet<i64>, Error> {
    let (mut fenced, mut full) = (HashSet::new(), HashSet::new());
    let mut queues = BTreeMap::<SessionId, Writes<'_>>::new();
    // Each payload is decoded once for all its targets.
    let payloads = writes.iter().map(|write| match write {
        Write::Enqueue(run) => run.messages.iter().map(|(.., draft)| draft.to_bytes()).collect(),
        _ => Vec::new(),
    });
    let payloads: Vec<Vec<Cow<'_, [u8]>>> = payloads.collect();

    let (mut added, mut updated, mut deletions) = (Vec::new(), Vec::new(), Vec::new());
    for (write, payloads) in writes.iter().zip(&payloads) {
        match write {
            Write::Enqueue(run) => {
                if let Some((fence, changes)) = &run.packet_ids {
                    // The new connection has not loaded these packet ids, so it publishes the messages when they are resent.
                    if !sessions::apply(sql, *fence, changes)? {
                        fenced.insert(fence.token);
                        continue;
                    }
                }
                for target in &run.targets {
                    added.extend(
                        encode_run(run, payloads, target)
                            .map(|encoded| (target.session.fence.session, encoded)),
                    );
                }
            }
            Write::Progress(fence, progress) => {
                let encode = |entry| (fence.session, Encoded::of(entry, Some(fence.token)));
                added.extend(progress.add.iter().map(encode));
                updated.extend(progress.update.iter().map(encode));
                let removed = progress.remove.iter().map(|id| job_key(*id));
                queues.entry(fence.session).or_default().remove.extend(removed);
            }
            Write::Redeliver(Redelivery { entries, principal, owner, dropped }) => {
                let encoded: Vec<_> = entries.iter().map(|entry| Encoded::of(entry, None)).collect();
                let jobs: Vec<_> = encoded.iter().map(Encoded::job).collect();
                let admit = |now: &Occupancy<'_>, bytes| is_within_quota(now, bytes, limits);
                let added = redeliveries::add(sql, owner, principal, &jobs, admit)?;
                dropped.store(jobs.len() - added, Ordering::Relaxed);
            }
            // Deleting a session redelivers its remaining jobs, so its queue is updated first.
            Write::Change(_, fence, changes, _) if changes.iter().any(Change::is_deletion) => {
                deletions.push((*fence, changes));
            }
            Write::Change(_, fence, changes, _) => {
                if !sessions::apply(sql, *fence, changes)? {
                    fenced.insert(fence.token);
                }
            }
        }
    }

    for (session, encoded) in &added {
        queues.entry(*session).or_default().add.push(encoded.job());
    }
    for (session, encoded) in &updated {
        queues.entry(*session).or_default().update.push((&encoded.key, &encoded.metadata));
    }
    let gone = session_queue::write(sql, &queues, |session, occupancy, job| {
        let has_room = has_room(occupancy, job.bytes(), limits);
        full.extend((!has_room).then_some(session));
        has_room
    })?;
    if !gone.is_empty() {
        redeliver_orphans(sql, writes, &payloads, &gone, limits)?;
    }
    if !full.is_empty() {
        report_dropped(sql, writes, full)?;
    }
    for (fence, changes) in deletions {
        if !sessions::apply(sql, fence, changes)? {
            fenced.insert(fence.token);
        }
    }
    Ok(fenced)
}

/// Encodes the messages of a run for the queue of one target. `payloads` has the decoded payload of each.
fn encode_run<'a>(
    run: &'a Run,
    payloads: &'a [Cow<'a, [u8]>],
    target: &'a Target,
) -> impl Iterator<Item = Encoded<'a>> {
    let (filter, group) = (&target.route().filter, target.group.as_deref());
    run.messages.iter().zip(payloads).map(move |((id, terms, draft), payload)| {
        let content = Some((&*run.channel, draft, Cow::Borrowed(&**payload)));
        Encoded::new((*id, filter.number), filter.delivery(terms), content, group, None)
    })
}

/// Passes on the messages of shared subscriptions that were meant for sessions that are `gone`. Another server can end a session
/// while this one still buffers them.
fn redeliver_orphans(
    sql: &mut dyn Sql,
    writes: &[Write],
    payloads: &[Vec<Cow<'_, [u8]>>],
    gone: &HashSet<SessionId>,
    limits: &Limits,
) -> Result<(), Error> {
    let mut add = |login: Option<&Login>, owner: Tenant, encoded: Vec<Encoded<'_>>| {
        let jobs = encoded
            .iter()
            .map(Encoded::job)
            .filter(|job| job.metadata.starts_with(redeliveries::REDELIVERABLE));
        let jobs: Vec<_> = jobs.collect();
        if jobs.is_empty() {
            return Ok(());
        }
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        let principal = principal.to_json();
        let admit = |now: &Occupancy<'_>, bytes| is_within_quota(now, bytes, limits);
        redeliveries::add(sql, &owner.to_string(), &principal, &jobs, admit).map(drop)
    };

    for (write, payloads) in writes.iter().zip(payloads) {
        match write {
            Write::Progress(fence, Progress { add: entries, member: Some((login, owner)), .. })
                if gone.contains(&fence.session) =>
            {
                add(
                    login.as_deref(),
                    *owner,
                    entries.iter().map(|entry| Encoded::of(entry, None)).collect(),
                )?;
            }
            Write::Enqueue(run) => {
                for target in run
                    .targets
                    .iter()
                    .filter(|it| it.group.is_some() && gone.contains(&it.session.fence.session))
                {
                    let encoded = encode_run(run, payloads, target);
                    add(Some(&target.session.login), target.session.owner, encoded.collect())?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reports that `full` queues have dropped messages. A connected client is closed, and the log warns once per absence.
fn report_dropped(sql: &mut dyn Sql, writes: &[Write], mut full: HashSet<SessionId>) -> Result<(), Error> {
    for write in writes {
        let Write::Enqueue(run) = write else { continue };
        for Target { session, .. } in run.targets.iter().filter(|it| full.remove(&it.session.fence.session)) {
            session_queue::record_overflow(sql, session.fence.session)?;
            if !session.has_warned.swap(true, Ordering::Relaxed) {
                log::warn!(client = &*session.name; "the queue of an MQTT session is full; new messages are dropped");
            }
        }
    }
    // The connections of the others still have these messages in memory.
    for session in full {
        log::debug!(session; "the queue of an MQTT session has no room for its messages in flight");
    }
    Ok(())
}

/// Returns whether a session's queue may take a message of `bytes`.
fn has_room(now: &Occupancy<'_>, bytes: usize, limits: &Limits) -> bool {
    // A connected client has the room that it would have in memory.
    let fits = if now.is_attached {
        now.queue.bytes < 2 * limits.max_queue
    } else {
        now.queue.jobs < MAX_SESSION_MESSAGES && now.queue.bytes < limits.max_queue
    };
    fits && is_within_quota(now, bytes, limits)
}

/// Returns whether `bytes` more fit into the capacity of all queues, and into the owner's share of it.
fn is_within_quota(now: &Occupancy<'_>, bytes: usize, limits: &Limits) -> bool {
    let quarters = if now.is_attached || now.queue.bytes + bytes < LONG_QUEUE { 3 } else { 2 };
    let capacity = quota::capacity(limits) / 4 * quarters;
    let owner = Tenant::parse(now.owner).unwrap_or_default();
    now.total_bytes + bytes <= capacity && owner.may_hold(now.owner_bytes + bytes, now.total_bytes, capacity)
}
