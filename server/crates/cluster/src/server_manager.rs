//! The [`ServerManager`], which starts and stops peer discovery and gossip.

use crate::config::ClusterConfig;
use crate::crypto::KeyRing;
use crate::discovery;
use crate::discovery::registry::{self, PeerRegistry};
use crate::discovery::runtime_dir::RuntimeDir;
use crate::driver::NodeDriver;
use crate::peer_port::{PeerPort, advertised_addr};
use crate::{ClusterView, Member};
use anyhow::Context;
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::clock;
use hubbub_store::Store;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a starting server waits for its links (TCP connections) to the other servers before it
/// serves clients.
///
/// Linking normally takes far less, and an unreachable peer must not delay a restart for long.
const STARTUP_LINK_TIMEOUT: Duration = Duration::from_secs(1);

/// Where servers register so that they find each other without `--join` or `--lan`.
pub enum Discovery {
    /// The shared database, which also holds the cluster secret.
    Database(Arc<Store>),
    /// The runtime directory of this machine, for a cluster without a shared database.
    RuntimeDir(RuntimeDir),
}

/// Discovers the other servers of the cluster and gossips with them over the peer port.
///
/// The manager owns these activities, and publishes their results in a [`ClusterView`], which the
/// rest of the server reads.
pub struct ServerManager {
    driver: Arc<NodeDriver>,
    /// The run IDs of the peers that were registered at startup.
    expected_peers: Vec<String>,
    /// Whether `--join` or `--lan` is set, which implies that there is at least one peer.
    expects_remote_peers: bool,
}

impl ServerManager {
    /// Starts gossip on `peer_port` and spawns the discovery tasks.
    ///
    /// Fails if the database cannot be read or a socket cannot be set up.
    pub async fn start(
        view: &Arc<ClusterView>,
        config: &ClusterConfig,
        peer_port: PeerPort,
        discovery: Discovery,
        writer: &Arc<SocketWriter>,
    ) -> anyhow::Result<ServerManager> {
        let addr = peer_port.addr;
        let me = advertise(view, config, addr);
        let start_driver = |me, keys, store| {
            let driver = NodeDriver::start(writer, view, me, &config.name, keys, store, peer_port)
                .with_context(|| format!("cannot accept peers on {addr}"))?;
            discovery::start(&driver, config).context("cannot start multicast discovery")?;
            anyhow::Ok(driver)
        };

        let (driver, expected_peers) = match discovery {
            Discovery::Database(store) => {
                let registry = PeerRegistry::join(store.clone(), &config.name, &me).await?;
                let driver = start_driver(me, registry.keys(), Some(store))?;
                let run_ids = registry.peer_run_ids();
                rt::spawn(registry.run(driver.clone()));
                (driver, run_ids)
            }
            Discovery::RuntimeDir(dir) => {
                let secrets: Vec<_> = config
                    .secrets
                    .iter()
                    .map(|secret| secret.expose().to_owned())
                    .collect();
                let driver = start_driver(me, KeyRing::new(&config.name, &secrets), None)?;
                rt::spawn(discovery::watch_runtime_dir(driver.clone(), dir.clone()));
                let peers = discovery::local_peers(&driver, &dir).await;
                (driver, peers.into_iter().map(|peer| peer.id).collect())
            }
        };

        Ok(ServerManager {
            driver,
            expected_peers,
            expects_remote_peers: !config.join.is_empty() || config.lan,
        })
    }

    /// Waits until all discoverable servers are linked, so that the first published messages reach
    /// the whole cluster.
    ///
    /// Gives up after `STARTUP_LINK_TIMEOUT`. When a missing link comes up later, subscribers are
    /// notified that they may have missed messages.
    pub async fn wait_for_links(&self) {
        let view = &self.driver.view;
        let deadline = clock::now() + STARTUP_LINK_TIMEOUT;
        loop {
            let changed = view.peers.changed.listen();
            let peers = view.peers.all();
            let is_linked =
                |id: &String| peers.iter().any(|peer| peer.member.id.to_string() == *id);
            let all_found = self.expected_peers.iter().all(is_linked)
                && (!self.expects_remote_peers || !peers.is_empty());
            let missing = view.all_targets().missing;
            if all_found && missing.is_empty() && peers.iter().all(|peer| peer.is_confirmed()) {
                return;
            }
            if rt::timeout_at(deadline, changed).await.is_none() {
                log::info!(
                    linked = peers.len(), missing:? = missing;
                    "not all peers are linked yet"
                );
                view.started_without_all_links
                    .store(true, Ordering::Relaxed);
                return;
            }
        }
    }

    /// Waits for a name conflict that requires this server to shut down, and returns its
    /// description.
    pub async fn wait_for_conflict(&self) -> String {
        self.driver.wait_for_conflict().await
    }

    /// Gossips that this server is draining, so that peers stop redirecting clients to it.
    pub fn drain(&self) {
        self.driver.drain();
    }

    /// Flushes and closes all links, and then leaves the cluster. Waits for the links no later than
    /// `deadline`.
    pub async fn leave(&self, deadline: Instant) {
        self.driver.leave(deadline).await;
    }

    /// Queues the deletion of this server's registration in the database. Call it after
    /// [`leave`](Self::leave).
    pub fn unregister(&self) {
        let view = &self.driver.view;
        if let Some(store) = &self.driver.store {
            registry::unregister(store, view.id, view.name.clone());
        }
    }
}

/// Replaces the bound addresses with addresses that other hosts can reach, and returns the
/// identity to gossip.
fn advertise(view: &ClusterView, config: &ClusterConfig, bound_peer_addr: SocketAddr) -> Member {
    let client_addr = advertised_addr(config, view.client_addr());
    let peer_addr = advertised_addr(config, bound_peer_addr);
    view.set_addrs(client_addr, Some(peer_addr));

    Member {
        id: view.id,
        generation: 0,
        name: view.name.clone(),
        pid: std::process::id(),
        client_addr,
        peer_addr,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}
