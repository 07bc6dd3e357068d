//! Makes every server apply a subscription to the messages that are published after its `SUBACK`.
//!
//! The subscriber's server waits until each linked server has confirmed the subscription, or for one [`INDEX_LEASE`]. In turn, a server
//! accepts messages with QoS 1 and 2 only for one lease after it has read the sessions. Each poll renews that, so only a server
//! that was stalled makes its publishers wait.

use super::super::index::StoredSession;
use super::{Mqtt, Runtime};
use crate::rt;
use futures::future::join_all;
use hubbub_hub::{Client, PendingCommand};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an index is trusted after its read has begun: one and a half polls.
pub(super) const INDEX_LEASE: Duration = Duration::from_millis(1_500);

impl Mqtt {
    /// Waits until the linked servers have applied what is committed. Those that fail to, or take too long, are sent the
    /// `changed` sessions. Otherwise they would acknowledge messages without passing them to these sessions.
    pub(super) async fn await_peers(&self, changed: &[Arc<StoredSession>]) {
        let (Runtime { sync_rpc, push_rpc, .. }, expiry) = (self.runtime(), Instant::now() + INDEX_LEASE);
        let update = |peer: Arc<str>| async move {
            if sync_rpc.call(peer.clone(), (), self.timeout()).await || !self.has_shared_database {
                return;
            }
            // This needs no database, so a server that runs at all replies soon.
            let pushes =
                changed.iter().map(|session| push_rpc.call(peer.clone(), session.to_row(), self.timeout() / 4));
            if join_all(pushes).await.contains(&false) {
                rt::sleep(expiry.saturating_duration_since(Instant::now())).await;
            }
        };
        join_all(self.server.cluster.peers.origins().into_iter().map(update)).await;
    }

    /// Blocks a client until the index is refreshed, if its lease has expired. Returns whether it has.
    ///
    /// If the database fails or hangs, the lease is suspended until it is back, so that live traffic continues.
    pub(in super::super) fn await_index(self: &Arc<Self>, client: &Arc<Client>) -> bool {
        // The time of the batch is not enough: the process may have been suspended between that and the read of the socket.
        let Some(expiry) = self.index_expiry.lock().filter(|expiry| *expiry <= Instant::now()) else {
            return false;
        };
        let (this, pending, refreshed) = (self.clone(), PendingCommand::new(client), self.buffer.sync());
        rt::spawn(async move {
            if rt::timeout_at(Instant::now() + this.timeout(), refreshed).await != Some(Ok(())) {
                this.index_expiry.lock().take_if(|current| *current == expiry);
            }
            drop(pending);
        });
        true
    }
}
