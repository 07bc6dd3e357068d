//! Redelivers the messages of a shared subscription to another member if a session ends without
//! acknowledging them (MQTT 5.0, section 4.8.2).
//!
//! The messages pass through a single durable job queue that any server can consume. A persistent
//! session's messages move there in the transaction that deletes the session. The messages of other
//! sessions go through the write-behind buffer.

use super::super::filter::TopicFilter;
use super::super::queue::{QueueEntry, SharedGroup};
use super::super::quota;
use super::super::session::{LiveSession, MESSAGE_COST};
use super::buffer::{Redelivery, SessionWrite};
use super::timers::CLAIM_LIMITS;
use super::{Mqtt, record};
use crate::codec::message::{self, MessageAttributes};
use hubbub_app::mqtt::db::redeliveries;
use hubbub_broker::{AcceptedBatch, Item, MessageBatch, Principal, TurnContext};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Position;
use hubbub_shared::names::RELAY_SENDER;
use hubbub_shared::protocol::limits::MAX_SHARED_ATTEMPTS;
use hubbub_store::hints::Hint;
use hubbub_store::queue::Job;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// How long redelivery pauses once a member's queue is half full. Without the pause, the backlog of
/// a slow member would overwhelm the member that inherits it.
const BACKPRESSURE_DELAY: Duration = Duration::from_millis(100);
/// The delay before a failed job is claimed again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of times that a job is claimed while no member is reachable. This gives other
/// servers about a minute to reconnect.
const MAX_CLAIMS: u32 = 30;

/// The result of redelivering one message.
enum RedeliveryOutcome {
    /// The message was delivered to a connected member, or discarded.
    Done,
    /// The message is being queued for an offline member. See [`Mqtt::dispatch_to_offline_member`].
    Storing(async_channel::Receiver<()>),
    /// A member may exist, but is currently unreachable.
    Unreachable,
}

impl Mqtt {
    /// Queues the shared-subscription messages that a terminated session has only in memory, so
    /// that they are redelivered.
    pub(super) fn queue_redelivery(&self, session: &LiveSession, turn: &mut TurnContext) {
        let entries = session.take_redeliverable();
        if entries.is_empty() {
            return;
        }
        turn.consume_budget(entries.iter().map(QueueEntry::bytes).sum());
        if self.buffer.bytes() > quota::capacity(&self.server.broker.limits) / 2 {
            return self.log_dropped(entries.len(), "the database cannot keep up");
        }

        let client = &session.client;
        let redelivery = Redelivery {
            entries,
            principal: client.principal(),
            owner: client.tenant(),
            dropped: AtomicUsize::new(0),
        };
        self.buffer
            .push(SessionWrite::Redeliver(redelivery), turn.now.instant);
    }

    /// Logs that `messages` were dropped instead of redelivered. Does nothing if the count is zero.
    pub(super) fn log_dropped(&self, messages: usize, reason: &str) {
        if messages == 0 {
            return;
        }
        if let Some(suppressed) = self.log_limit.lock().try_acquire(clock::now()) {
            log::warn!(
                messages, reason, suppressed;
                "dropped unacknowledged messages of a shared subscription"
            );
        }
    }

    /// Wakes this server's consumer of the redelivery queue, so that it checks for new jobs
    /// immediately.
    pub(super) fn wake_redelivery(&self) {
        let hint = Hint::NamedQueue(redeliveries::QUEUE.to_owned());
        self.server.store.hints.notify_local(&hint);
    }

    /// Consumes the redelivery queue until the server drains.
    pub(super) async fn run_redelivery(self: Arc<Self>) {
        let store = &self.server.store;
        let writer = &self.server.writer;
        let consumer = store.queue(redeliveries::QUEUE).consumer();
        loop {
            let jobs = consumer.claim(CLAIM_LIMITS).await;
            let leases = || jobs.iter().map(|job| job.lease).collect();
            // Refresh the index, so that the terminated session is not chosen as an offline member.
            if self.buffer.sync().await.is_err() {
                let _ = consumer.nack(leases(), RETRY_DELAY).await;
                continue;
            }
            if writer.broker.is_draining() {
                let _ = consumer.nack(leases(), Duration::ZERO).await;
                return;
            }

            let mut turn = writer.turn();
            let mut is_congested = false;
            let mut outcomes = Vec::new();
            for job in &jobs {
                outcomes.push(self.redeliver_job(job, &mut turn));
                is_congested |= turn.congested;
                turn.yield_if_needed().await;
            }
            turn.finish().await;

            let mut done = Vec::new();
            let mut failed = Vec::new();
            let mut abandoned = 0;
            for (job, outcome) in jobs.iter().zip(outcomes) {
                match outcome {
                    RedeliveryOutcome::Storing(failures) if failures.recv().await.is_ok() => {
                        failed.push(job.lease)
                    }
                    RedeliveryOutcome::Done | RedeliveryOutcome::Storing(_) => done.push(job.lease),
                    RedeliveryOutcome::Unreachable if job.attempts < MAX_CLAIMS => {
                        failed.push(job.lease)
                    }
                    RedeliveryOutcome::Unreachable => {
                        abandoned += 1;
                        done.push(job.lease);
                    }
                }
            }
            self.log_dropped(abandoned, "no member is reachable");

            // If these writes fail, the claims on the jobs (their leases) expire, and the jobs are
            // claimed again.
            let ack = store.transact_without_fsync(move |sql| redeliveries::ack(sql, &done));
            let _ = ack.await;
            let _ = consumer.nack(failed, RETRY_DELAY).await;
            if is_congested {
                rt::sleep(BACKPRESSURE_DELAY).await;
            }
        }
    }

    fn redeliver_job(&self, job: &Job, turn: &mut TurnContext) -> RedeliveryOutcome {
        let Some((entry, principal)) = record::decode_redelivery(job) else {
            return RedeliveryOutcome::Done;
        };
        turn.consume_budget(MESSAGE_COST + entry.bytes());
        let (Some(group), Some(content)) = (entry.group, entry.message) else {
            return RedeliveryOutcome::Done;
        };
        let (channel, mut message) = *content;
        let attrs = MessageAttributes::of(&message);
        if attrs.expires_at <= turn.now.wall {
            return RedeliveryOutcome::Done;
        }

        // Count an attempt only if the message was actually sent.
        let was_sent = entry.delivery.packet_id != 0;
        let attempts = attrs.attempts.unwrap_or(0).saturating_add(was_sent.into());
        if attempts >= MAX_SHARED_ATTEMPTS {
            self.log_dropped(1, "too many members failed to acknowledge it");
            return RedeliveryOutcome::Done;
        }
        message::set_attempts(&mut message, attempts);

        // Try the original group name first. If permissions have changed, the members may have
        // moved to a group with a new name.
        let items = [message.item()];
        let mut outcome = self.deliver_to_group(job, &channel, &items, &group.name, turn);
        if outcome.is_none()
            && let Some(name) = self.current_group_name(&group, principal, &channel)
            && *name != *group.name
        {
            outcome = self.deliver_to_group(job, &channel, &items, &name, turn);
        }
        match outcome {
            Some(outcome) => outcome,
            None if self.server.has_shared_database()
                && self.server.cluster.may_have_unknown_interest(turn.now) =>
            {
                RedeliveryOutcome::Unreachable
            }
            // The group no longer exists.
            None => RedeliveryOutcome::Done,
        }
    }

    /// Returns the internal name of `group` under the current permissions of `principal`.
    fn current_group_name(
        &self,
        group: &SharedGroup,
        principal: Principal,
        channel: &str,
    ) -> Option<Arc<str>> {
        let parsed = TopicFilter::new(&group.filter, 0, 0).parse().ok()?;
        let parent = parsed.parent.filter(|parent| parent.as_str() == channel);
        let pattern = parent.unwrap_or(parsed.pattern);
        let login = self.server.access.login(principal);
        let name = parsed.group?;
        Some(self.server.queue_group_name(Some(&login), &pattern, &name))
    }

    /// Delivers a message to a connected member, or else queues it for an offline one. Returns
    /// `None` if the group has no members.
    fn deliver_to_group(
        &self,
        job: &Job,
        channel: &str,
        items: &[Item<'_>; 1],
        group: &str,
        turn: &mut TurnContext,
    ) -> Option<RedeliveryOutcome> {
        let broker = &self.server.broker;
        let at = turn.timestamp;
        let first_id = broker.channels.history.next_id(turn.now.wall, 1);
        let batch = MessageBatch {
            channel,
            origin: &broker.origin,
            from: RELAY_SENDER,
            at: &at,
            // A redelivery is not part of any history, so it has no sequence number. Transient
            // messages have none either, but lack the attempts header.
            first_seq: Seq::ZERO,
            first_id,
            items,
            idempotency_keys: &[],
            previous_position: Position::ZERO,
        };
        match broker.channels.redeliver(&batch, group, turn) {
            Ok(true) => Some(RedeliveryOutcome::Done),
            Ok(false) => {
                let batch = AcceptedBatch {
                    channel,
                    // Edits and deletions find the queued copy by its original ID.
                    first_id: record::message_id(job).unwrap_or(first_id),
                    items,
                    publisher: None,
                    commit_status: None,
                    needs_enqueue: false,
                };
                self.dispatch_to_offline_member(&batch, group, turn)
                    .map(RedeliveryOutcome::Storing)
            }
            Err(_) => Some(RedeliveryOutcome::Unreachable),
        }
    }
}
