//! Simulated hosts and their server processes.
//!
//! This module mirrors the cluster driver, [`hubbub_cluster::driver`]: it performs the same
//! steps in the same order on simulated sockets.

use crate::tasks::Tasks;
use crate::world::{Event, MS, SEC, Time, World, trace};
use hubbub_app::Server;
use hubbub_broker::outbox::block::{Block, EncodedBlock};
use hubbub_broker::{Now, Remote, SysEvent, TurnContext};
use hubbub_cluster::crypto::KeyRing;
use hubbub_cluster::link::frame;
use hubbub_cluster::membership::{GossipConfig, MemberState};
use hubbub_cluster::node::{Node, NodeEffect};
use hubbub_cluster::peers::enqueue;
use hubbub_cluster::view::MemberStatus;
use hubbub_cluster::{Load, Member, Peer};
use hubbub_shared::RunId;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A link (the connection to a peer) is closed if it receives nothing for this long.
const LINK_TIMEOUT_MS: u64 = 5_000;
/// If two heartbeat ticks are further apart than this, the process must have been suspended, so it
/// does not time out its links.
const PAUSE_THRESHOLD: Time = 2_500 * MS;

/// A machine that runs one server at a time.
pub(crate) struct Host {
    pub name: String,
    pub addr: SocketAddr,
    /// The number of times that the host's address has changed.
    pub addr_changes: u8,
    pub process: Option<Process>,
    /// Whether the machine is powered on. While no server is running, connection attempts are
    /// refused if this is `true` and time out otherwise.
    pub is_up: bool,
    pub clock_skew_ms: i64,
}

/// One lifetime (incarnation) of a server process.
pub(crate) struct Process {
    /// The incarnation's number, which is unique within the simulation.
    pub incarnation: u64,
    pub server: Arc<Server>,
    /// The sans-I/O state machine for membership and links.
    pub node: Node,
    /// The established links to other servers, by link ID. Each value holds the peer, the
    /// connection ID, and this server's side of the connection.
    pub links: BTreeMap<u64, (Arc<Peer>, u64, usize)>,
    /// The indexes of the connected clients, by client key.
    pub clients: HashMap<u64, usize>,
    pub suspended: bool,
    /// Events that became due while the process was suspended.
    pub deferred: Vec<Event>,
    /// Whether a graceful shutdown is in progress.
    pub leaving: bool,
    tasks: Tasks,
    last_link_id: u64,
    last_heartbeat: Time,
    /// Packets that arrived while the process was suspended.
    socket_buffer: Vec<(SocketAddr, Vec<u8>)>,
    deadline: Option<Time>,
}

impl Process {
    pub(crate) fn id(&self) -> RunId {
        self.server.cluster.id
    }

    pub(crate) fn next_link_id(&mut self) -> u64 {
        self.last_link_id += 1;
        self.last_link_id
    }
}

impl Host {
    /// Returns the deadline of the next timer, or `None` if no timer is set or the process is dead
    /// or suspended.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.process
            .as_ref()
            .filter(|process| !process.suspended)?
            .deadline
    }
}

fn member_statuses(node: &Node, now: Now) -> Vec<MemberStatus> {
    let statuses = node.members().map(|entry| MemberStatus {
        member: entry.member.clone(),
        state: entry.state,
        load: entry.load,
        updated: now,
    });
    statuses.collect()
}

impl World {
    /// Starts a new server process on `host`, which joins the cluster through the addresses in
    /// `seeds`.
    pub(crate) fn start_server(&mut self, host: usize, seeds: &[SocketAddr]) {
        self.incarnations += 1;
        let incarnation = self.incarnations;
        let now = self.now(host);
        let mut uuid_suffix = [0; 10];
        self.rng.fill(&mut uuid_suffix);
        let id = RunId::from_u128(
            uuid::Builder::from_unix_timestamp_millis(now.wall.unix_ms() as u64, &uuid_suffix)
                .into_uuid()
                .as_u128(),
        );
        let Host { name, addr, .. } = &self.hosts[host];
        let name = name.clone();
        let addr = *addr;
        trace!(self, "{name} starts as incarnation {incarnation} at {addr}");

        let client_addr = SocketAddr::new(addr.ip(), 7411);
        let me = Member {
            id,
            generation: 0,
            name: name.clone(),
            pid: incarnation as u32,
            client_addr,
            peer_addr: addr,
            version: "0.1.0".into(),
        };

        let mut config = hubbub_test_app::config(&name);
        config.local.id = id;
        config.local.started = now;
        let server = hubbub_test_app::inert_server(config);
        server.cluster.set_addrs(client_addr, Some(addr));
        let settings = GossipConfig {
            seed: Some(self.rng.u64(..)),
            keys: KeyRing::new("lab", &["a secret".to_owned()]),
            max_packet: 1_400,
        };
        let process = Process {
            incarnation,
            server,
            node: Node::new(me, settings, now),
            links: BTreeMap::new(),
            clients: HashMap::new(),
            suspended: false,
            deferred: Vec::new(),
            leaving: false,
            tasks: Tasks::new(),
            last_link_id: 0,
            last_heartbeat: self.time,
            socket_buffer: Vec::new(),
            deadline: None,
        };

        self.hosts[host].process = Some(process);
        self.connect_watcher(host);
        self.schedule(host, SEC, Event::Heartbeat);
        for seed in seeds.iter().filter(|seed| **seed != addr) {
            self.contact_seed(host, *seed, /* backoff_ms */ 250);
        }
        self.finish_turn(host, self.begin_turn(host));
    }

    /// Contacts a seed address and schedules the next attempt with exponential backoff.
    pub(crate) fn contact_seed(&mut self, host: usize, addr: SocketAddr, backoff_ms: u64) {
        self.with_node(host, |node, now| node.add_seed(now, addr));
        let delay = backoff_ms * MS * self.rng.u64(750..1250) / 1000;
        self.schedule(
            host,
            delay,
            Event::ContactSeed(addr, (backoff_ms * 2).min(10_000)),
        );
    }

    /// Delivers a packet to the process at `to`.
    pub(crate) fn deliver_packet(&mut self, from: SocketAddr, to: SocketAddr, packet: Vec<u8>) {
        let Some(host) = self.hosts.iter().position(|host| host.addr == to) else {
            return;
        };
        let Some(process) = self.process_mut(host) else {
            return;
        };
        if process.suspended {
            if process.socket_buffer.len() < 300 {
                process.socket_buffer.push((from, packet));
            }
            return;
        }
        self.with_node(host, |node, now| {
            let _ = node.handle_packet(now, from, &packet);
        });
    }

    /// Runs a process's expired timers.
    pub(crate) fn run_timers(&mut self, host: usize) {
        let now = self.now(host);
        let Some(process) = self.process(host) else {
            return;
        };
        let server = process.server.clone();
        let is_due = |at: Option<std::time::Instant>| at.is_some_and(|at| at <= now.instant);
        let are_tasks_due = is_due(process.tasks.deadline);
        if is_due(process.node.deadline()) {
            let jitter = self.rng.f64();
            self.with_node(host, |node, now| node.handle_timeout(now, jitter));
        }
        if are_tasks_due || is_due(server.services.next_deadline()) {
            let mut turn = self.begin_turn(host);
            server.services.expire(&server.broker, &mut turn);
            self.finish_turn(host, turn);
        }
        self.update_deadline(host);
    }

    fn update_deadline(&mut self, host: usize) {
        let Some(process) = self.process(host) else {
            return;
        };
        let deadlines = [
            process.node.deadline(),
            process.tasks.deadline,
            process.server.services.next_deadline(),
        ];
        let deadline = deadlines
            .into_iter()
            .flatten()
            .min()
            .map(|at| self.time_of(at));
        if let Some(process) = self.process_mut(host) {
            process.deadline = deadline;
        }
    }

    /// Calls `handle` on a host's node and applies the resulting effects.
    pub(crate) fn with_node(&mut self, host: usize, handle: impl FnOnce(&mut Node, Now)) {
        let now = self.now(host);
        let Some(process) = self.process_mut(host) else {
            return;
        };
        handle(&mut process.node, now);
        let mut effects = Vec::new();
        while let Some(effect) = process.node.poll() {
            effects.push(effect);
        }
        let members_changed = effects
            .iter()
            .any(|e| matches!(e, NodeEffect::MemberUp(_) | NodeEffect::MemberDown { .. }));
        let mut turn = self.begin_turn(host);
        for effect in effects {
            self.apply_effect(host, effect, now, &mut turn);
        }
        if members_changed && let Some(process) = self.process(host) {
            process
                .server
                .cluster
                .set_members(member_statuses(&process.node, now));
        }
        self.finish_turn(host, turn);
    }

    fn apply_effect(&mut self, host: usize, effect: NodeEffect, now: Now, turn: &mut TurnContext) {
        let Some(process) = self.process(host) else {
            return;
        };
        let server = process.server.clone();
        let peers = &server.cluster.peers;
        let name = &server.broker.name;
        let link_of = |link: u64| {
            process
                .links
                .get(&link)
                .map(|(peer, conn, side)| (peer.clone(), *conn, *side))
        };
        match effect {
            NodeEffect::Send { to, packet } => {
                let from = self.hosts[host].addr;
                self.network.send(now.instant, from, to, packet);
            }
            NodeEffect::Dial { peer, addr } => self.dial(host, peer, addr),
            NodeEffect::Adopt { link } => {
                let mut bytes = Vec::new();
                frame::encode_adopt(&mut bytes);
                if let Some((peer, ..)) = link_of(link) {
                    enqueue(&peer, &EncodedBlock::new(Block::from(bytes)), turn);
                }
            }
            NodeEffect::Activate { link } => {
                let Some((peer, ..)) = link_of(link) else {
                    panic!("{name} activates an unknown link")
                };
                trace!(self, "{name} activates link {link} to {}", peer.name);
                assert!(
                    peers.get(peer.member.id).is_none(),
                    "{name} uses two links to {}",
                    peer.name
                );
                peers.activate(&server.broker, &peer, turn);
            }
            NodeEffect::Close { link, reason } => {
                let Some((peer, conn, side)) = link_of(link) else {
                    return;
                };
                trace!(
                    self,
                    "{name} closes link {link} to {}: {reason:?}", peer.name
                );
                self.close_endpoint(conn, side);
            }
            NodeEffect::LinkLost { peer: id } => {
                let Some(peer) = peers.get(id) else {
                    return;
                };
                trace!(self, "{name} has lost its link to {}", peer.name);
                peers.deactivate(&server.broker, &peer, turn);
            }
            NodeEffect::MemberUp(member) => {
                trace!(
                    self,
                    "{name}: member {} is up, incarnation {}", member.name, member.pid
                );
                let name = member.name.as_str();
                let origin = member.origin();
                server.broker.publish_sys_event_for(
                    name,
                    &SysEvent::ServerJoined {
                        name,
                        origin: &origin,
                    },
                    turn,
                );
            }
            NodeEffect::MemberDown { member, left } => {
                trace!(
                    self,
                    "{name}: member {} is down, incarnation {}, left: {left}",
                    member.name,
                    member.pid
                );
                let name = member.name.as_str();
                let origin = member.origin();
                let (event, reason) = if left {
                    (
                        SysEvent::ServerLeft {
                            name,
                            origin: &origin,
                        },
                        "server-left",
                    )
                } else {
                    (
                        SysEvent::ServerDown {
                            name,
                            origin: &origin,
                        },
                        "server-lost",
                    )
                };
                peers.remove_server(&server.broker, member.id, name, reason, turn);
                server.broker.publish_sys_event_for(name, &event, turn);
            }
            NodeEffect::Rejoined => trace!(self, "{name} rejoins after being declared dead"),
            NodeEffect::Conflict { message, .. } => panic!("{name} is in conflict: {message}"),
        }
    }

    /// Completes one unit of work (a turn) by flushing every outbox that it wrote to.
    pub(crate) fn finish_turn(&mut self, host: usize, mut turn: TurnContext) {
        let Some(server) = self.server(host) else {
            return;
        };
        server.broker.finish_turn(&mut turn);
        let dirty = turn.into_dirty();
        for peer in dirty.peers.iter() {
            self.flush_peer(host, peer);
        }
        for client in dirty.clients.iter() {
            self.flush_client(host, client);
        }
        self.run_tasks(host);
        self.update_deadline(host);
    }

    /// Runs a process's tasks, and flushes their output in place of the server's writer.
    fn run_tasks(&mut self, host: usize) {
        self.begin_turn(host);
        let Some(process) = self.process_mut(host) else {
            return;
        };
        process.tasks.run();

        let peers: Vec<_> = process
            .links
            .values()
            .map(|(peer, ..)| peer.clone())
            .collect();
        let mut clients: Vec<_> = process.clients.values().copied().collect();
        clients.sort_unstable();
        for peer in peers.into_iter().filter(|peer| peer.outbox.queued() > 0) {
            self.flush_peer(host, &(peer as Arc<dyn Remote>));
        }
        for index in clients {
            let client = self.clients[index].client.clone();
            if client.outbox.queued() > 0 {
                self.flush_client(host, &client);
            }
        }
    }

    /// Runs the once-per-second tick, which closes timed-out links, sends heartbeats and updates
    /// the load that is reported to peers.
    pub(crate) fn heartbeat(&mut self, host: usize) {
        let now = self.now(host);
        let time = self.time;
        let Some(process) = self.process_mut(host) else {
            return;
        };
        let elapsed = time - std::mem::replace(&mut process.last_heartbeat, time);
        let server = process.server.clone();
        let now_ms = server.cluster.clock_us(now) / 1000;

        let mut timed_out = Vec::new();
        for peer in server.cluster.peers.all() {
            if elapsed > PAUSE_THRESHOLD {
                peer.last_received_ms.store(now_ms, Ordering::Relaxed);
            } else if now_ms.saturating_sub(peer.last_received_ms.load(Ordering::Relaxed))
                > LINK_TIMEOUT_MS
            {
                timed_out.extend(
                    process
                        .links
                        .get(&peer.link_id())
                        .map(|(_, conn, side)| (*conn, *side)),
                );
            }
        }
        let draining = server.broker.is_draining() || process.leaving;
        for (conn, side) in timed_out {
            trace!(self, "{}: connection {conn} timed out", server.broker.name);
            self.close_endpoint(conn, side);
        }

        let mut turn = self.begin_turn(host);
        server.cluster.peers.send_heartbeat(
            &server.broker,
            server.cluster.clock_us(now),
            &mut turn,
        );
        self.finish_turn(host, turn);
        let load = Load {
            clients: server.broker.clients.count() as u32,
            max_clients: 1000,
            draining,
            ..Load::default()
        };
        self.with_node(host, |node, now| {
            node.set_load(now, load);
            server.cluster.set_members(member_statuses(node, now));
        });
        self.schedule(host, SEC, Event::Heartbeat);
    }

    /// Suspends a process for `duration`, like SIGSTOP.
    pub(crate) fn suspend(&mut self, host: usize, duration: Time) {
        if let Some(process) = self.process_mut(host) {
            process.suspended = true;
            trace!(
                self,
                "{} is suspended for {} ms",
                self.hosts[host].name,
                duration / MS
            );
            self.schedule(host, duration, Event::Resume);
        }
    }

    /// Resumes a process, which handles its timers either before or after the buffered packets.
    pub(crate) fn resume(&mut self, host: usize) {
        let timers_first = self.rng.bool();
        let Some(process) = self.process_mut(host).filter(|process| process.suspended) else {
            return;
        };
        process.suspended = false;
        let socket_buffer = std::mem::take(&mut process.socket_buffer);
        let deferred = std::mem::take(&mut process.deferred);
        for event in deferred {
            self.schedule(host, 0, event);
        }
        trace!(self, "{} resumes", self.hosts[host].name);
        if timers_first {
            self.run_timers(host);
        }
        for (from, packet) in socket_buffer {
            let to = self.hosts[host].addr;
            self.deliver_packet(from, to, packet);
        }
    }

    /// Kills a process and closes its connections. If `host_dies` is set, the machine fails too, so
    /// peers receive neither a FIN nor a reset.
    pub(crate) fn kill(&mut self, host: usize, host_dies: bool) {
        let Some(process) = self.hosts[host].process.take() else {
            return;
        };
        trace!(
            self,
            "{} is killed, host dies: {host_dies}", self.hosts[host].name
        );
        self.hosts[host].is_up = !host_dies;
        self.drop_connections(host, process.incarnation, host_dies);
        for client_idx in process.clients.into_values() {
            self.clients[client_idx].disconnected = true;
        }
    }

    /// Starts a graceful shutdown.
    pub(crate) fn drain(&mut self, host: usize) {
        let Some(process) = self.process_mut(host).filter(|process| !process.leaving) else {
            return;
        };
        process.leaving = true;
        let server = process.server.clone();
        trace!(self, "{} drains", server.broker.name);
        self.with_node(host, |node, now| {
            node.set_load(
                now,
                Load {
                    draining: true,
                    ..Load::default()
                },
            )
        });

        let mut turn = self.begin_turn(host);
        server.drain_clients(/* skip_busy */ false, &mut turn);
        self.finish_turn(host, turn);
        let mut turn = self.begin_turn(host);
        server.cluster.peers.send_leaving(&mut turn);
        self.finish_turn(host, turn);

        let linked_peers: Vec<Arc<Peer>> = self.process(host).map_or(Vec::new(), |p| {
            p.links.values().map(|(peer, ..)| peer.clone()).collect()
        });
        for peer in linked_peers {
            if peer.outbox.close(false, |_| {}) == hubbub_broker::outbox::PushResult::Flush {
                let remote: Arc<dyn Remote> = peer;
                self.flush_peer(host, &remote);
            }
        }
        self.schedule(host, 3 * SEC, Event::DrainTimeout);
        self.finish_drain_if_links_closed(host);
    }

    pub(crate) fn finish_drain_if_links_closed(&mut self, host: usize) {
        if self
            .process(host)
            .is_some_and(|process| process.leaving && process.links.is_empty())
        {
            self.finish_drain(host);
        }
    }

    /// Stops a draining server, once its links have closed or the drain has timed out.
    pub(crate) fn finish_drain(&mut self, host: usize) {
        self.with_node(host, |node, now| node.leave(now));
        self.kill(host, /* host_dies */ false);
    }

    /// Returns `true` if the server on `host` considers the member `id` alive or suspect.
    pub(crate) fn considers_live(&self, host: usize, id: RunId) -> bool {
        let is_live = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
        self.process(host).is_some_and(|p| {
            p.node
                .members()
                .any(|m| m.member.id == id && is_live(m.state))
        })
    }
}
