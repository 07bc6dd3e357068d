//! Applies the buffered writes of persistent MQTT sessions to the database, enforcing the queue
//! quotas.

use super::super::quota;
use super::buffer::{EnqueueBatch, QueueProgress, Redelivery, SessionWrite};
use super::index::SessionTarget;
use super::record::{SessionJob, job_key};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Login, Principal};
use hubbub_shared::protocol::limits::{Limits, MAX_SESSION_MESSAGES};
use hubbub_store::repository::mqtt::redeliveries;
use hubbub_store::repository::mqtt::session_queue::{self, Occupancy, Writes};
use hubbub_store::repository::mqtt::sessions::{self, Mutation, SessionId};
use hubbub_store::{Error, Sql};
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
    sql: &mut dyn Sql,
    writes: &[SessionWrite],
    limits: &Limits,
) -> Result<HashSet<i64>, Error> {
    let packet_ids: Vec<_> = writes
        .iter()
        .filter_map(SessionWrite::as_packet_ids)
        .collect();
    let mut stale_tokens = sessions::apply_packet_ids(sql, &packet_ids)?;
    let mut full_queues = HashSet::new();
    let mut queues = BTreeMap::<SessionId, Writes<'_>>::new();
    // Each payload is decoded once for all its targets.
    let payloads = writes.iter().map(|write| match write {
        SessionWrite::Enqueue(batch) => batch
            .messages
            .iter()
            .map(|(.., message)| message.to_bytes())
            .collect(),
        _ => Vec::new(),
    });
    let payloads: Vec<Vec<Cow<'_, [u8]>>> = payloads.collect();

    let mut added = Vec::new();
    let mut updated = Vec::new();
    let mut deletions = Vec::new();
    for (write, payloads) in writes.iter().zip(&payloads) {
        match write {
            SessionWrite::Enqueue(batch) => {
                if let Some((fence, changes)) = &batch.packet_ids {
                    // If the publisher's session was taken over, skip the batch. The new connection
                    // has not loaded these packet IDs, so it will publish the messages when the
                    // client retransmits them.
                    if !sessions::apply(sql, *fence, changes)? {
                        stale_tokens.insert(fence.token);
                        continue;
                    }
                }
                for target in &batch.targets {
                    added.extend(
                        encode_batch(batch, payloads, target)
                            .map(|encoded| (target.session.fence.session, encoded)),
                    );
                }
            }
            SessionWrite::Progress(fence, progress) => {
                let encode = |entry| {
                    (
                        fence.session,
                        SessionJob::from_entry(entry, Some(fence.token)),
                    )
                };
                added.extend(progress.add.iter().map(encode));
                updated.extend(progress.update.iter().map(encode));
                let removed = progress.remove.iter().map(|id| job_key(*id));
                queues
                    .entry(fence.session)
                    .or_default()
                    .remove
                    .extend(removed);
            }
            SessionWrite::Redeliver(Redelivery {
                entries,
                principal,
                owner,
                dropped,
            }) => {
                let encoded: Vec<_> = entries
                    .iter()
                    .map(|entry| SessionJob::from_entry(entry, None))
                    .collect();
                let jobs: Vec<_> = encoded.iter().map(SessionJob::as_new_job).collect();
                let fits = |occupancy: &Occupancy, bytes| is_within_quota(occupancy, bytes, limits);
                let added = redeliveries::add(sql, *owner, principal, &jobs, fits)?;
                dropped.store(jobs.len() - added, Ordering::Relaxed);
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
        queues
            .entry(*session)
            .or_default()
            .add
            .push(encoded.as_new_job());
    }
    for (session, encoded) in &updated {
        queues
            .entry(*session)
            .or_default()
            .update
            .push((&encoded.key, &encoded.metadata));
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

/// Encodes a batch for one target's queue. `payloads` holds the decoded payload of each message.
fn encode_batch<'a>(
    batch: &'a EnqueueBatch,
    payloads: &'a [Cow<'a, [u8]>],
    target: &'a SessionTarget,
) -> impl Iterator<Item = SessionJob<'a>> {
    let filter = &target.route().filter;
    let group = target.group.as_deref();
    batch
        .messages
        .iter()
        .zip(payloads)
        .map(move |((id, attrs, message), payload)| {
            let content = Some((&*batch.channel, message, Cow::Borrowed(&**payload)));
            SessionJob::new(
                (*id, filter.number),
                filter.delivery(attrs),
                content,
                group,
                None,
            )
        })
}

/// Queues for redelivery the shared-subscription messages addressed to `deleted` sessions.
///
/// A peer can delete a session while this server still has messages buffered for it.
fn redeliver_orphans(
    sql: &mut dyn Sql,
    writes: &[SessionWrite],
    payloads: &[Vec<Cow<'_, [u8]>>],
    deleted: &HashSet<SessionId>,
    limits: &Limits,
) -> Result<(), Error> {
    let mut add = |login: Option<&Login>, owner: Tenant, encoded: Vec<SessionJob<'_>>| {
        let jobs = encoded
            .iter()
            .map(SessionJob::as_new_job)
            .filter(|job| job.metadata.starts_with(redeliveries::REDELIVERABLE_PREFIX));
        let jobs: Vec<_> = jobs.collect();
        if jobs.is_empty() {
            return Ok(());
        }
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        let fits = |occupancy: &Occupancy, bytes| is_within_quota(occupancy, bytes, limits);
        redeliveries::add(sql, owner, principal, &jobs, fits).map(drop)
    };

    for (write, payloads) in writes.iter().zip(payloads) {
        match write {
            SessionWrite::Progress(
                fence,
                QueueProgress {
                    add: entries,
                    subscriber: Some((login, owner)),
                    ..
                },
            ) if deleted.contains(&fence.session) => {
                add(
                    login.as_deref(),
                    *owner,
                    entries
                        .iter()
                        .map(|entry| SessionJob::from_entry(entry, None))
                        .collect(),
                )?;
            }
            SessionWrite::Enqueue(batch) => {
                for target in batch.targets.iter().filter(|target| {
                    target.group.is_some() && deleted.contains(&target.session.fence.session)
                }) {
                    let encoded = encode_batch(batch, payloads, target);
                    add(
                        Some(&target.session.login),
                        target.session.owner,
                        encoded.collect(),
                    )?;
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
    sql: &mut dyn Sql,
    writes: &[SessionWrite],
    mut full_queues: HashSet<SessionId>,
) -> Result<(), Error> {
    for write in writes {
        let SessionWrite::Enqueue(batch) = write else {
            continue;
        };
        for SessionTarget { session, .. } in batch
            .targets
            .iter()
            .filter(|target| full_queues.remove(&target.session.fence.session))
        {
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
    let owner = occupancy.owner;
    occupancy.total_bytes + bytes <= capacity
        && owner.may_hold(
            occupancy.owner_bytes + bytes,
            occupancy.total_bytes,
            capacity,
        )
}
