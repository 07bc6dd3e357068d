//! Stores the packet ids of a persistent session's QoS 2 messages, and only those of accepted messages, even if the connection
//! ends first.
//!
//! A transaction that completes a run claims its ids, so that the run is stored exactly once. Unclaimed ids follow the last
//! commit, so that a failure can duplicate a message but not lose it.

use super::buffer::{WriteBuffer, SessionWrite};
use super::record::SessionKey;
use super::session::Session;
use hubbub_hub::{CommitReceipt, Completion, PendingCommand};
use hubbub_shared::refusal::ProtocolError;
use hubbub_store::repository::sessions::{Change, Fence};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Instant;

/// The QoS 2 packet ids of one run.
pub struct PacketIds {
    key: SessionKey,
    fence: Fence,
    buffer: Arc<WriteBuffer>,
    ids: Vec<u16>,
    is_claimed: AtomicBool,
    is_v5: bool,
    publisher: PendingCommand,
}

impl PacketIds {
    /// Returns the receipt to publish a run with. Its failure is passed on to `answer`.
    #[inline]
    pub fn track(
        ids: impl Iterator<Item = u16>,
        session: &Session,
        is_v5: bool,
        receipt: &CommitReceipt,
    ) -> CommitReceipt {
        let mut ids = ids.peekable();
        let Some(fence) = session.fence.filter(|_| ids.peek().is_some()) else { return receipt.clone() };
        CommitReceipt::with_completion(PacketIds {
            key: session.key,
            fence,
            buffer: session.buffer.clone(),
            ids: ids.collect(),
            is_claimed: AtomicBool::new(false),
            is_v5,
            publisher: PendingCommand::with_receipt(&session.client, Some(receipt)),
        })
    }

    /// Returns the ids that a receipt of [`PacketIds::track`] has, unless its run has failed.
    #[inline]
    pub fn from_receipt(receipt: Option<&CommitReceipt>) -> Option<&PacketIds> {
        receipt.filter(|receipt| receipt.failure().is_none())?.completion()
    }

    /// Returns the changes that store the ids. The caller must commit them, or else fail the receipt.
    pub fn claim(&self) -> (Fence, Vec<Change>) {
        self.is_claimed.store(true, Ordering::Relaxed);
        (self.fence, self.ids.iter().copied().map(Change::Receive).collect())
    }
}

impl Completion for PacketIds {
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>) {
        let PacketIds { key, fence, buffer, ids, is_claimed, is_v5, publisher } = *self;
        if let Some(error) = failure {
            publisher.fail(error);
        }
        let change = match (failure, is_claimed.into_inner()) {
            (None, false) => Change::Receive,
            // A client that gets a refusal reuses the ids, which an in-doubt commit may have stored. Any other one resends.
            (Some(_), true) if is_v5 && publisher.client().outbox.is_open() => Change::Release,
            _ => return,
        };
        let changes = ids.into_iter().map(change).collect();
        buffer.push(SessionWrite::Change(key, fence, changes, Some(publisher)), Instant::now());
    }
}
