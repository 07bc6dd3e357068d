//! Passes the unacknowledged messages of a shared subscription to another member when a session ends (MQTT 5.0, section 4.8.2).
//!
//! They go through one durable queue, which any server consumes. A persistent session's messages move there in the transaction
//! that deletes it, and those of other sessions through the write-behind buffer.

use super::super::buffer::{Redelivery, Write};
use super::super::filter::{Filter, Parsed};
use super::super::message::{self, Terms};
use super::super::queue::{Entry, Group};
use super::super::session::{Session, STORED};
use super::super::{quota, record};
use super::timers::CLAIM;
use super::{Mqtt, Runtime};
use crate::engine::Hint;
use crate::rt;
use hubbub_hub::{Accepted, Batch, Item, Now, Principal, Run};
use hubbub_shared::limits::MAX_SHARED_ATTEMPTS;
use hubbub_store::repository::queue::Job;
use hubbub_store::repository::redeliveries;
use std::sync::atomic::AtomicUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a claim that has filled a member's queue by half, so that one slow member does not bring down the next.
/// A guess.
const BACKPRESSURE: Duration = Duration::from_millis(100);
/// The delay before a job is claimed again. A guess.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often a job is claimed while no member can be reached. A guess at a minute, in which links return.
const MAX_CLAIMS: u32 = 30;

/// The result of passing on one message.
enum Outcome {
    /// A connected member has it, or nobody is to get it.
    Done,
    /// It is on its way into the queue of an absent member. See [`Mqtt::dispatch_to_absent`].
    Storing(async_channel::Receiver<()>),
    /// A member may exist, but cannot be reached now.
    Unreachable,
}

impl Mqtt {
    /// Queues the entries that an ended session has only in memory.
    pub(super) fn queue_redelivery(&self, session: &Session, batch: &mut Batch) {
        let entries = session.take_redeliverable();
        if entries.is_empty() || self.runtime.get().is_none() {
            return;
        }
        batch.worked(entries.iter().map(Entry::bytes).sum());
        if self.buffer.bytes() > quota::capacity(&self.server.hub.limits) / 2 {
            return self.log_dropped(entries.len(), "the database does not keep up");
        }

        let client = &session.client;
        let redelivery = Redelivery {
            entries,
            principal: client.principal().to_json(),
            owner: client.tenant().to_string(),
            dropped: AtomicUsize::new(0),
        };
        self.buffer.push(Write::Redeliver(redelivery), batch.now.instant);
    }

    /// Logs that so many `messages` go to no other member, unless there are none.
    pub(super) fn log_dropped(&self, messages: usize, reason: &str) {
        if messages == 0 {
            return;
        }
        if let Some(left_out) = self.log_limit.lock().one_more(Instant::now()) {
            log::warn!(messages, reason, left_out; "dropped unacknowledged messages of a shared subscription");
        }
    }

    /// Makes this server look at the queue before its next poll.
    pub(super) fn wake_redelivery(&self) {
        self.runtime().engine.hints.notify_local(&Hint::NamedQueue(redeliveries::QUEUE.to_owned()));
    }

    /// Consumes the queue until the server drains.
    pub(super) async fn redeliver(self: Arc<Self>) {
        let Runtime { engine, writer, .. } = self.runtime();
        let consumer = engine.queue(redeliveries::QUEUE).consumer();
        loop {
            let jobs = consumer.claim(CLAIM).await;
            let leases = || jobs.iter().map(|job| job.lease).collect();
            // The index must not offer the ended session as an absent member.
            if self.buffer.sync().await.is_err() {
                let _ = consumer.nack(leases(), RETRY_DELAY).await;
                continue;
            }
            if writer.hub.is_draining() {
                let _ = consumer.nack(leases(), Duration::ZERO).await;
                return;
            }

            let (mut batch, mut is_pressed, mut outcomes) = (Batch::new(Now::read()), false, Vec::new());
            for job in &jobs {
                outcomes.push(self.redeliver_job(job, &mut batch));
                is_pressed |= batch.pressed;
                writer.pace(&mut batch).await;
            }
            writer.finish(batch).await;

            let (mut done, mut failed, mut abandoned) = (Vec::new(), Vec::new(), 0);
            for (job, outcome) in jobs.iter().zip(outcomes) {
                let has_failed = match outcome {
                    Outcome::Done => false,
                    Outcome::Storing(refusals) => refusals.recv().await.is_ok(),
                    Outcome::Unreachable => {
                        abandoned += usize::from(job.attempts >= MAX_CLAIMS);
                        job.attempts < MAX_CLAIMS
                    }
                };
                if has_failed {
                    failed.push(job.lease);
                } else {
                    done.push(job.lease);
                }
            }
            self.log_dropped(abandoned, "no member can be reached");

            // If these fail, the jobs are claimed again when their leases expire.
            let _ = engine.store.transact_relaxed(move |sql| redeliveries::ack(sql, &done)).await;
            let _ = consumer.nack(failed, RETRY_DELAY).await;
            if is_pressed {
                rt::sleep(BACKPRESSURE).await;
            }
        }
    }

    fn redeliver_job(&self, job: &Job, batch: &mut Batch) -> Outcome {
        let Some((entry, principal)) = record::decode_redelivery(job) else { return Outcome::Done };
        batch.worked(STORED + entry.bytes());
        let (Some(group), Some(message)) = (entry.group, entry.message) else { return Outcome::Done };
        let (channel, mut draft) = *message;
        let terms = Terms::of(draft.headers.as_json());
        if terms.expires_ms <= batch.now.unix_ms {
            return Outcome::Done;
        }

        // A message that has only waited behind others has not failed.
        let attempts = terms.attempts.unwrap_or(0).saturating_add(u8::from(entry.delivery.packet != 0));
        if attempts >= MAX_SHARED_ATTEMPTS {
            self.log_dropped(1, "too many members have left it unacknowledged");
            return Outcome::Done;
        }
        message::set_attempts(&mut draft, attempts);

        // Members whose rights are unchanged come first. Those with the rights of the ended session may have moved.
        let items = [draft.item()];
        let outcome = self.pass_to_group(&channel, &items, &group.name, batch).or_else(|| {
            let name = self.current_name(&group, principal, &channel).filter(|name| **name != *group.name)?;
            self.pass_to_group(&channel, &items, &name, batch)
        });
        match outcome {
            Some(outcome) => outcome,
            None if self.is_shared && self.server.cluster.may_lack_servers(batch.now) => Outcome::Unreachable,
            // The group has ended.
            None => Outcome::Done,
        }
    }

    /// Returns the internal name that a group has under the current rights of a principal.
    fn current_name(&self, group: &Group, principal: Principal, channel: &str) -> Option<Arc<str>> {
        let Parsed { group: name, pattern, parent } = Filter::new(&group.filter, 0, 0).parse().ok()?;
        let pattern = parent.filter(|parent| parent.as_str() == channel).unwrap_or(pattern);
        Some(self.server.queue_group(Some(&self.server.access.login(principal)), &pattern, &name?))
    }

    /// Delivers a message to a connected member, or else queues it for an absent one. Returns `None` if there is neither.
    fn pass_to_group(
        &self,
        channel: &str,
        items: &[Item<'_>; 1],
        group: &str,
        batch: &mut Batch,
    ) -> Option<Outcome> {
        let (hub, at) = (&self.server.hub, batch.stamp);
        let first_id = hub.channels.history.next_id(batch.now.unix_ms, 1);
        let run = Run {
            channel,
            origin: &hub.origin,
            from: &hub.name,
            at: &at,
            // It is in no history. Its count of attempts distinguishes it from a transient message.
            first_seq: 0,
            first_id,
            items,
            once: &[],
            previous: 0,
        };
        match hub.channels.redeliver(&run, group, batch) {
            Ok(true) => Some(Outcome::Done),
            Ok(false) => {
                let run = Accepted { channel, first_id, items, publisher: None, receipt: None };
                self.dispatch_to_absent(&run, group, batch).map(Outcome::Storing)
            }
            Err(_) => Some(Outcome::Unreachable),
        }
    }
}
