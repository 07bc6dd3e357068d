//! Applies the buffered writes of persistent MQTT sessions to the database, enforcing the queue
//! quotas.

use super::super::quota;
use super::buffer::{EnqueueBatch, SessionWrite};
use super::index::SessionTarget;
use super::record::{SessionJob, job_key};
use crate::queue::QueueEntry;
use hubbub_app::mqtt::db::redeliveries;
use hubbub_app::mqtt::db::session_queue::{self, Occupancy, Writes};
use hubbub_app::mqtt::db::sessions::{self, Mutation, SessionId};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Login, Principal};
use hubbub_shared::protocol::limits::{Limits, MAX_SESSION_MESSAGES};
use hubbub_store::{Error, Transaction};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;

/// The size from which a queue counts as long.
///
/// New messages are dropped once all queues together reach three quarters of the capacity. For a
/// long queue of an offline client, the threshold is one half, so that abandoned sessions do not
/// crowd out active ones.
const LONG_QUEUE_BYTES: usize = 64 << 10;

/// Applies `writes` and returns the fencing tokens that turned out to be stale. Runs on the store's
/// writer thread.
pub(super) fn commit(
    sql: &mut dyn Transaction,
    writes: &[SessionWrite],
    limits: &Limits,
) -> Result<HashSet<i64>, Error> {
    let packet_ids = Vec::from_iter(writes.iter().filter_map(SessionWrite::as_packet_ids));
    let mut stale_tokens = sessions::apply_packet_ids(sql, &packet_ids)?;
    let mut full_queues = HashSet::new();
    let mut queues = BTreeMap::<SessionId, Writes<'_>>::new();
    // Each payload is decoded once for all its targets.
    let payloads: Vec<_> = writes.iter().map(decode_payloads).collect();

    let mut added = Vec::new();
    let mut updated = Vec::new();
    let mut deletions = Vec::new();
    for (write, payloads) in writes.iter().zip(&payloads) {
        match write {
            SessionWrite::Enqueue(batch) => {
                // If the publisher's session was taken over, skip the batch. The new connection has
                // not loaded these packet IDs, so it will publish the messages when the client
                // retransmits them.
                if let Some((fence, changes)) = &batch.packet_ids
                    && !sessions::apply(sql, *fence, changes)?
                {
                    stale_tokens.insert(fence.token);
                    continue;
                }
                for target in &batch.targets {
                    let jobs = encode_batch(batch, payloads, target);
                    added.extend(jobs.map(|job| (target.session.fence.session, job)));
                }
            }
            SessionWrite::Progress(fence, progress) => {
                let id = fence.session;
                let encode = |entry| (id, SessionJob::from_entry(entry, Some(fence.token)));
                added.extend(progress.add.iter().map(encode));
                updated.extend(progress.update.iter().map(encode));
                let removed = progress.remove.iter().map(|entry| job_key(*entry));
                queues.entry(id).or_default().remove.extend(removed);
            }
            SessionWrite::Redeliver(redelivery) => {
                let jobs = encode_entries(&redelivery.entries);
                let dropped =
                    redeliver(sql, redelivery.owner, &redelivery.principal, &jobs, limits)?;
                redelivery.dropped.store(dropped, Ordering::Relaxed);
            }
            SessionWrite::Change(..) if write.as_packet_ids().is_some() => {}
            // Defer deletions until the queues are updated, because deleting a session redelivers
            // the messages left in its queue.
            SessionWrite::Change(_, fence, changes, _)
                if changes.iter().any(Mutation::is_deletion) =>
            {
                deletions.push((*fence, changes));
            }
            SessionWrite::Change(_, fence, changes, _) => {
                if !sessions::apply(sql, *fence, changes)? {
                    stale_tokens.insert(fence.token);
                }
            }
        }
    }

    for (session, encoded) in &added {
        let queue = queues.entry(*session).or_default();
        queue.add.push(encoded.as_new_job());
    }
    for (session, encoded) in &updated {
        let queue = queues.entry(*session).or_default();
        queue.update.push((&encoded.key, &encoded.metadata));
    }

    let deleted = session_queue::write(sql, &queues, |session, occupancy, job| {
        let fits = has_capacity(occupancy, job.bytes(), limits);
        if !fits {
            full_queues.insert(session);
        }
        fits
    })?;

    if !deleted.is_empty() {
        redeliver_orphans(sql, writes, &payloads, &deleted, limits)?;
    }
    if !full_queues.is_empty() {
        report_dropped(sql, writes, full_queues)?;
    }

    for (fence, changes) in deletions {
        if !sessions::apply(sql, fence, changes)? {
            stale_tokens.insert(fence.token);
        }
    }
    Ok(stale_tokens)
}

/// Returns the decoded payload of each message that `write` enqueues.
fn decode_payloads(write: &SessionWrite) -> Vec<Cow<'_, [u8]>> {
    let SessionWrite::Enqueue(batch) = write else {
        return Vec::new();
    };
    batch
        .messages
        .iter()
        .map(|(.., message)| message.to_bytes())
        .collect()
}

/// Encodes a batch for one target's queue. `payloads` holds the decoded payload of each message.
fn encode_batch<'a>(
    batch: &'a EnqueueBatch,
    payloads: &'a [Cow<'a, [u8]>],
    target: &'a SessionTarget,
) -> impl Iterator<Item = SessionJob<'a>> {
    let filter = &target.route.filter;
    let group = target.group.as_deref();
    std::iter::zip(&batch.messages, payloads).map(move |((id, attrs, message), payload)| {
        let content = Some((&*batch.channel, message, Cow::Borrowed(&**payload)));
        let delivery = filter.delivery(attrs);
        SessionJob::new((*id, filter.number), delivery, content, group, None)
    })
}

/// Encodes entries that no connection has in memory any more.
fn encode_entries(entries: &[QueueEntry]) -> Vec<SessionJob<'_>> {
    Vec::from_iter(entries.iter().map(|it| SessionJob::from_entry(it, None)))
}

/// Adds messages to the redelivery queue. Returns the number that exceed the quota of `owner`.
fn redeliver(
    sql: &mut dyn Transaction,
    owner: Tenant,
    principal: &Principal,
    encoded: &[SessionJob<'_>],
    limits: &Limits,
) -> Result<usize, Error> {
    let jobs: Vec<_> = encoded.iter().map(SessionJob::as_new_job).collect();
    let fits = |occupancy: &Occupancy, bytes| is_within_quota(occupancy, bytes, limits);
    Ok(jobs.len() - redeliveries::add(sql, owner, principal, &jobs, fits)?)
}

/// Queues for redelivery the shared-subscription messages addressed to `deleted` sessions.
///
/// A peer can delete a session while this server still has messages buffered for it.
fn redeliver_orphans(
    sql: &mut dyn Transaction,
    writes: &[SessionWrite],
    payloads: &[Vec<Cow<'_, [u8]>>],
    deleted: &HashSet<SessionId>,
    limits: &Limits,
) -> Result<(), Error> {
    let mut add = |login: Option<&Login>, owner: Tenant, mut jobs: Vec<SessionJob<'_>>| {
        jobs.retain(|job| job.metadata.starts_with(redeliveries::REDELIVERABLE_PREFIX));
        if jobs.is_empty() {
            return Ok(());
        }
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        redeliver(sql, owner, principal, &jobs, limits).map(drop)
    };

    for (write, payloads) in writes.iter().zip(payloads) {
        match write {
            SessionWrite::Progress(fence, progress) if deleted.contains(&fence.session) => {
                if let Some((login, owner)) = &progress.subscriber {
                    add(login.as_deref(), *owner, encode_entries(&progress.add))?;
                }
            }
            SessionWrite::Enqueue(batch) => {
                for target in &batch.targets {
                    let session = &target.session;
                    if target.group.is_some() && deleted.contains(&session.fence.session) {
                        let jobs = encode_batch(batch, payloads, target).collect();
                        add(Some(&session.login), session.owner, jobs)?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Records that the sessions in `full_queues` have dropped messages.
///
/// If such a session is connected, its server then disconnects it. The warning is logged only once
/// each time that a session is offline.
fn report_dropped(
    sql: &mut dyn Transaction,
    writes: &[SessionWrite],
    mut full_queues: HashSet<SessionId>,
) -> Result<(), Error> {
    for write in writes {
        let SessionWrite::Enqueue(batch) = write else {
            continue;
        };
        for SessionTarget { session, .. } in &batch.targets {
            if !full_queues.remove(&session.fence.session) {
                continue;
            }
            session_queue::record_overflow(sql, session.fence.session)?;
            if !session.has_warned.swap(true, Ordering::Relaxed) {
                log::warn!(
                    client = &*session.name;
                    "MQTT session queue is full; dropping new messages"
                );
            }
        }
    }
    // The remaining sessions are connected to this server, and still have the unstored messages in
    // memory.
    for session in full_queues {
        log::debug!(session; "MQTT session queue is full; cannot store in-flight messages");
    }
    Ok(())
}

/// Returns `true` if a session's queue can accept a message of `bytes`.
fn has_capacity(occupancy: &Occupancy, bytes: usize, limits: &Limits) -> bool {
    // A connected client has the same limit as for its in-memory queue.
    let fits = if occupancy.is_attached {
        occupancy.queue.bytes < 2 * limits.max_queue
    } else {
        occupancy.queue.jobs < MAX_SESSION_MESSAGES && occupancy.queue.bytes < limits.max_queue
    };
    fits && is_within_quota(occupancy, bytes, limits)
}

/// Returns `true` if `bytes` more fit within both the total queue capacity and the owner's share of
/// it.
fn is_within_quota(occupancy: &Occupancy, bytes: usize, limits: &Limits) -> bool {
    let quarters = if occupancy.is_attached || occupancy.queue.bytes + bytes < LONG_QUEUE_BYTES {
        3
    } else {
        2
    };
    let capacity = quota::capacity(limits) / 4 * quarters;
    let total = occupancy.total_bytes;
    let own = occupancy.owner_bytes + bytes;
    total + bytes <= capacity && occupancy.owner.may_hold(own, total, capacity)
}
