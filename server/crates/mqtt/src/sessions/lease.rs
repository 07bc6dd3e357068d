//! Guarantees that a persistent session receives every message published after its `SUBACK`, no
//! matter which server accepts the message.
//!
//! Each server holds a *lease* on its index of persistent sessions: the index is valid for
//! [`INDEX_LEASE`] after a refresh, and the server accepts QoS 1 and 2 messages only while it is
//! valid. Before sending `SUBACK`, the subscriber's server waits until every other server (peer)
//! confirms the subscription. If a peer does not respond, the server waits until that peer's lease
//! has certainly expired.
//!
//! Every periodic refresh renews the lease, so publishers have to wait only if their server has
//! stalled.

use super::Mqtt;
use super::index::StoredSession;
use futures::future::join_all;
use hubbub_app::mqtt::db::sessions::SessionRow;
use hubbub_broker::{Client, PendingCommand};
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_shared::clock;
use std::sync::Arc;
use std::time::Duration;

/// How long the index is valid after a refresh begins. This is one and a half times the interval
/// between periodic refreshes.
pub(super) const INDEX_LEASE: Duration = Duration::from_millis(1_500);

/// Makes a peer commit its write buffer and refresh its index. Returns `false` if the peer cannot
/// read the database.
pub(super) const SYNC: Procedure<(), bool> = Procedure::new("mqtt-sessions");
/// Sends a stored session to a peer whose index lacks it.
pub(super) const PUSH: Procedure<SessionRow, ()> = Procedure::new("mqtt-push");

impl Mqtt {
    /// Waits until the connected peers have applied all committed session changes.
    ///
    /// If a peer fails or times out, the `changed` sessions are pushed to it directly. Otherwise,
    /// that peer would acknowledge messages without delivering them to those sessions.
    pub(super) async fn await_peers(&self, changed: &[Arc<StoredSession>]) {
        let rpc = &self.server.rpc;
        let expiry = clock::now() + INDEX_LEASE;
        let update = |peer: Arc<str>| async move {
            let is_synced = rpc.call(&SYNC, &(), &peer, self.timeout()).await == Some(true);
            if is_synced || !self.server.has_shared_database() {
                return;
            }
            // A push does not need the database, so any live peer replies promptly.
            let pushes = changed
                .iter()
                .map(|session| rpc.call(&PUSH, &session.to_row(), &peer, self.timeout() / 4));
            if join_all(pushes).await.contains(&None) {
                rt::sleep(expiry.saturating_duration_since(clock::now())).await;
            }
        };
        join_all(self.server.cluster.peers.origins().into_iter().map(update)).await;
    }

    /// If the lease has expired, blocks `client` until the index is refreshed and returns `true`.
    ///
    /// If the database fails or hangs, the lease is not enforced until the database recovers, so
    /// that live traffic continues.
    pub(crate) fn await_index(self: &Arc<Self>, client: &Arc<Client>) -> bool {
        // Read the clock instead of using a cached time, because the process may have been
        // suspended before it read the socket.
        let expiry = *self.index_expiry.lock();
        if expiry.is_none_or(|at| at > clock::now()) {
            return false;
        }
        let this = self.clone();
        let pending = PendingCommand::new(client);
        let refreshed = self.buffer.sync();
        rt::spawn(async move {
            if rt::timeout_at(clock::now() + this.timeout(), refreshed).await != Some(Ok(())) {
                let mut current = this.index_expiry.lock();
                if *current == expiry {
                    *current = None;
                }
            }
            drop(pending);
        });
        true
    }
}
