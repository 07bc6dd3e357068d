//! Finds other servers to connect to: those in the run folder, those given with `--join`, and those whose
//! multicast beacons it hears. Started once by the application, which then waits until they are [`linked`].
//! Never connects itself, but passes addresses to [`Shell`].

use super::discovery::RunDir;
use super::lan::{self, beacon};
use super::peer_port::on_loopback;
use super::shell::Shell;
use crate::config::ClusterConfig;
use crate::rt::{self, Packets};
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
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// How long a new server waits for its links before it serves clients. A guess: many times what linking takes,
/// and not too long for a restart while another server is unreachable.
const LINKING: Duration = Duration::from_secs(1);

/// The purpose of the key that seals beacons.
const BEACON: &[u8] = b"hubbub beacon 1";

/// Starts the searches, which never end: on this machine, at the configured addresses, and on the local
/// network if that is enabled.
/// `run_dir` is `None` if the servers find each other through the database.
pub fn start(shell: &Arc<Shell>, run_dir: Option<&RunDir>, config: &ClusterConfig) -> io::Result<()> {
    config.join.iter().for_each(|addr| shell.seek(addr.to_string()));
    if let Some(run_dir) = run_dir {
        rt::spawn(watch_run_dir(shell.clone(), run_dir.clone()));
    }
    if config.lan {
        let peer_addr = shell.me().peer_addr;
        let socket = Arc::new(Packets::new(lan::open(lan::interface_of(peer_addr))?)?);
        rt::spawn(send_beacons(shell.clone(), socket.clone(), peer_addr));
        rt::spawn(receive_beacons(shell.clone(), socket));
    }
    Ok(())
}

/// Waits until this server is linked with all others that it can find, so that messages of its first clients reach
/// everybody. If that takes too long, subscribers get a notice once the missing links are there.
/// `expected` are the run ids of the servers that are known to be running.
pub async fn linked(shell: &Shell, expected: &[String], config: &ClusterConfig) {
    let deadline = Instant::now() + LINKING;
    let looks_elsewhere = !config.join.is_empty() || config.lan;
    loop {
        let changed = shell.servers.peers.changed.listen();
        let peers = shell.servers.peers.all();
        let is_linked = |id: &String| peers.iter().any(|peer| peer.member.id.to_string() == *id);
        let are_found = expected.iter().all(is_linked) && (!looks_elsewhere || !peers.is_empty());
        let missing = shell.servers.everyone().missing;
        if are_found && missing.is_empty() && peers.iter().all(|peer| peer.is_confirmed()) {
            return;
        }
        if rt::before(deadline, changed).await.is_none() {
            log::info!(linked = peers.len(), missing:? = missing; "not all other servers answer yet");
            shell.servers.has_started_unlinked.store(true, Ordering::Relaxed);
            return;
        }
    }
}

/// Sends beacons with this server's address to the local network.
async fn send_beacons(shell: Arc<Shell>, socket: Arc<Packets>, peer_addr: SocketAddr) {
    let beacon = beacon::encode(&shell.cluster, shell.servers.id, peer_addr);
    for sent in 0.. {
        rt::sleep(lan::pause_after(sent)).await;
        let mut nonce = [0; 24];
        if getrandom::fill(&mut nonce).is_err() {
            continue;
        }
        let sealed = shell.keys.seal_message(nonce, BEACON, &beacon);
        if let Err(e) = socket.get_ref().send_to(&sealed, SocketAddr::V4(lan::GROUP)) {
            log::debug!(error:% = e; "cannot send a beacon");
        }
    }
}

/// Tries the addresses in the beacons of this cluster. A beacon that does not decrypt belongs to another one.
async fn receive_beacons(shell: Arc<Shell>, socket: Arc<Packets>) {
    let mut sealed = vec![0; MAX_SEALED_BEACON + 1];
    loop {
        let Ok((length, source)) = socket.recv_from(&mut sealed).await else {
            rt::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let opened = shell.keys.open_message(BEACON, &sealed[..length]);
        let Some(beacon) = opened.and_then(|bytes| beacon::parse(&bytes)) else { continue };
        if beacon.id != shell.servers.id && beacon.cluster.eq_ignore_ascii_case(&shell.cluster) {
            shell.look_at(beacon.reach(source.ip()));
        }
    }
}

async fn watch_run_dir(shell: Arc<Shell>, run_dir: RunDir) {
    loop {
        let others = others(&shell, &run_dir).await;
        let addrs = others.iter().filter_map(|run| run.serving.peer_addr.map(on_loopback));
        addrs.for_each(|addr| shell.look_at(addr));
        rt::sleep(LOOK_AGAIN).await;
    }
}

/// Returns the other servers in the run directory that belong to the cluster and have no shared database.
pub async fn others(shell: &Shell, run_dir: &RunDir) -> Vec<RunFile> {
    let (dir, cluster) = (run_dir.clone(), shell.cluster.clone());
    let mut others = rt::unblock(move || dir.others(&cluster)).await.unwrap_or_else(|e| {
        log::warn!(error:% = e; "cannot read the run folder");
        Vec::new()
    });
    others.retain(|run| run.id != shell.servers.id.to_string() && run.serving.database.is_none());
    others
}
