//! Peer discovery through the database.
//!
//! Each server registers a row under its run ID. It periodically reads the other servers' rows and
//! the cluster secret.

use super::cut_off::CutOffPeers;
use super::db::peers::{self, PeerRow, RENEW_INTERVAL};
use super::db::redundancy;
use crate::Member;
use crate::crypto::KeyRing;
use crate::driver::NodeDriver;
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::{RunId, Timestamp, clock};
use hubbub_store::Store;
use hubbub_store::hints::POLL_INTERVAL;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Minimum interval between reads of the registry. A packet from an unregistered server triggers one.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// How long a server's packets are still accepted after its row disappears.
///
/// This covers two cases. A stopping server sends its last packets after deleting its row. And a
/// database restored from a backup has no rows for the running servers until they register again.
const GRACE_PERIOD: Duration = Duration::from_secs(600);

/// This server's registration and its view of the registered peers.
pub(crate) struct PeerRegistry {
    store: Arc<Store>,
    keys: KeyRing,
    own_row: PeerRow,
    /// The other servers, as of the last read.
    peers: Vec<PeerRow>,
    /// When each run ID was last seen in the registry.
    last_seen: HashMap<RunId, Instant>,
    is_registered: bool,
}

impl PeerRegistry {
    /// Registers this server and reads the cluster secret and the registered peers.
    ///
    /// # Errors
    ///
    /// Returns a `storage` error if the database cannot be read. A failed registration is not an
    /// error: [`PeerRegistry::run`] retries it.
    pub(crate) async fn join(
        store: Arc<Store>,
        cluster: &str,
        member: &Member,
    ) -> Result<PeerRegistry, ProtocolError> {
        let own_row = PeerRow {
            id: member.id.to_string(),
            name: member.name.clone(),
            address: member.peer_addr.to_string(),
            renewed_at: Timestamp::EPOCH,
        };
        // A random placeholder, replaced by the first read.
        let keys = KeyRing::new(cluster, &[hubbub_auth::new_token()?]);
        let mut registry = PeerRegistry {
            store,
            keys,
            own_row,
            peers: Vec::new(),
            last_seen: HashMap::new(),
            is_registered: false,
        };

        // Register before reading, so that when two servers start concurrently, at least one
        // discovers the other.
        registry.register(/* expire_stale */ false).await;
        registry.refresh().await?;
        Ok(registry)
    }

    /// Returns the key ring, which is kept in sync with the database.
    pub(crate) fn keys(&self) -> KeyRing {
        self.keys.clone()
    }

    /// Returns the run IDs of the other registered servers.
    pub(crate) fn peer_run_ids(&self) -> Vec<String> {
        self.peers.iter().map(|peer| peer.id.clone()).collect()
    }

    /// Contacts the registered servers and keeps the registration alive, until the server drains.
    pub(crate) async fn run(mut self, driver: Arc<NodeDriver>) {
        let mut next_renewal = clock::now() + RENEW_INTERVAL;
        let mut unregistered = driver.unregistered_peer.listen();
        let mut refreshed_at = clock::now();
        let mut cut_off = CutOffPeers::default();
        while !driver.broker.is_draining() {
            for peer in &self.peers {
                if let Ok(address) = peer.address.parse() {
                    driver.add_seed(address);
                }
            }

            let is_renewal_due = next_renewal <= clock::now();
            if is_renewal_due {
                next_renewal = clock::now() + RENEW_INTERVAL;
            }
            // A server without peers skips renewal, so that an idle hub writes nothing.
            if !self.is_registered || is_renewal_due && !self.peers.is_empty() {
                // The write may block for seconds. Do not wait for it, because this loop must keep
                // admitting new servers.
                let registration = self.register(self.is_registered);
                rt::timeout_at(clock::now() + MIN_INTERVAL, registration).await;
            }

            rt::timeout_at(rt::next_tick(POLL_INTERVAL), unregistered).await;
            if let Some(pause) = MIN_INTERVAL.checked_sub(clock::since(refreshed_at)) {
                rt::sleep(pause).await;
            }
            unregistered = driver.unregistered_peer.listen();
            refreshed_at = clock::now();
            if self.refresh().await.is_ok() {
                driver.registry_refreshed.notify(usize::MAX);
                cut_off.update(&self.peers, &driver).await;
            }
        }
    }

    /// Writes this server's row. With `expire_stale`, also deletes the rows that have not been
    /// renewed in time.
    async fn register(&self, expire_stale: bool) {
        let own_row = self.own_row.clone();
        // Failures are logged by the store.
        let _ = self
            .store
            .transact_without_fsync(move |sql| {
                peers::register(sql, &own_row)?;
                if expire_stale {
                    peers::expire(sql)?;
                }
                Ok(())
            })
            .await;
    }

    async fn refresh(&mut self) -> Result<(), ProtocolError> {
        let query = self.store.query(Tenant::default().id, |sql| {
            Ok((peers::list(sql)?, peers::secrets(sql)?))
        });
        let (mut rows, secrets) = query.await?;

        let now = clock::now();
        self.last_seen.extend(
            rows.iter()
                .filter_map(|peer| Some((peer.id.parse::<RunId>().ok()?, now))),
        );
        self.last_seen
            .retain(|_, at| now.duration_since(*at) < GRACE_PERIOD);
        self.keys
            .update(&secrets, self.last_seen.keys().copied().collect());

        self.is_registered = rows.iter().any(|peer| peer.id == self.own_row.id);
        rows.retain(|peer| peer.id != self.own_row.id);
        self.peers = rows;
        Ok(())
    }
}

/// Queues the deletion of a server's registration. Call it after the server has left the cluster.
pub(crate) fn unregister(store: &Store, run_id: RunId, name: String) {
    drop(store.transact_without_fsync(move |sql| {
        redundancy::record_stop(sql, &name)?;
        peers::unregister(sql, &run_id.to_string())
    }));
}
