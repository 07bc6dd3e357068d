//! Tasks that publish scheduled messages when they are due. They also delete the schedules of
//! senders whose credentials have been revoked. The tasks run on every server.
//!
//! Each schedule is a job in a database queue. A server claims the job with a time-limited lease,
//! publishes the message and deletes the job. For a durable channel, the last two steps are one
//! transaction, so the message is published exactly once. Any other message is published again if
//! the server fails between those steps. A schedule that is rejected is deleted only after the
//! admins have been alerted.

use super::timers::Schedule;
use crate::context::Server;
use crate::paging::alerts::transition::requested_priority;
use futures::future::{Either, select};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Principal, escaped_len};
use hubbub_net::rt;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::queue::consumer::Consumer;
use hubbub_store::queue::{self, ClaimLimits, Job, Lease};
use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long to delay overdue messages after startup, so that subscribers can reconnect first.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// The rate limit for messages that fall due together, chosen so that subscribers can keep up.
const BYTES_PER_SECOND: f64 = 10e6;
/// The limits for one batch of claimed jobs. They are low enough that the whole batch is published
/// well before its lease expires, even if escaping makes the payloads six times larger.
const CLAIM: ClaimLimits = ClaimLimits {
    max_jobs: 256,
    max_bytes: 1 << 20,
    lease_duration: Duration::from_secs(10),
};
/// The retry delay when a capacity limit rejects the message or its channel.
const RETRY_WHEN_FULL: Duration = Duration::from_secs(60);
/// The retry delay after a database error.
const RETRY_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// A due schedule that is deleted instead of published.
pub(crate) struct Rejection {
    lease: Lease,
    /// `None` if the schedule cannot be decoded.
    pub sender: Option<Principal>,
    pub channel: String,
    /// A clause that follows "because". It reveals neither the message nor its channel.
    pub reason: &'static str,
    /// The priority of the alert that the message would have opened, if any.
    pub alert_priority: Option<u8>,
}

/// Publishes messages when they are due, until the server drains.
pub(crate) async fn publish_due(server: Arc<Server>) {
    let timers = &server.schedules.timers;
    let next_due = timers.query(Tenant::default().id, queue::next_due).await;
    if next_due.is_ok_and(|next| next.flatten().is_some_and(|next| next < STARTUP_GRACE)) {
        rt::sleep(STARTUP_GRACE).await;
    }

    let consumer = timers.consumer();
    let mut stop = pin!(server.drain_requested());
    while let Either::Right((due, _)) = select(stop.as_mut(), pin!(consumer.claim(CLAIM))).await {
        // Refresh the ACL cache first, because a sender's credentials may be newer than the cache.
        // If the refresh fails, the leases expire and the jobs are claimed again.
        if server.accounts.acl.refresh().await.is_ok() {
            let (schedules, corrupt) = decode(due);
            publish(&server, &consumer, schedules).await;
            discard(&server, &consumer, corrupt).await;
        }
    }
}

/// Deletes the schedules of senders whose credentials have been revoked, retrying until that
/// succeeds.
///
/// ACL changes that wait for this cleanup complete when `waiters` is dropped, which happens after
/// the first attempt.
pub(crate) async fn delete_revoked(server: Arc<Server>, waiters: impl Send) {
    let mut result = server.delete_revoked_schedules().await;
    drop(waiters);
    while result.is_err() {
        rt::sleep(POLL_INTERVAL).await;
        result = server.delete_revoked_schedules().await;
    }
}

fn alert_priority(schedule: &Schedule) -> Option<u8> {
    let headers = schedule.message.item().headers;
    let opens_alert = AlertState::from_headers(headers) == Some(AlertState::Open);
    opens_alert.then(|| requested_priority(&Headers::trusted(headers)))
}

/// Returns the schedules of the claimed jobs, and a rejection for each job that is corrupt.
fn decode(jobs: Vec<Job>) -> (Vec<(Lease, Schedule)>, Vec<Rejection>) {
    let mut schedules = Vec::new();
    let mut corrupt = Vec::new();
    for job in jobs {
        let lease = job.lease;
        let channel = job.channel.clone().unwrap_or_default();
        match Schedule::from_job(job) {
            Ok(schedule) => schedules.push((lease, schedule)),
            Err(error) => {
                log::error!(
                    job = lease.job, channel = channel.as_str();
                    "cannot decode scheduled message: {error}"
                );
                corrupt.push(Rejection {
                    lease,
                    sender: None,
                    channel,
                    reason: "it was damaged in the database",
                    alert_priority: None,
                });
            }
        }
    }
    (schedules, corrupt)
}

/// Publishes the claimed schedules, pausing so that subscribers can drain their outboxes.
async fn publish(server: &Server, consumer: &Consumer, due: Vec<(Lease, Schedule)>) {
    let mut due = due.into_iter().peekable();
    while due.peek().is_some() {
        server.writer.input_gate.wait().await;
        let mut turn = server.writer.turn();
        let mut bytes = 0;
        let mut publishes = Vec::new();
        while let Some((lease, schedule)) =
            due.next_if(|_| bytes <= server.broker.limits.max_queue / 8)
        {
            let item = schedule.message.item();
            bytes += escaped_len(&item.payload.to_str()) + item.headers.map_or(0, escaped_len);
            let publish = server.publish_scheduled(&schedule, lease, &mut turn);
            publishes.push((lease, schedule, publish));
            turn.yield_if_needed().await;
        }
        turn.finish().await;

        let mut rejected = Vec::new();
        let mut over_capacity = Vec::new();
        let mut storage_failed = Vec::new();
        for (lease, schedule, publish) in publishes {
            let published = match publish {
                Ok(publish) => publish.await,
                Err(error) => Err(error),
            };
            let Err(error) = published else {
                continue;
            };
            log_failure(&schedule, &error);
            match error.code {
                Code::TooMany => over_capacity.push(lease),
                Code::Storage => storage_failed.push(lease),
                code => rejected.push(Rejection {
                    lease,
                    sender: Some(schedule.value.sender.principal()),
                    channel: schedule.channel.clone(),
                    reason: match code {
                        Code::NotAllowed => "its sender may no longer write there",
                        _ => "the channel did not accept it",
                    },
                    alert_priority: alert_priority(&schedule),
                }),
            }
        }

        discard(server, consumer, rejected).await;
        // Errors can be ignored: the leases then expire, and the jobs are claimed again.
        let _ = consumer.nack(over_capacity, RETRY_WHEN_FULL).await;
        let _ = consumer.nack(storage_failed, RETRY_AFTER_FAILURE).await;
        rt::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
    }
}

/// Alerts the admins to the first rejected schedule of each sender, and then deletes all of them.
/// If either step fails, the leases expire and the jobs are claimed again.
async fn discard(server: &Server, consumer: &Consumer, rejections: Vec<Rejection>) {
    let mut senders = HashSet::new();
    for rejection in &rejections {
        let is_first = senders.insert(rejection.sender.as_ref().map(Principal::namespace));
        if is_first && server.report_rejected_schedule(rejection).await.is_err() {
            return;
        }
    }
    let leases = rejections.iter().map(|rejection| rejection.lease).collect();
    let _ = consumer.ack(leases).await;
}

fn log_failure(schedule: &Schedule, error: &ProtocolError) {
    let will_retry = matches!(error.code, Code::TooMany | Code::Storage);
    log::warn!(
        id:% = schedule.value.id, channel = schedule.channel.as_str(), from = schedule.value.from.as_str(),
        sender:% = schedule.value.sender.principal(), will_retry;
        "cannot publish scheduled message: {error}"
    );
}
