//! Peer discovery through the database, the runtime directory, `--join` addresses and multicast
//! beacons.
//!
//! Each discovered address is passed to the [`NodeDriver`] as a seed: an address that the driver
//! contacts in order to join the gossip.

mod cut_off;
pub mod db;
pub(crate) mod multicast;
pub(crate) mod registry;
pub mod runtime_dir;

use self::multicast::beacon;
use self::runtime_dir::RuntimeDir;
use super::crypto::SEAL_OVERHEAD;
use super::driver::NodeDriver;
use super::peer_port::on_loopback;
use crate::config::ClusterConfig;
use hubbub_net::rt::{self, DatagramSocket};
use hubbub_shared::run_file::RunFile;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of an encrypted beacon, including the version byte, nonce and tag.
const MAX_SEALED_BEACON: usize = beacon::MAX_BEACON + SEAL_OVERHEAD;

/// The interval between scans of the runtime directory. Rescanning finds servers that were
/// unreachable at startup.
const RESCAN_INTERVAL: Duration = Duration::from_secs(2);

/// The associated data that separates beacons from other encrypted messages.
const BEACON_AAD: &[u8] = b"hubbub beacon 1";

/// Spawns the tasks for `--join` and `--lan`. They run until the process exits.
pub(crate) fn start(driver: &Arc<NodeDriver>, config: &ClusterConfig) -> io::Result<()> {
    for addr in &config.join {
        driver.join(addr.to_string());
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

/// Multicasts this server's peer address periodically.
async fn send_beacons(driver: Arc<NodeDriver>, socket: Arc<DatagramSocket>, peer_addr: SocketAddr) {
    let beacon = beacon::encode(&driver.cluster, driver.view.id, peer_addr);
    for sent in 0..u32::MAX {
        rt::sleep(multicast::beacon_delay(sent)).await;
        let Some(sealed) = driver.keys.seal_with_random_nonce(BEACON_AAD, &beacon) else {
            continue;
        };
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
async fn receive_beacons(driver: Arc<NodeDriver>, socket: Arc<DatagramSocket>) {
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
        if beacon.id != driver.view.id && beacon.cluster.eq_ignore_ascii_case(&driver.cluster) {
            driver.add_seed(beacon.seed_addr(source.ip()));
        }
    }
}

/// Periodically adds the servers listed in the runtime directory as seeds. Runs until the process
/// exits.
pub(crate) async fn watch_runtime_dir(driver: Arc<NodeDriver>, runtime_dir: RuntimeDir) {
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

/// Returns the other servers in the runtime directory that belong to this cluster and run without a
/// shared database.
pub(crate) async fn local_peers(driver: &NodeDriver, runtime_dir: &RuntimeDir) -> Vec<RunFile> {
    let dir = runtime_dir.clone();
    let cluster = driver.cluster.clone();
    let mut peers = rt::unblock(move || dir.running_in_cluster(&cluster))
        .await
        .unwrap_or_else(|e| {
            log::warn!(error:% = e; "cannot read the runtime directory");
            Vec::new()
        });
    peers.retain(|run_file| {
        run_file.id != driver.view.id.to_string() && run_file.ready.database.is_none()
    });
    peers
}
