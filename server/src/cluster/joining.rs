//! Finds other servers to connect to: those in the run folder, those given with `--join`, and those whose
//! multicast beacons it hears. Started once by the application, which then waits until they are [`linked`].
//! Never connects itself, but passes addresses to [`Driver`].

use super::discovery::RuntimeDir;
use super::lan::{self, beacon};
use super::peer_port::on_loopback;
use super::shell::Driver;
use crate::config::ClusterConfig;
use crate::rt::{self, DatagramSocket};
use hubbub_shared::run::RunFile;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest sealed beacon: a version, a nonce and a tag are added to it.
const MAX_SEALED_BEACON: usize = beacon::MAX_BEACON + 41;

/// How often to read the run folder again, for servers that were unreachable when both sides first looked. A
/// guess; the folder has few files.
const RESCAN_INTERVAL: Duration = Duration::from_secs(2);

/// How long a new server waits for its links before it serves clients. A guess: many times what linking takes,
/// and not too long for a restart while another server is unreachable.
const STARTUP_LINK_TIMEOUT: Duration = Duration::from_secs(1);

/// The purpose of the key that seals beacons.
const BEACON_AAD: &[u8] = b"hubbub beacon 1";

/// Starts the searches, which never end: on this machine, at the configured addresses, and on the local
/// network if that is enabled.
/// `runtime_dir` is `None` if the servers find each other through the database.
pub fn start(driver: &Arc<Driver>, runtime_dir: Option<&RuntimeDir>, config: &ClusterConfig) -> io::Result<()> {
    config.join.iter().for_each(|addr| driver.join(addr.to_string()));
    if let Some(runtime_dir) = runtime_dir {
        rt::spawn(watch_runtime_dir(driver.clone(), runtime_dir.clone()));
    }
    if config.lan {
        let peer_addr = driver.me().peer_addr;
        let socket = Arc::new(DatagramSocket::new(lan::open(lan::interface_of(peer_addr))?)?);
        rt::spawn(send_beacons(driver.clone(), socket.clone(), peer_addr));
        rt::spawn(receive_beacons(driver.clone(), socket));
    }
    Ok(())
}

/// Waits until this server is linked with all others that it can find, so that messages of its first clients reach
/// everybody. If that takes too long, subscribers get a notice once the missing links are there.
/// `expected` are the run ids of the servers that are known to be running.
pub async fn wait_for_links(driver: &Driver, expected: &[String], config: &ClusterConfig) {
    let deadline = Instant::now() + STARTUP_LINK_TIMEOUT;
    let expects_remote_peers = !config.join.is_empty() || config.lan;
    loop {
        let changed = driver.servers.peers.changed.listen();
        let peers = driver.servers.peers.all();
        let is_linked = |id: &String| peers.iter().any(|peer| peer.member.id.to_string() == *id);
        let all_found = expected.iter().all(is_linked) && (!expects_remote_peers || !peers.is_empty());
        let missing = driver.servers.all_targets().missing;
        if all_found && missing.is_empty() && peers.iter().all(|peer| peer.is_confirmed()) {
            return;
        }
        if rt::timeout_at(deadline, changed).await.is_none() {
            log::info!(linked = peers.len(), missing:? = missing; "not all other servers answer yet");
            driver.servers.started_without_all_links.store(true, Ordering::Relaxed);
            return;
        }
    }
}

/// Sends beacons with this server's address to the local network.
async fn send_beacons(driver: Arc<Driver>, socket: Arc<DatagramSocket>, peer_addr: SocketAddr) {
    let beacon = beacon::encode(&driver.cluster, driver.servers.id, peer_addr);
    for sent in 0.. {
        rt::sleep(lan::beacon_delay(sent)).await;
        let mut nonce = [0; 24];
        if getrandom::fill(&mut nonce).is_err() {
            continue;
        }
        let sealed = driver.keys.seal_message(nonce, BEACON_AAD, &beacon);
        if let Err(e) = socket.get_ref().send_to(&sealed, SocketAddr::V4(lan::GROUP)) {
            log::debug!(error:% = e; "cannot send a beacon");
        }
    }
}

/// Tries the addresses in the beacons of this cluster. A beacon that does not decrypt belongs to another one.
async fn receive_beacons(driver: Arc<Driver>, socket: Arc<DatagramSocket>) {
    let mut sealed = vec![0; MAX_SEALED_BEACON + 1];
    loop {
        let Ok((length, source)) = socket.recv_from(&mut sealed).await else {
            rt::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let opened = driver.keys.open_message(BEACON_AAD, &sealed[..length]);
        let Some(beacon) = opened.and_then(|bytes| beacon::parse(&bytes)) else { continue };
        if beacon.id != driver.servers.id && beacon.cluster.eq_ignore_ascii_case(&driver.cluster) {
            driver.add_seed(beacon.seed_addr(source.ip()));
        }
    }
}

async fn watch_runtime_dir(driver: Arc<Driver>, runtime_dir: RuntimeDir) {
    loop {
        let peers = local_peers(&driver, &runtime_dir).await;
        let addrs = peers.iter().filter_map(|run_file| run_file.ready.peer_addr.map(on_loopback));
        addrs.for_each(|addr| driver.add_seed(addr));
        rt::sleep(RESCAN_INTERVAL).await;
    }
}

/// Returns the other servers in the run directory that belong to the cluster and have no shared database.
pub async fn local_peers(driver: &Driver, runtime_dir: &RuntimeDir) -> Vec<RunFile> {
    let (dir, cluster) = (runtime_dir.clone(), driver.cluster.clone());
    let mut peers = rt::unblock(move || dir.running_in_cluster(&cluster)).await.unwrap_or_else(|e| {
        log::warn!(error:% = e; "cannot read the run folder");
        Vec::new()
    });
    peers.retain(|run_file| run_file.id != driver.servers.id.to_string() && run_file.ready.database.is_none());
    peers
}
