//! The I/O driver for [`Node`], the cluster's state machine.
//!
//! The driver feeds it gossip packets, timeouts and events from the TCP links to other servers, and
//! applies the resulting effects in order.

mod heartbeat;
mod tasks;

use super::ClusterView;
use super::crypto::{KeyRing, PacketError};
use super::link::arbiter::DialError;
use super::link::handshake::RejectCode;
use super::link::{self, frame};
use super::membership::member::{Load, Member};
use super::membership::{self, GossipConfig};
use super::node::{Node, NodeEffect};
use super::peer_port::PeerPort;
use super::peers::peer::Peer;
use super::peers::{enqueue, local_subscribers, notify_gap};
use super::view::MemberStatus;
use event_listener::Event;
use hubbub_broker::outbox::PushResult;
use hubbub_broker::outbox::block::{Block, EncodedBlock};
use hubbub_broker::{Broker, Now, Remote, SysEvent, TurnContext};
use hubbub_net::rt::{self, Acceptor, DatagramSocket};
use hubbub_net::writer::{PendingFlush, SocketWriter};
use hubbub_shared::RunId;
use hubbub_store::Store;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The maximum size of a gossip packet, in bytes. Fits within common MTUs.
const MAX_PACKET: usize = 1_400;
/// The maximum delay between attempts to contact a `--join` address.
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(10);
const INITIAL_JOIN_BACKOFF: Duration = Duration::from_millis(250);
/// The number of unsuccessful join attempts before a warning is logged.
const JOIN_ATTEMPTS_BEFORE_WARNING: u32 = 4;
/// The minimum interval between warnings about rejected packets, so that a sender cannot flood the
/// log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Runs a [`Node`] on the peer port's sockets.
pub struct NodeDriver {
    pub broker: Arc<Broker>,
    pub view: Arc<ClusterView>,
    pub writer: Arc<SocketWriter>,
    pub keys: KeyRing,
    /// The database, if the servers share one.
    pub store: Option<Arc<Store>>,
    /// The cluster name.
    pub cluster: String,
    /// Notified when a peer has the cluster secret but is missing from the cached list of
    /// registered servers. This triggers a reload of the list, because the peer may have just
    /// registered.
    pub(crate) unregistered_peer: Event,
    /// Notified after the list of registered servers has been reloaded from the database.
    pub(crate) registry_refreshed: Event,
    node: Mutex<Node>,
    udp: DatagramSocket,
    links: Mutex<BTreeMap<u64, Arc<Peer>>>,
    last_link_id: AtomicU64,
    leaving: AtomicBool,
    last_warning: Mutex<Option<Instant>>,
    /// Notified when the node's next timeout becomes earlier.
    deadline_changed: Event,
    link_closed: Event,
    /// Describes a name conflict that forces this server to exit, once one is detected.
    fatal_conflict: Mutex<Option<String>>,
    /// Notified when `fatal_conflict` is set.
    conflict_detected: Event,
}

impl NodeDriver {
    /// Creates the driver for the member `me` of `cluster`, and spawns its accept, gossip, timer and
    /// heartbeat tasks. `store` is the database, if the servers share one.
    pub fn start(
        writer: &Arc<SocketWriter>,
        view: &Arc<ClusterView>,
        me: Member,
        cluster: &str,
        keys: KeyRing,
        store: Option<Arc<Store>>,
        port: PeerPort,
    ) -> io::Result<Arc<NodeDriver>> {
        let now = view.started;
        let settings = GossipConfig {
            seed: None,
            keys: keys.clone(),
            max_packet: MAX_PACKET,
        };
        let driver = Arc::new(Self {
            broker: writer.broker.clone(),
            view: view.clone(),
            writer: writer.clone(),
            keys,
            store,
            cluster: cluster.to_owned(),
            node: Mutex::new(Node::new(me, settings, now)),
            udp: DatagramSocket::new(port.udp)?,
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

        // Report the load immediately, for two reasons. Peers redirect no clients to a server whose
        // load is unknown. And the default load has a client limit of 0, so this server would
        // consider itself full.
        let load = heartbeat::measure_load(&driver, 0, now);
        view.set_load(load);
        driver.with_node(|node, now| node.set_load(now, load));

        let acceptor = Acceptor::new(port.tcp)?;
        rt::spawn(tasks::accept_links(driver.clone(), acceptor));
        rt::spawn(tasks::receive_gossip(driver.clone()));
        rt::spawn(tasks::run_timers(driver.clone()));
        rt::spawn(heartbeat::send_heartbeats(driver.clone()));
        Ok(driver)
    }

    /// Spawns a task that keeps contacting `host_and_port` for the lifetime of the server, with
    /// exponential backoff. The host name is resolved again for each attempt.
    pub fn join(self: &Arc<Self>, host_and_port: String) {
        let driver = self.clone();
        rt::spawn(async move {
            let mut backoff = INITIAL_JOIN_BACKOFF;
            let mut attempts = 0_u32;
            loop {
                attempts = attempts.saturating_add(1);
                if attempts == JOIN_ATTEMPTS_BEFORE_WARNING + 1 && driver.is_alone() {
                    log::warn!(
                        join = host_and_port.as_str(), cluster = driver.cluster.as_str();
                        "no response from the join address; still retrying. Check that a server \
                         is running there with the same --cluster, and with the same database \
                         (--store) or, for --store memory, the same secret"
                    );
                }
                match rt::resolve(host_and_port.clone()).await {
                    Ok(addrs) => {
                        for addr in addrs {
                            driver.add_seed(addr);
                        }
                    }
                    Err(e) => {
                        log::warn!(
                            join = host_and_port.as_str(), error:% = e;
                            "cannot resolve join address"
                        )
                    }
                }
                rt::sleep(backoff.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
                backoff = (backoff * 2).min(MAX_JOIN_BACKOFF);
            }
        });
    }

    /// Announces this server to an address where a peer may be listening.
    pub fn add_seed(self: &Arc<Self>, addr: SocketAddr) {
        self.with_node(|node, now| node.add_seed(now, addr));
    }

    fn is_alone(&self) -> bool {
        let node = self.node.lock();
        !node.members().any(|entry| entry.state.is_live())
    }

    /// Returns this server's current identity.
    pub fn me(&self) -> Member {
        self.node.lock().me().clone()
    }

    /// Returns the milliseconds elapsed since this server started.
    pub fn clock_ms(&self) -> u64 {
        self.view.clock_us(Now::read()) / 1000
    }

    /// Allocates a link ID.
    pub fn next_link_id(&self) -> u64 {
        self.last_link_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Checks whether an authenticated peer may open a link to this server.
    pub fn admit(self: &Arc<Self>, member: &Member) -> Result<(), (RejectCode, String)> {
        if self.leaving.load(Ordering::Acquire) {
            let message = format!("{} is shutting down", self.broker.name);
            return Err((RejectCode::Draining, message));
        }
        let mut admitted = Ok(());
        self.with_node(|node, now| admitted = node.admit(now, member));
        admitted
    }

    /// Waits until the server with `run_id` is registered in the database. A run ID is unique to
    /// each start of a server.
    ///
    /// Never completes for a server that uses a different database, such as a restored copy of this
    /// one.
    pub async fn wait_until_registered(&self, run_id: RunId) {
        loop {
            let refreshed = self.registry_refreshed.listen();
            if self.keys.admits(run_id) {
                return;
            }
            self.unregistered_peer.notify(1);
            refreshed.await;
        }
    }

    /// Reports a failed dial to the node.
    pub fn on_dial_failed(self: &Arc<Self>, peer: RunId, error: DialError) {
        self.with_node(|node, now| node.on_dial_failed(now, peer, error));
    }

    /// Registers a link whose handshake has completed.
    pub async fn on_handshake(self: &Arc<Self>, peer: &Arc<Peer>, outbound: bool) {
        self.links.lock().insert(peer.link_id(), peer.clone());
        if self.leaving.load(Ordering::Acquire) {
            return peer.close();
        }
        let member = &peer.member;
        let writes = self.with_node_and_flush(|node, now| {
            node.on_handshake(now, peer.link_id(), member, outbound)
        });
        writes.wait(&self.writer).await;
    }

    /// Reports that the peer has selected this link to carry all traffic between the two servers.
    pub async fn on_adopted(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.with_node_and_flush(|node, now| node.on_adopted(now, peer.link_id()))
            .wait(&self.writer)
            .await;
    }

    /// Unregisters a closed link.
    pub async fn on_link_lost(self: &Arc<Self>, peer: &Arc<Peer>) {
        self.links.lock().remove(&peer.link_id());
        self.with_node_and_flush(|node, now| node.on_link_lost(now, peer.link_id()))
            .wait(&self.writer)
            .await;
        self.link_closed.notify(usize::MAX);
    }

    /// Waits for a name conflict that requires this server to shut down, and returns its
    /// description.
    pub async fn wait_for_conflict(&self) -> String {
        loop {
            let detected = self.conflict_detected.listen();
            if let Some(message) = self.fatal_conflict.lock().clone() {
                return message;
            }
            detected.await;
        }
    }

    /// Gossips that this server is draining, so that peers stop redirecting clients to it.
    pub fn drain(self: &Arc<Self>) {
        let load = Load {
            draining: true,
            ..heartbeat::measure_load(self, 0, Now::read())
        };
        self.with_node(|node, now| node.set_load(now, load));
    }

    /// Flushes and closes all links, and then leaves the cluster. Waits for the links no later than
    /// `deadline`.
    pub async fn leave(self: &Arc<Self>, deadline: Instant) {
        self.leaving.store(true, Ordering::Release);
        let mut turn = self.writer.turn();
        self.view.peers.send_leaving(&mut turn);
        turn.finish().await;

        let links: Vec<_> = self.links.lock().values().cloned().collect();
        for peer in links {
            if peer.outbox.close(/* drop_queued */ false, |_| {}) == PushResult::Flush {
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
                log::warn!(
                    remaining = self.links.lock().len();
                    "timed out waiting for links to close"
                );
                break;
            }
        }
        self.with_node(|node, now| node.leave(now));
    }

    /// Runs `f` on the node and applies the resulting effects.
    fn with_node(self: &Arc<Self>, f: impl FnOnce(&mut Node, Now)) {
        // The frames are written in the background.
        let _ = self.with_node_and_flush(f);
    }

    /// Like [`Self::with_node`], but returns a handle to wait for the resulting frames to be
    /// written.
    fn with_node_and_flush(self: &Arc<Self>, f: impl FnOnce(&mut Node, Now)) -> PendingFlush {
        let now = Now::read();
        let mut turn = TurnContext::new(now);
        let mut node = self.node.lock();
        let old_deadline = node.deadline();
        f(&mut node, now);

        let mut members_changed = false;
        while let Some(effect) = node.poll() {
            members_changed |= matches!(
                effect,
                NodeEffect::MemberUp(_) | NodeEffect::MemberDown { .. }
            );
            self.apply(effect, &mut turn);
        }

        self.view.set_gossip_traffic(node.traffic());
        if members_changed {
            self.view.set_members(member_statuses(&node, now));
        }
        if node
            .deadline()
            .is_some_and(|deadline| old_deadline.is_none_or(|old_deadline| deadline < old_deadline))
        {
            self.deadline_changed.notify(1);
        }
        drop(node);
        self.writer.submit(turn)
    }

    /// Logs a rejected packet. Most rejections are harmless, so a warning is logged only if the
    /// error suggests a misconfigured server.
    fn log_rejected_packet(&self, from: SocketAddr, error: &PacketError, now: Now) {
        let warning = match error {
            PacketError::ClockSkew => {
                "rejected a peer: its clock differs from this server's by more than a minute"
            }
            PacketError::Unauthenticated => {
                "cannot decrypt a packet: the sender has a different --cluster name, database or \
                 secret, or is not a server"
            }
            PacketError::Unregistered => {
                self.unregistered_peer.notify(1);
                return log::debug!(from:% = from, error:% = error; "rejected a packet");
            }
            _ => return log::debug!(from:% = from, error:% = error; "rejected a packet"),
        };

        let mut last_warning = self.last_warning.lock();
        if last_warning
            .is_none_or(|last| now.instant.saturating_duration_since(last) >= WARNING_INTERVAL)
        {
            *last_warning = Some(now.instant);
            let interval_s = WARNING_INTERVAL.as_secs();
            log::warn!(
                from:% = from;
                "{warning}; further occurrences are logged at debug level for {interval_s} s"
            );
        } else {
            log::debug!(from:% = from, error:% = error; "rejected a packet");
        }
    }

    /// Applies one effect. The caller holds the node lock, which keeps effects in order.
    fn apply(self: &Arc<Self>, effect: NodeEffect, turn: &mut TurnContext) {
        let broker = &self.broker;
        let peers = &self.view.peers;
        match effect {
            NodeEffect::Send { to, packet } => {
                // A full socket buffer drops the packet, which gossip tolerates like any other
                // loss.
                if let Err(e) = self.udp.get_ref().send_to(&packet, to) {
                    log::debug!(to:% = to, error:% = e; "cannot send a packet");
                }
            }
            // Open no new links during shutdown.
            NodeEffect::Dial { .. } if self.leaving.load(Ordering::Acquire) => {}
            NodeEffect::Dial { peer, addr } => rt::spawn(link::dial(self.clone(), peer, addr)),
            NodeEffect::Adopt { link } => {
                let mut bytes = Vec::new();
                frame::encode_adopt(&mut bytes);
                if let Some(peer) = self.link(link) {
                    enqueue(&peer, &EncodedBlock::new(Block::from(bytes)), turn);
                }
            }
            NodeEffect::Activate { link } => {
                let Some(peer) = self.link(link) else {
                    return;
                };
                log::info!(
                    server = &*peer.name, addr:% = peer.member.peer_addr;
                    "link established"
                );
                peers.activate(broker, &peer, turn);
                link::spawn_snapshot_task(self, &peer);
            }
            NodeEffect::Close { link, reason } => {
                let Some(peer) = self.link(link) else {
                    return;
                };
                log::debug!(server = &*peer.name, link, reason:? = reason; "closing link");
                peer.close();
            }
            NodeEffect::LinkLost { peer: id } => {
                let Some(peer) = peers.get(id) else {
                    return;
                };
                log::info!(server = &*peer.name; "link lost");
                peers.deactivate(broker, &peer, turn);
            }
            NodeEffect::MemberUp(member) => {
                let name = member.name.as_str();
                let origin = &member.origin();
                log::info!(
                    server = name, addr:% = member.peer_addr, pid = member.pid;
                    "server joined"
                );
                self.view.report_liveness(origin, true);
                broker.publish_sys_event_for(name, &SysEvent::ServerJoined { name, origin }, turn);
            }
            NodeEffect::MemberDown { member, left } => self.remove_member(&member, left, turn),
            NodeEffect::Rejoined => {
                log::warn!("rejoined the cluster after peers declared this server dead")
            }
            NodeEffect::Conflict { message, fatal } => {
                log::error!("{message}");
                if fatal {
                    *self.fatal_conflict.lock() = Some(message);
                    self.conflict_detected.notify(usize::MAX);
                }
            }
        }
    }

    /// Removes a departed member's clients, and tells local subscribers that it has gone. `left` is
    /// `true` if it left gracefully.
    fn remove_member(&self, member: &Member, left: bool, turn: &mut TurnContext) {
        let broker = &self.broker;
        let peers = &self.view.peers;
        let name = member.name.as_str();
        let origin = &member.origin();
        let may_have_lost_messages = peers.take_interrupted(member.id);
        if left {
            log::info!(server = name; "server left");
            if may_have_lost_messages {
                let reason = "the server stopped while unreachable";
                notify_gap(broker, name, reason, local_subscribers(broker), turn);
            }
            peers.remove_server(broker, member.id, name, "server-left", turn);
            broker.publish_sys_event_for(name, &SysEvent::ServerLeft { name, origin }, turn);
        } else {
            log::warn!(server = name; "server is down");
            let reason = "the server is down";
            notify_gap(broker, name, reason, local_subscribers(broker), turn);
            peers.remove_server(broker, member.id, name, "server-lost", turn);
            self.view.report_liveness(origin, false);
            broker.publish_sys_event_for(name, &SysEvent::ServerDown { name, origin }, turn);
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
