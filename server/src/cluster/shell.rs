//! The shell around [`Node`]: passes events to it and carries out its effects in order, but decides nothing.
//! [`tasks`] reads the peer port's sockets and the clock, [`health`] sends heartbeats. The application starts
//! it.

mod health;
mod tasks;

use super::frame;
use super::handshake::RejectCode;
use super::link;
use super::member::{Load, Member};
use super::membership::{self, Settings};
use super::node::{Effect, Node};
use super::peer::Peer;
use super::peers::{enqueue, local_subscribers, notify_gap};
use super::sealed::{KeyRing, PacketError};
use super::server_manager::MemberStatus;
use super::settlement::DialError;
use super::ServerManager;
use crate::net::writer::{PendingFlush, Writer};
use crate::rt::{self, Acceptor, DatagramSocket};
use event_listener::Event;
use hubbub_hub::block::{Block, EncodedBlock};
use hubbub_hub::outbox::PushResult;
use hubbub_hub::{TurnContext, Hub, Now, Remote, SysEvent};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// The longest packet: fits into the MTU of any network in use.
const MAX_PACKET: usize = 1_400;
/// The longest pause between attempts to reach a server that is down. A guess: the longest that an operator
/// waits after restarting it.
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(10);
const INITIAL_JOIN_BACKOFF: Duration = Duration::from_millis(250);
/// Attempts at an address to join before the log warns that nobody answers: about two seconds.
const JOIN_ATTEMPTS_BEFORE_WARNING: u32 = 4;
/// Pause between warnings about packets that cannot be opened, so that no sender can fill the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What a server needs to join a cluster.
pub struct DriverConfig {
    /// This server.
    pub me: Member,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's keys.
    pub keys: KeyRing,
    /// The peer port for links.
    pub tcp: TcpListener,
    /// The peer port for gossip.
    pub udp: UdpSocket,
}

/// This server's connection to the cluster.
pub struct Driver {
    /// The hub that links serve.
    pub hub: Arc<Hub>,
    /// What this server knows about the others.
    pub servers: Arc<ServerManager>,
    /// Writes to the links.
    pub writer: Arc<Writer>,
    /// The cluster's keys.
    pub keys: KeyRing,
    /// The cluster's name.
    pub cluster: String,
    /// Notified when a server with the secret is not admitted. It may have registered since the last poll.
    pub(crate) unregistered_peer: Event,
    /// Notified after the admitted servers were read from the database.
    pub(crate) registry_refreshed: Event,
    node: Mutex<Node>,
    udp: DatagramSocket,
    links: Mutex<BTreeMap<u64, Arc<Peer>>>,
    last_link_id: AtomicU64,
    leaving: AtomicBool,
    last_warning: Mutex<Option<Instant>>,
    /// Notified when the node's deadline may have moved forward.
    deadline_changed: Event,
    /// Notified when a link has ended.
    link_closed: Event,
    fatal_conflict: Mutex<Option<String>>,
    /// Notified when this server has to stop because its name is taken.
    conflict_detected: Event,
}

impl Driver {
    /// Joins the cluster.
    pub fn start(
        writer: &Arc<Writer>,
        servers: &Arc<ServerManager>,
        config: DriverConfig,
        now: Now,
    ) -> io::Result<Arc<Driver>> {
        let DriverConfig { me, cluster, keys, tcp, udp } = config;
        let settings = Settings { seed: None, keys: keys.clone(), max_packet: MAX_PACKET };
        let driver = Arc::new(Driver {
            hub: writer.hub.clone(),
            servers: servers.clone(),
            writer: writer.clone(),
            keys,
            cluster,
            node: Mutex::new(Node::new(me, settings, now)),
            udp: DatagramSocket::new(udp)?,
            links: Mutex::default(),
            last_link_id: AtomicU64::new(0),
            leaving: AtomicBool::new(false),
            last_warning: Mutex::default(),
            unregistered_peer: Event::new(),
            registry_refreshed: Event::new(),
            deadline_changed: Event::new(),
            link_closed: Event::new(),
            fatal_conflict: Mutex::default(),
            conflict_detected: Event::new(),
        });
        // Report the load at once: a server with unknown load gets no clients, and one that does not know its
        // own limit would redirect all of them.
        let load = health::measure_load(&driver, 0, now);
        servers.set_load(load);
        driver.with_node(|node, now| node.set_load(now, load));
        rt::spawn(tasks::accept_links(driver.clone(), Acceptor::new(tcp)?));
        rt::spawn(tasks::receive_gossip(driver.clone()));
        rt::spawn(tasks::run_timers(driver.clone()));
        rt::spawn(health::send_heartbeats(driver.clone()));
        Ok(driver)
    }

    /// Keeps looking for a server at a host and port. Resolves the name again each time.
    pub fn join(self: &Arc<Self>, host_and_port: String) {
        let driver = self.clone();
        rt::spawn(async move {
            let (mut backoff, mut attempts) = (INITIAL_JOIN_BACKOFF, 0_u32);
            loop {
                attempts = attempts.saturating_add(1);
                if attempts == JOIN_ATTEMPTS_BEFORE_WARNING + 1 && driver.is_alone() {
                    log::warn!(
                        join = host_and_port.as_str(), cluster = driver.cluster.as_str();
                        "no server of this cluster has answered there yet: is one running with the same --cluster, \
                         and with the same database (--store) or, with --store memory, the same secret? Still trying"
                    );
                }
                match rt::resolve(host_and_port.clone()).await {
                    Ok(addrs) => addrs.into_iter().for_each(|addr| driver.add_seed(addr)),
                    Err(e) => {
                        log::warn!(join = host_and_port.as_str(), error:% = e; "cannot resolve")
                    }
                }
                rt::sleep(backoff.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
                backoff = (backoff * 2).min(MAX_JOIN_BACKOFF);
            }
        });
    }

    /// Tries an address where a server may be.
    pub fn add_seed(self: &Arc<Self>, addr: SocketAddr) {
        self.with_node(|node, now| node.add_seed(now, addr));
    }

    fn is_alone(&self) -> bool {
        let node = self.node.lock();
        let is_alone = !node.members().any(|entry| entry.state.is_live());
        is_alone
    }

    /// This server as the others see it.
    pub fn me(&self) -> Member {
        self.node.lock().me().clone()
    }

    /// Milliseconds since the start.
    pub fn clock_ms(&self) -> u64 {
        self.servers.clock_us(Now::read()) / 1000
    }

    /// A new link number.
    pub fn next_link_id(&self) -> u64 {
        self.last_link_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether a server that completed the handshake may have a link.
    pub fn admit(self: &Arc<Self>, member: &Member) -> Result<(), (RejectCode, String)> {
        if self.leaving.load(Ordering::Acquire) {
            return Err((RejectCode::Draining, format!("{} is about to stop", self.hub.name)));
        }
        let mut admitted = Ok(());
        self.with_node(|node, now| admitted = node.admit(now, member));
        admitted
    }

    /// Waits until a server is admitted. It is not if it uses another database, such as a restored copy of this one.
    pub async fn wait_until_admitted(&self, run_id: Uuid) {
        loop {
            let refreshed = self.registry_refreshed.listen();
            if self.keys.admits(run_id) {
                return;
            }
            self.unregistered_peer.notify(1);
            refreshed.await;
        }
    }

    /// A dial failed.
    pub fn on_dial_failed(self: &Arc<Self>, peer: Uuid, error: DialError) {
        self.with_node(|node, now| node.on_dial_failed(now, peer, error));
    }

    /// A handshake succeeded.
    pub async fn on_handshake(self: &Arc<Self>, peer: &Arc<Peer>, outbound: bool) {
        self.links.lock().insert(peer.link_id(), peer.clone());
        if self.leaving.load(Ordering::Acquire) {
            return peer.close();
        }
        let member = &peer.member;
        let writes = self.drive_node(|node, now| node.on_handshake(now, peer.link_id(), member, outbound));
        writes.wait(&self.writer).await;
    }

    /// The other end adopted a link.
    pub async fn on_adopted(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.drive_node(|node, now| node.on_adopted(now, peer.link_id())).wait(&self.writer).await;
    }

    /// A link has ended.
    pub async fn on_link_lost(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.links.lock().remove(&peer.link_id());
        self.drive_node(|node, now| node.on_link_lost(now, peer.link_id())).wait(&self.writer).await;
        self.link_closed.notify(usize::MAX);
    }

    /// Waits until this server has to stop because its name is taken, and returns the message.
    pub async fn wait_for_conflict(&self) -> String {
        loop {
            let detected = self.conflict_detected.listen();
            if let Some(message) = self.fatal_conflict.lock().clone() {
                return message;
            }
            detected.await;
        }
    }

    /// Announces to the others that this server is about to stop, so that they redirect no more clients to
    /// it.
    pub fn drain(self: &Arc<Self>) {
        let load = Load { draining: true, ..health::measure_load(self, 0, Now::read()) };
        self.with_node(|node, now| node.set_load(now, load));
    }

    /// Leaves the cluster after everything queued on the links has been sent and read.
    pub async fn leave(self: &Arc<Self>, deadline: Instant) {
        self.leaving.store(true, Ordering::Release);
        let mut turn = TurnContext::new(Now::read());
        self.servers.peers.send_leaving(&mut turn);
        self.writer.finish_turn(turn).await;
        let links: Vec<_> = self.links.lock().values().cloned().collect();
        for peer in links {
            if peer.outbox.close(false, |_| {}) == PushResult::Flush {
                let remote: Arc<dyn Remote> = peer;
                self.writer.flush(&remote);
            }
        }
        loop {
            let link_closed = self.link_closed.listen();
            if self.links.lock().is_empty() {
                break;
            }
            if rt::timeout_at(deadline, link_closed).await.is_none() {
                log::warn!(left = self.links.lock().len(); "timed out before all links had ended");
                break;
            }
        }
        self.with_node(|node, now| node.leave(now));
    }

    /// Calls the node and carries out its effects.
    fn with_node(self: &Arc<Self>, f: impl FnOnce(&mut Node, Now)) {
        // Nobody waits for the writes.
        let _ = self.drive_node(f);
    }

    /// Like [`Self::with_node`], for callers that wait until the resulting frames are written.
    fn drive_node(self: &Arc<Self>, f: impl FnOnce(&mut Node, Now)) -> PendingFlush {
        let now = Now::read();
        let mut turn = TurnContext::new(now);
        let mut node = self.node.lock();
        let old_deadline = node.deadline();
        f(&mut node, now);
        let mut members_changed = false;
        while let Some(effect) = node.poll() {
            members_changed |= matches!(effect, Effect::MemberUp(_) | Effect::MemberDown { .. });
            self.apply(effect, &mut turn);
        }
        self.servers.set_gossip_traffic(node.traffic());
        if members_changed {
            self.servers.set_members(member_statuses(&node, now));
        }
        if node.deadline().is_some_and(|deadline| old_deadline.is_none_or(|old_deadline| deadline < old_deadline)) {
            self.deadline_changed.notify(1);
        }
        drop(node);
        self.writer.submit(turn)
    }

    /// Logs a refused packet. Most are noise from outside; warns only if a server may be misconfigured.
    fn log_rejected_packet(&self, from: SocketAddr, error: &PacketError, now: Now) {
        let warning = match error {
            PacketError::ClockSkew => "refused a server: its clock and this one differ by more than a minute",
            PacketError::Unauthenticated => {
                "a packet cannot be opened: its sender has another --cluster name, database or secret, or is not a server"
            }
            PacketError::Unregistered => {
                self.unregistered_peer.notify(1);
                return log::debug!(from:% = from, why:% = error; "refused a packet");
            }
            _ => return log::debug!(from:% = from, why:% = error; "refused a packet"),
        };
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last| now.instant.saturating_duration_since(last) >= WARNING_INTERVAL) {
            *last_warning = Some(now.instant);
            let interval_s = WARNING_INTERVAL.as_secs();
            log::warn!(from:% = from; "{warning}; logging more of them at level debug for {interval_s} s");
        } else {
            log::debug!(from:% = from, why:% = error; "refused a packet");
        }
    }

    /// Carries out one effect. The node stays locked, so that effects happen in order.
    fn apply(self: &Arc<Self>, effect: Effect, turn: &mut TurnContext) {
        let (hub, peers) = (&self.hub, &self.servers.peers);
        match effect {
            Effect::Send { to, packet } => {
                // If the socket is full, the packet is lost, as it could be in the network.
                if let Err(e) = self.udp.get_ref().send_to(&packet, to) {
                    log::debug!(to:% = to, error:% = e; "cannot send a packet");
                }
            }
            // A stopping server makes no new links.
            Effect::Dial { .. } if self.leaving.load(Ordering::Acquire) => {}
            Effect::Dial { peer, addr } => rt::spawn(link::dial(self.clone(), peer, addr)),
            Effect::Adopt { link } => {
                let mut bytes = Vec::new();
                frame::encode_adopt(&mut bytes);
                if let Some(peer) = self.link(link) {
                    enqueue(&peer, &EncodedBlock::new(Block::from(bytes)), turn);
                }
            }
            Effect::Activate { link } => {
                let Some(peer) = self.link(link) else { return };
                log::info!(server = &*peer.name, addr:% = peer.member.peer_addr; "linked");
                peers.activate(hub, &peer, turn);
                link::spawn_backlog_task(self, &peer);
            }
            Effect::Close { link, reason } => {
                let Some(peer) = self.link(link) else { return };
                log::debug!(server = &*peer.name, link, why:? = reason; "closing a link");
                peer.close();
            }
            Effect::LinkLost { peer: id } => {
                let Some(peer) = peers.get(id) else { return };
                log::info!(server = &*peer.name; "lost the link");
                peers.deactivate(hub, &peer, turn);
            }
            Effect::MemberUp(member) => {
                let (name, origin) = (member.name.as_str(), member.origin());
                log::info!(server = name, addr:% = member.peer_addr, pid = member.pid; "a server joined");
                hub.announce_for(name, &SysEvent::ServerJoined { name, origin: &origin }, turn);
            }
            Effect::MemberDown { member, left } => {
                let (name, origin) = (member.name.as_str(), member.origin());
                let was_interrupted = peers.take_interrupted(member.id);
                let (event, reason) = if left {
                    log::info!(server = name; "a server left");
                    if was_interrupted {
                        notify_gap(hub, name, "it stopped while it was out of reach", local_subscribers(hub), turn);
                    }
                    (SysEvent::ServerLeft { name, origin: &origin }, "server-left")
                } else {
                    log::warn!(server = name; "a server is down");
                    notify_gap(hub, name, "it is down", local_subscribers(hub), turn);
                    (SysEvent::ServerDown { name, origin: &origin }, "server-lost")
                };
                peers.remove_server(hub, member.id, name, reason, turn);
                hub.announce_for(name, &event, turn);
            }
            Effect::Rejoined => log::warn!("the others had declared this server dead; it has rejoined"),
            Effect::Conflict { message, fatal } => {
                log::error!("{message}");
                if fatal {
                    *self.fatal_conflict.lock() = Some(message);
                    self.conflict_detected.notify(usize::MAX);
                }
            }
        }
    }

    fn link(&self, link: u64) -> Option<Arc<Peer>> {
        self.links.lock().get(&link).cloned()
    }
}

fn member_statuses(node: &Node, now: Now) -> Vec<MemberStatus> {
    let status = |entry: membership::MemberRef<'_>| MemberStatus {
        member: entry.member.clone(),
        state: entry.state,
        load: entry.load,
        updated: now,
    };
    node.members().map(status).collect()
}
