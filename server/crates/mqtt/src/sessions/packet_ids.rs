//! Persists the packet IDs of the QoS 2 messages that a persistent session publishes, so that
//! retransmissions are recognized after a reconnect.
//!
//! If possible, the last transaction that stores a batch of messages *claims* the batch's IDs and
//! writes them too. The batch is then stored exactly once. Otherwise, the IDs are written after the
//! batch is committed, so a failure can duplicate a message but never lose it.

use super::buffer::{SessionWrite, WriteBuffer};
use super::record::SessionKey;
use crate::session::LiveSession;
use hubbub_app::mqtt::db::sessions::{Fence, Mutation};
use hubbub_broker::{CommitCallback, CommitStatus, PendingCommand};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The QoS 2 packet IDs of one batch.
pub(crate) struct PacketIds {
    key: SessionKey,
    fence: Fence,
    buffer: Arc<WriteBuffer>,
    ids: Vec<u16>,
    is_claimed: AtomicBool,
    is_v5: bool,
    publisher: PendingCommand,
}

impl PacketIds {
    /// Returns a commit status that wraps `commit_status` and also persists `ids`. Publish the
    /// batch with the returned commit status; any failure propagates to `commit_status`.
    #[inline]
    pub(crate) fn track(
        ids: impl Iterator<Item = u16>,
        session: &LiveSession,
        is_v5: bool,
        commit_status: &CommitStatus,
    ) -> CommitStatus {
        let mut ids = ids.peekable();
        let fence = match session.fence {
            Some(fence) if ids.peek().is_some() => fence,
            _ => return commit_status.clone(),
        };
        CommitStatus::with_callback(PacketIds {
            key: session.key,
            fence,
            buffer: session.buffer.clone(),
            ids: ids.collect(),
            is_claimed: AtomicBool::new(false),
            is_v5,
            publisher: PendingCommand::with_status(&session.client, Some(commit_status)),
        })
    }

    /// Returns the IDs attached to a commit status by [`PacketIds::track`], unless the batch has
    /// failed.
    #[inline]
    pub(crate) fn from_status(commit_status: Option<&CommitStatus>) -> Option<&PacketIds> {
        commit_status
            .filter(|commit_status| commit_status.failure().is_none())?
            .downcast_callback()
    }

    /// Returns the changes that persist the IDs. The caller must either commit them or fail the
    /// commit status.
    pub(crate) fn claim(&self) -> (Fence, Vec<Mutation>) {
        self.is_claimed.store(true, Ordering::Relaxed);
        let changes = self.ids.iter().copied().map(Mutation::Receive);
        (self.fence, changes.collect())
    }
}

impl CommitCallback for PacketIds {
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>) {
        let publisher = self.publisher;
        if let Some(error) = failure {
            publisher.fail(error);
        }

        let change = match (failure, self.is_claimed.into_inner()) {
            (None, false) => Mutation::Receive,
            // The commit was reported as failed, but may still have stored the IDs. A connected
            // MQTT 5 client receives an error code and reuses the IDs for new messages, so release
            // them. Other clients retransmit the same messages.
            (Some(_), true) if self.is_v5 && publisher.client().outbox.is_open() => {
                Mutation::Release
            }
            _ => return,
        };
        let changes = self.ids.into_iter().map(change).collect();
        let write = SessionWrite::Change(self.key, self.fence, changes, Some(publisher));
        self.buffer.push(write, clock::now());
    }
}
