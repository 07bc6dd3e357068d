//! Stores the packet ids of a persistent session's QoS 2 messages, and only those of accepted messages, even if the connection
//! ends first.
//!
//! A transaction that completes a run claims its ids, so that the run is stored exactly once. Unclaimed ids follow the last
//! commit, so that a failure can duplicate a message but not lose it.

use super::buffer::{Buffer, Write};
use super::record::Key;
use super::session::Session;
use hubbub_hub::{CommitReceipt, Completion, PendingCommand};
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::sessions::{Change, Fence};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Instant;

/// The QoS 2 packet ids of one run.
pub struct PacketIds {
    key: Key,
    fence: Fence,
    buffer: Arc<Buffer>,
    packets: Vec<u16>,
    is_claimed: AtomicBool,
    is_v5: bool,
    publisher: PendingCommand,
}

impl PacketIds {
    /// Returns the receipt to publish a run with. Its failure is passed on to `answer`.
    #[inline]
    pub fn track(
        packets: impl Iterator<Item = u16>,
        session: &Session,
        is_v5: bool,
        answer: &CommitReceipt,
    ) -> CommitReceipt {
        let mut packets = packets.peekable();
        let Some(fence) = session.fence.filter(|_| packets.peek().is_some()) else { return answer.clone() };
        CommitReceipt::with_completion(PacketIds {
            key: session.key,
            fence,
            buffer: session.buffer.clone(),
            packets: packets.collect(),
            is_claimed: AtomicBool::new(false),
            is_v5,
            publisher: PendingCommand::with_receipt(&session.client, Some(answer)),
        })
    }

    /// Returns the ids that a receipt of [`PacketIds::track`] has, unless its run has failed.
    #[inline]
    pub fn of(receipt: Option<&CommitReceipt>) -> Option<&PacketIds> {
        receipt.filter(|receipt| receipt.failure().is_none())?.completion()
    }

    /// Returns the changes that store the ids. The caller must commit them, or else fail the receipt.
    pub fn claim(&self) -> (Fence, Vec<Change>) {
        self.is_claimed.store(true, Ordering::Relaxed);
        (self.fence, self.packets.iter().copied().map(Change::Receive).collect())
    }
}

impl Completion for PacketIds {
    fn complete(self: Box<Self>, failure: Option<&Refusal>) {
        let PacketIds { key, fence, buffer, packets, is_claimed, is_v5, publisher } = *self;
        if let Some(refusal) = failure {
            publisher.fail(refusal);
        }
        let change = match (failure, is_claimed.into_inner()) {
            (None, false) => Change::Receive,
            // A client that gets a refusal reuses the ids, which an in-doubt commit may have stored. Any other one resends.
            (Some(_), true) if is_v5 && publisher.client().outbox.is_open() => Change::Release,
            _ => return,
        };
        let changes = packets.into_iter().map(change).collect();
        buffer.push(Write::Change(key, fence, changes, Some(publisher)), Instant::now());
    }
}
