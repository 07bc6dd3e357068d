//! The shell around [`Node`]: passes events to it and carries out its effects in order, but decides nothing.
//! [`tasks`] reads the peer port's sockets and the clock, [`health`] sends heartbeats. The application starts
//! it.

mod health;
mod tasks;

use super::frame;
use super::handshake::Code;
use super::link;
use super::member::{Load, Member};
use super::membership::{self, Settings};
use super::node::{Effect, Node};
use super::peer::Peer;
use super::peers::{queue, subscribers, tell_gap};
use super::sealed::{KeyRing, Refused};
use super::server_manager::Seen;
use super::settlement::Failure;
use super::ServerManager;
use crate::net::writer::{Turn, Writer};
use crate::rt::{self, Acceptor, Packets};
use event_listener::Event;
use hubbub_hub::block::{Block, Encoded};
use hubbub_hub::outbox::Push;
use hubbub_hub::{Batch, Hub, Now, Remote, SysEvent};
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
const MAX_SEEK: Duration = Duration::from_secs(10);
const FIRST_SEEK: Duration = Duration::from_millis(250);
/// Attempts at an address to join before the log warns that nobody answers: about two seconds.
const SEEKS_BEFORE_WARNING: u32 = 4;
/// Pause between warnings about packets that cannot be opened, so that no sender can fill the log.
const BETWEEN_WARNINGS: Duration = Duration::from_secs(60);

/// What a server needs to join a cluster.
pub struct Setup {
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
pub struct Shell {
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
    pub(crate) unregistered: Event,
    /// Notified after the admitted servers were read from the database.
    pub(crate) registry_read: Event,
    node: Mutex<Node>,
    udp: Packets,
    links: Mutex<BTreeMap<u64, Arc<Peer>>>,
    last_link: AtomicU64,
    leaving: AtomicBool,
    warned: Mutex<Option<Instant>>,
    /// Notified when the node's deadline may have moved forward.
    sooner: Event,
    /// Notified when a link has ended.
    unlinked: Event,
    conflict: Mutex<Option<String>>,
    /// Notified when this server has to stop because its name is taken.
    conflicted: Event,
}

impl Shell {
    /// Joins the cluster.
    pub fn start(
        writer: &Arc<Writer>,
        servers: &Arc<ServerManager>,
        setup: Setup,
        now: Now,
    ) -> io::Result<Arc<Shell>> {
        let Setup { me, cluster, keys, tcp, udp } = setup;
        let settings = Settings { seed: None, keys: keys.clone(), max_packet: MAX_PACKET };
        let shell = Arc::new(Shell {
            hub: writer.hub.clone(),
            servers: servers.clone(),
            writer: writer.clone(),
            keys,
            cluster,
            node: Mutex::new(Node::new(me, settings, now)),
            udp: Packets::new(udp)?,
            links: Mutex::default(),
            last_link: AtomicU64::new(0),
            leaving: AtomicBool::new(false),
            warned: Mutex::default(),
            unregistered: Event::new(),
            registry_read: Event::new(),
            sooner: Event::new(),
            unlinked: Event::new(),
            conflict: Mutex::default(),
            conflicted: Event::new(),
        });
        // Report the load at once: a server with unknown load gets no clients, and one that does not know its
        // own limit would redirect all of them.
        let load = health::load(&shell, 0, now);
        servers.set_load(load);
        shell.with_node(|node, now| node.set_load(now, load));
        rt::spawn(tasks::accept(shell.clone(), Acceptor::new(tcp)?));
        rt::spawn(tasks::receive(shell.clone()));
        rt::spawn(tasks::keep_time(shell.clone()));
        rt::spawn(health::send_heartbeats(shell.clone()));
        Ok(shell)
    }

    /// Keeps looking for a server at a host and port. Resolves the name again each time.
    pub fn seek(self: &Arc<Self>, host_and_port: String) {
        let shell = self.clone();
        rt::spawn(async move {
            let (mut pause, mut looked) = (FIRST_SEEK, 0_u32);
            loop {
                looked = looked.saturating_add(1);
                if looked == SEEKS_BEFORE_WARNING + 1 && shell.is_alone() {
                    log::warn!(
                        join = host_and_port.as_str(), cluster = shell.cluster.as_str();
                        "no server of this cluster has answered there yet: is one running with the same --cluster, \
                         and with the same database (--store) or, with --store memory, the same secret? Still trying"
                    );
                }
                match rt::resolve(host_and_port.clone()).await {
                    Ok(addrs) => addrs.into_iter().for_each(|addr| shell.look_at(addr)),
                    Err(e) => {
                        log::warn!(join = host_and_port.as_str(), error:% = e; "cannot resolve")
                    }
                }
                rt::sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
                pause = (pause * 2).min(MAX_SEEK);
            }
        });
    }

    /// Tries an address where a server may be.
    pub fn look_at(self: &Arc<Self>, addr: SocketAddr) {
        self.with_node(|node, now| node.seek(now, addr));
    }

    fn is_alone(&self) -> bool {
        let node = self.node.lock();
        let is_alone = !node.members().any(|known| known.state.is_there());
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
    pub fn next_link(&self) -> u64 {
        self.last_link.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether a server that completed the handshake may have a link.
    pub fn admit(self: &Arc<Self>, member: &Member) -> Result<(), (Code, String)> {
        if self.leaving.load(Ordering::Acquire) {
            return Err((Code::Draining, format!("{} is about to stop", self.hub.name)));
        }
        let mut admitted = Ok(());
        self.with_node(|node, now| admitted = node.admit(now, member));
        admitted
    }

    /// Waits until a server is admitted. It is not if it uses another database, such as a restored copy of this one.
    pub async fn wait_until_admitted(&self, run: Uuid) {
        loop {
            let read = self.registry_read.listen();
            if self.keys.admits(run) {
                return;
            }
            self.unregistered.notify(1);
            read.await;
        }
    }

    /// A dial failed.
    pub fn dial_failed(self: &Arc<Self>, peer: Uuid, failure: Failure) {
        self.with_node(|node, now| node.dial_failed(now, peer, failure));
    }

    /// A handshake succeeded.
    pub async fn handshaken(self: &Arc<Self>, peer: &Arc<Peer>, dialed_by_us: bool) {
        self.links.lock().insert(peer.link(), peer.clone());
        if self.leaving.load(Ordering::Acquire) {
            return peer.end();
        }
        let member = &peer.member;
        let turn = self.turn_of_node(|node, now| node.handshaken(now, peer.link(), member, dialed_by_us));
        turn.written(&self.writer).await;
    }

    /// The other end adopted a link.
    pub async fn adopted(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.turn_of_node(|node, now| node.adopted(now, peer.link())).written(&self.writer).await;
    }

    /// A link has ended.
    pub async fn link_lost(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.links.lock().remove(&peer.link());
        self.turn_of_node(|node, now| node.lost(now, peer.link())).written(&self.writer).await;
        self.unlinked.notify(usize::MAX);
    }

    /// Waits until this server has to stop because its name is taken, and returns the message.
    pub async fn conflict(&self) -> String {
        loop {
            let told = self.conflicted.listen();
            if let Some(message) = self.conflict.lock().clone() {
                return message;
            }
            told.await;
        }
    }

    /// Announces to the others that this server is about to stop, so that they redirect no more clients to
    /// it.
    pub fn drain(self: &Arc<Self>) {
        let load = Load { draining: true, ..health::load(self, 0, Now::read()) };
        self.with_node(|node, now| node.set_load(now, load));
    }

    /// Leaves the cluster after everything queued on the links has been sent and read.
    pub async fn leave(self: &Arc<Self>, deadline: Instant) {
        self.leaving.store(true, Ordering::Release);
        let mut batch = Batch::new(Now::read());
        self.servers.peers.tell_leaving(&mut batch);
        self.writer.finish(batch).await;
        let links: Vec<_> = self.links.lock().values().cloned().collect();
        for peer in links {
            if peer.outbox.close(false, |_| {}) == Push::Flush {
                let remote: Arc<dyn Remote> = peer;
                self.writer.flush(&remote);
            }
        }
        loop {
            let unlinked = self.unlinked.listen();
            if self.links.lock().is_empty() {
                break;
            }
            if rt::before(deadline, unlinked).await.is_none() {
                log::warn!(left = self.links.lock().len(); "timed out before all links had ended");
                break;
            }
        }
        self.with_node(|node, now| node.leave(now));
    }

    /// Calls the node and carries out its effects.
    fn with_node(self: &Arc<Self>, handle: impl FnOnce(&mut Node, Now)) {
        // Nobody waits for the writes.
        let _ = self.turn_of_node(handle);
    }

    /// Like [`Self::with_node`], for callers that wait until the resulting frames are written.
    fn turn_of_node(self: &Arc<Self>, handle: impl FnOnce(&mut Node, Now)) -> Turn {
        let now = Now::read();
        let mut batch = Batch::new(now);
        let mut node = self.node.lock();
        let before = node.deadline();
        handle(&mut node, now);
        let mut changed = false;
        while let Some(effect) = node.poll() {
            changed |= matches!(effect, Effect::Up(_) | Effect::Down { .. });
            self.perform(effect, &mut batch);
        }
        self.servers.set_gossip(node.traffic());
        if changed {
            self.servers.see(seen(&node, now));
        }
        if node.deadline().is_some_and(|deadline| before.is_none_or(|before| deadline < before)) {
            self.sooner.notify(1);
        }
        drop(node);
        self.writer.hand_over(batch)
    }

    /// Logs a refused packet. Most are noise from outside; warns only if a server may be misconfigured.
    fn refused(&self, from: SocketAddr, why: &Refused, now: Now) {
        let warning = match why {
            Refused::Stale => "refused a server: its clock and this one differ by more than a minute",
            Refused::Forged => {
                "a packet cannot be opened: its sender has another --cluster name, database or secret, or is not a server"
            }
            Refused::Unregistered => {
                self.unregistered.notify(1);
                return log::debug!(from:% = from, why:% = why; "refused a packet");
            }
            _ => return log::debug!(from:% = from, why:% = why; "refused a packet"),
        };
        let mut warned = self.warned.lock();
        if warned.is_none_or(|last| now.instant.saturating_duration_since(last) >= BETWEEN_WARNINGS) {
            *warned = Some(now.instant);
            let further = BETWEEN_WARNINGS.as_secs();
            log::warn!(from:% = from; "{warning}; logging more of them at level debug for {further} s");
        } else {
            log::debug!(from:% = from, why:% = why; "refused a packet");
        }
    }

    /// Carries out one effect. The node stays locked, so that effects happen in order.
    fn perform(self: &Arc<Self>, effect: Effect, batch: &mut Batch) {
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
                frame::push_adopt(&mut bytes);
                if let Some(peer) = self.link(link) {
                    queue(&peer, &Encoded::new(Block::from(bytes)), batch);
                }
            }
            Effect::Use { link } => {
                let Some(peer) = self.link(link) else { return };
                log::info!(server = &*peer.name, addr:% = peer.member.peer_addr; "linked");
                peers.joined(hub, &peer, batch);
                link::go_on(self, &peer);
            }
            Effect::Close { link, why } => {
                let Some(peer) = self.link(link) else { return };
                log::debug!(server = &*peer.name, link, why:? = why; "closing a link");
                peer.end();
            }
            Effect::Parted { peer: id } => {
                let Some(peer) = peers.of(id) else { return };
                log::info!(server = &*peer.name; "lost the link");
                peers.parted(hub, &peer, batch);
            }
            Effect::Up(member) => {
                let (name, origin) = (member.name.as_str(), member.origin());
                log::info!(server = name, addr:% = member.peer_addr, pid = member.pid; "a server joined");
                hub.announce_of(name, &SysEvent::ServerJoined { name, origin: &origin }, batch);
            }
            Effect::Down { member, left } => {
                let (name, origin) = (member.name.as_str(), member.origin());
                let was_cut_off = peers.was_cut_off(member.id);
                let (event, reason) = if left {
                    log::info!(server = name; "a server left");
                    if was_cut_off {
                        tell_gap(hub, name, "it stopped while it was out of reach", subscribers(hub), batch);
                    }
                    (SysEvent::ServerLeft { name, origin: &origin }, "server-left")
                } else {
                    log::warn!(server = name; "a server is down");
                    tell_gap(hub, name, "it is down", subscribers(hub), batch);
                    (SysEvent::ServerDown { name, origin: &origin }, "server-lost")
                };
                peers.server_gone(hub, member.id, name, reason, batch);
                hub.announce_of(name, &event, batch);
            }
            Effect::Rejoined => log::warn!("the others had declared this server dead; it has rejoined"),
            Effect::Conflict { message, fatal } => {
                log::error!("{message}");
                if fatal {
                    *self.conflict.lock() = Some(message);
                    self.conflicted.notify(usize::MAX);
                }
            }
        }
    }

    fn link(&self, link: u64) -> Option<Arc<Peer>> {
        self.links.lock().get(&link).cloned()
    }
}

fn seen(node: &Node, now: Now) -> Vec<Seen> {
    let seen = |known: membership::Known<'_>| Seen {
        member: known.member.clone(),
        state: known.state,
        load: known.load,
        told: now,
    };
    node.members().map(seen).collect()
}
