//! Peer discovery through the runtime directory, `--join` addresses and multicast beacons.
//!
//! Discovered addresses are passed to the [`Driver`] as gossip seeds.

pub(crate) mod multicast;
pub(crate) mod registry;
pub(crate) mod runtime_dir;

use self::multicast::beacon;
use self::runtime_dir::RuntimeDir;
use super::driver::Driver;
use super::peer_port::on_loopback;
use crate::config::ClusterConfig;
use crate::rt::{self, DatagramSocket};
use hubbub_shared::run_file::RunFile;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The maximum size of an encrypted beacon, including the version byte, nonce and tag.
const MAX_SEALED_BEACON: usize = beacon::MAX_BEACON + 41;

/// The interval between scans of the runtime directory. Rescanning finds servers that were
/// unreachable at startup.
const RESCAN_INTERVAL: Duration = Duration::from_secs(2);

/// How long a starting server waits for its links before serving clients.
///
/// Linking normally takes far less, and an unreachable peer must not delay a restart for long.
const STARTUP_LINK_TIMEOUT: Duration = Duration::from_secs(1);

/// The associated data that separates beacons from other encrypted messages.
const BEACON_AAD: &[u8] = b"hubbub beacon 1";

/// Spawns a task for each enabled discovery method. The tasks run until the process exits.
///
/// `runtime_dir` is `None` if servers discover each other through the database.
pub(crate) fn start(
    driver: &Arc<Driver>,
    runtime_dir: Option<&RuntimeDir>,
    config: &ClusterConfig,
) -> io::Result<()> {
    for addr in &config.join {
        driver.join(addr.to_string());
    }
    if let Some(runtime_dir) = runtime_dir {
        rt::spawn(watch_runtime_dir(driver.clone(), runtime_dir.clone()));
    }
    if config.lan {
        let peer_addr = driver.me().peer_addr;
        let socket = Arc::new(DatagramSocket::new(multicast::open(
            multicast::interface_of(peer_addr),
        )?)?);
        rt::spawn(send_beacons(driver.clone(), socket.clone(), peer_addr));
        rt::spawn(receive_beacons(driver.clone(), socket));
    }
    Ok(())
}

/// Waits until all discoverable servers are linked, so that the first published messages reach the
/// whole cluster.
///
/// `expected` holds the run IDs of servers that are known to be running. Gives up after
/// `STARTUP_LINK_TIMEOUT`; subscribers then receive a gap notice when the missing links come up.
pub(crate) async fn wait_for_links(driver: &Driver, expected: &[String], config: &ClusterConfig) {
    let deadline = Instant::now() + STARTUP_LINK_TIMEOUT;
    let expects_remote_peers = !config.join.is_empty() || config.lan;
    loop {
        let changed = driver.servers.peers.changed.listen();
        let peers = driver.servers.peers.all();
        let is_linked = |id: &String| peers.iter().any(|peer| peer.member.id.to_string() == *id);
        let all_found =
            expected.iter().all(is_linked) && (!expects_remote_peers || !peers.is_empty());
        let missing = driver.servers.all_targets().missing;
        if all_found && missing.is_empty() && peers.iter().all(|peer| peer.is_confirmed()) {
            return;
        }
        if rt::timeout_at(deadline, changed).await.is_none() {
            log::info!(linked = peers.len(), missing:? = missing; "not all peers are linked yet");
            driver
                .servers
                .started_without_all_links
                .store(true, Ordering::Relaxed);
            return;
        }
    }
}

/// Multicasts this server's peer address periodically.
async fn send_beacons(driver: Arc<Driver>, socket: Arc<DatagramSocket>, peer_addr: SocketAddr) {
    let beacon = beacon::encode(&driver.cluster, driver.servers.id, peer_addr);
    for sent in 0.. {
        rt::sleep(multicast::beacon_delay(sent)).await;
        let mut nonce = [0; 24];
        if getrandom::fill(&mut nonce).is_err() {
            continue;
        }
        let sealed = driver.keys.seal_message(nonce, BEACON_AAD, &beacon);
        if let Err(e) = socket
            .get_ref()
            .send_to(&sealed, SocketAddr::V4(multicast::GROUP))
        {
            log::debug!(error:% = e; "cannot send a beacon");
        }
    }
}

/// Adds the senders of this cluster's beacons as seeds. Beacons of other clusters fail to decrypt
/// and are ignored.
async fn receive_beacons(driver: Arc<Driver>, socket: Arc<DatagramSocket>) {
    let mut sealed = vec![0; MAX_SEALED_BEACON + 1];
    loop {
        let Ok((length, source)) = socket.recv_from(&mut sealed).await else {
            rt::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let opened = driver.keys.open_message(BEACON_AAD, &sealed[..length]);
        let Some(beacon) = opened.and_then(|bytes| beacon::parse(&bytes)) else {
            continue;
        };
        if beacon.id != driver.servers.id && beacon.cluster.eq_ignore_ascii_case(&driver.cluster) {
            driver.add_seed(beacon.seed_addr(source.ip()));
        }
    }
}

async fn watch_runtime_dir(driver: Arc<Driver>, runtime_dir: RuntimeDir) {
    loop {
        let peers = local_peers(&driver, &runtime_dir).await;
        let addrs = peers
            .iter()
            .filter_map(|run_file| run_file.ready.peer_addr.map(on_loopback));
        for addr in addrs {
            driver.add_seed(addr);
        }
        rt::sleep(RESCAN_INTERVAL).await;
    }
}

/// Returns the other servers in the runtime directory that belong to this cluster and have no
/// shared database.
pub(crate) async fn local_peers(driver: &Driver, runtime_dir: &RuntimeDir) -> Vec<RunFile> {
    let (dir, cluster) = (runtime_dir.clone(), driver.cluster.clone());
    let mut peers = rt::unblock(move || dir.running_in_cluster(&cluster))
        .await
        .unwrap_or_else(|e| {
            log::warn!(error:% = e; "cannot read the runtime directory");
            Vec::new()
        });
    peers.retain(|run_file| {
        run_file.id != driver.servers.id.to_string() && run_file.ready.database.is_none()
    });
    peers
}
