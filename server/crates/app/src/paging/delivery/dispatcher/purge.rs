//! Empties the queues of deleted destinations. What waited for a route becomes a dead letter, as if
//! the route had given up on it.

use super::CLEANUP_BATCH;
use crate::paging::alerts;
use crate::paging::delivery::db::destinations::{self, DestinationId, LEASE_DURATION, PURGE_QUEUE};
use crate::paging::delivery::job::DeliveryJob;
use crate::paging::health::watchdog;
use crate::queues;
use crate::queues::job::{Envelope, JobFailure};
use hubbub_store::queue::{self, ClaimLimits, envelope};
use hubbub_store::{Error, HubLock, Store};
use std::sync::Arc;

/// Runs the timers of [`PURGE_QUEUE`], a batch of jobs at a time. Never returns.
pub(super) async fn purge_deleted_destinations(store: Arc<Store>) {
    let consumer = store.queue(PURGE_QUEUE).consumer().for_paging();
    let limits = ClaimLimits {
        max_jobs: 1,
        max_bytes: 0,
        lease_duration: LEASE_DURATION,
    };
    loop {
        for timer in consumer.claim(limits).await {
            let destination = timer.key.and_then(|key| key.parse().ok()).unwrap_or(0);
            let purge = store.transact_without_fsync(move |sql| {
                let sql = sql.lock_hub()?;
                let source = &timer.metadata;
                let keeps_backlog = !source.is_empty() && source != watchdog::SOURCE;
                let has_more = keeps_backlog && dead_letter_backlog(sql, destination, source)?;
                if !has_more && queue::purge(sql, destination, CLEANUP_BATCH)? {
                    queue::ack(sql, &[timer.lease])
                } else {
                    queue::release(sql, &[timer.lease])
                }
            });
            // After an error, the timer fires again when its lease expires.
            let _ = purge.await;
        }
    }
}

/// Makes dead letters of the oldest jobs of a route from `source`. Returns `true` if it may have more.
fn dead_letter_backlog(
    sql: &mut dyn HubLock,
    route: DestinationId,
    source: &str,
) -> Result<bool, Error> {
    // The jobs are loaded with their payloads.
    const BATCH: usize = 64;

    let ids = destinations::oldest_jobs(sql, route, BATCH)?;
    for job in queue::load(sql, &ids)? {
        let has_channel = match DeliveryJob::of(&job).as_ref().and_then(DeliveryJob::alert) {
            Some(notice) => alerts::db::get(sql, notice.alert)?.is_some(),
            None => true,
        };
        let metadata = envelope::update(&job.metadata, |envelope: &mut Envelope| {
            envelope.failure = Some(JobFailure {
                group: format!("route-{route}"),
                pattern: source.to_owned(),
                reason: "the route was deleted".to_owned(),
                attempts: job.attempts,
            });
        });
        match metadata.filter(|_| has_channel) {
            Some(metadata) => queues::db::dead_letter(sql, job.lease.job, &metadata)?,
            None => queue::ack(sql, &[job.lease]).map(drop)?,
        }
    }
    Ok(ids.len() == BATCH)
}
