//! Passes the unacknowledged messages of a shared subscription to another member when a session ends (MQTT 5.0, section 4.8.2).
//!
//! They go through one durable queue, which any server consumes. A persistent session's messages move there in the transaction
//! that deletes it, and those of other sessions through the write-behind buffer.

use super::super::buffer::Write;
use super::super::message::Terms;
use super::super::queue::Entry;
use super::super::session::STORED;
use super::super::{quota, record};
use super::timers::CLAIM;
use super::{Mqtt, Runtime};
use crate::engine::Hint;
use crate::rt;
use hubbub_hub::{Accepted, Batch, Now, Run};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::sessions::REDELIVERIES;
use std::sync::Arc;
use std::time::Duration;

/// The pause after a claim that has filled a member's queue by half, so that one slow member does not bring down the next.
/// A guess.
const BACKPRESSURE: Duration = Duration::from_millis(100);

impl Mqtt {
    /// Queues the entries that an ended session has only in memory.
    pub(super) fn queue_redelivery(&self, entries: Vec<Entry>, batch: &mut Batch) {
        if entries.is_empty() || self.runtime.get().is_none() {
            return;
        }
        batch.worked(entries.iter().map(Entry::bytes).sum());
        if self.buffer.bytes() > quota::capacity(&self.server.hub.limits) / 2 {
            let message = "the database does not keep up with the messages of shared subscriptions";
            return self.log("", &Refusal::new(Code::Storage, message), batch);
        }
        self.buffer.push(Write::Redeliver(entries), batch.now.instant);
    }

    /// Makes this server look at the queue before its next poll.
    pub(super) fn wake_redelivery(&self) {
        self.runtime().engine.hints.notify_local(&Hint::NamedQueue(REDELIVERIES.to_owned()));
    }

    /// Consumes the queue until the server drains.
    pub(super) async fn redeliver(self: Arc<Self>) {
        let Runtime { engine, writer, .. } = self.runtime();
        let consumer = engine.queue(REDELIVERIES).consumer();
        loop {
            let jobs = consumer.claim(CLAIM).await;
            let leases = jobs.iter().map(|job| job.lease).collect();
            // The index must not offer the ended session as an absent member.
            if self.buffer.sync().await.is_err() {
                continue;
            }
            if writer.hub.is_draining() {
                let _ = consumer.nack(leases, Duration::ZERO).await;
                return;
            }

            let (mut batch, mut is_pressed) = (Batch::new(Now::read()), false);
            for entry in jobs.iter().filter_map(record::decode_redelivery) {
                self.redeliver_entry(&entry, &mut batch);
                is_pressed |= batch.pressed;
                writer.pace(&mut batch).await;
            }
            writer.finish(batch).await;

            // Copies for absent members are committed first. After a failure, the jobs are claimed again when their leases expire.
            let _ = self.buffer.sync().await;
            let _ = consumer.ack(leases).await;
            if is_pressed {
                rt::sleep(BACKPRESSURE).await;
            }
        }
    }

    /// Delivers a message to a connected member, or else queues it for an absent one. Without either, the group has ended.
    fn redeliver_entry(&self, entry: &Entry, batch: &mut Batch) {
        let (Some(group), Some((channel, draft))) = (&entry.group, entry.message.as_deref()) else { return };
        batch.worked(STORED + entry.bytes());
        if Terms::of(draft.headers.as_json()).expires_ms <= batch.now.unix_ms {
            return;
        }

        let (hub, at, items) = (&self.server.hub, batch.stamp, &[draft.item()]);
        let first_id = hub.channels.history.next_id(batch.now.unix_ms, 1);
        let run = Run {
            channel,
            origin: &hub.origin,
            from: &hub.name,
            at: &at,
            first_seq: 0,
            first_id,
            items,
            once: &[],
            previous: 0,
        };
        if !hub.channels.redeliver(&run, group, batch).unwrap_or(false) {
            let run = Accepted { channel, first_id, items, publisher: None, receipt: None };
            self.dispatch_to_absent(&run, group, batch);
        }
    }
}
