//! One place in the cluster, and the server process that runs there. It does with simulated sockets what
//! [`hubbub_server::cluster::shell`] does with real ones, in the same order.

use crate::world::{trace, Event, Time, World, MS, SEC};
use hubbub_hub::block::{Block, Encoded};
use hubbub_hub::{Batch, Hub, Now, Remote, SysEvent};
use hubbub_server::access::Access;
use hubbub_server::cluster::membership::{Settings, State};
use hubbub_server::cluster::node::{Effect, Node};
use hubbub_server::cluster::peers::queue;
use hubbub_server::cluster::server_manager::{Seen, ServerManager};
use hubbub_server::cluster::{frame, Load, Member, Peer};
use hubbub_server::operations::Server;
use hubbub_server::services::Services;
use hubbub_shared::limits::Limits;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use uuid::Uuid;

const SILENT_MS: u64 = 5_000;
const PAUSED: Time = 2_500 * MS;

/// A machine on which a server runs, and may be started again.
pub struct Place {
    pub name: String,
    pub addr: SocketAddr,
    /// How often its address has changed.
    pub moves: u8,
    pub process: Option<Process>,
    /// Whether the machine refuses connections while no server runs. A dead machine does not answer at all.
    pub refuses: bool,
    pub clock_off_ms: i64,
}

/// One run of a server.
pub struct Process {
    /// The number of this run.
    pub boot: u64,
    pub server: Arc<Server>,
    pub node: Node,
    /// Links after their handshake: the peer, the wire, and this side's index.
    pub links: BTreeMap<u64, (Arc<Peer>, u64, usize)>,
    /// The clients connected here, by key.
    pub clients: HashMap<u64, usize>,
    pub stands_still: bool,
    /// Events that came due while it was suspended.
    pub held: Vec<Event>,
    pub leaving: bool,
    last_link: u64,
    last_beat: Time,
    /// Packets that arrived while it was suspended.
    socket: Vec<(SocketAddr, Vec<u8>)>,
    deadline: Option<Time>,
}

impl Process {
    pub fn id(&self) -> Uuid {
        self.server.cluster.id
    }

    pub fn next_link(&mut self) -> u64 {
        self.last_link += 1;
        self.last_link
    }
}

impl Place {
    /// When its next timer is due.
    pub fn deadline(&self) -> Option<Time> {
        self.process.as_ref().filter(|process| !process.stands_still)?.deadline
    }
}

fn seen(node: &Node, now: Now) -> Vec<Seen> {
    let seen = node.members().map(|known| Seen {
        member: known.member.clone(),
        state: known.state,
        load: known.load,
        told: now,
    });
    seen.collect()
}

impl World {
    /// Starts a new run at a place, with these seeds.
    pub fn boot(&mut self, place: usize, seeds: &[SocketAddr]) {
        self.boots += 1;
        let (boot, now) = (self.boots, self.now(place));
        let mut tail = [0; 10];
        self.chance.fill(&mut tail);
        let id = uuid::Builder::from_unix_timestamp_millis(now.unix_ms as u64, &tail).into_uuid();
        let Place { name, addr, .. } = &self.places[place];
        let (name, addr) = (name.clone(), *addr);
        trace!(self, "{name} starts as run {boot} at {addr}");
        let client_addr = SocketAddr::new(addr.ip(), 7411);
        let me = Member {
            id,
            generation: 0,
            name: name.clone(),
            pid: boot as u32,
            client_addr,
            peer_addr: addr,
            version: "0.1.0".into(),
        };
        let services = Arc::<Services>::default();
        let cluster =
            Arc::new(ServerManager::new(&name, id, now, services.clone(), Access::for_all().into()));
        cluster.serves_at(client_addr, Some(addr));
        let hub =
            Hub::new(&name, &cluster.origin, Limits::default(), vec![services.clone(), cluster.clone()]);
        let settings = Settings {
            seed: Some(self.chance.u64(..)),
            keys: crate::network::fleet::keys(),
            max_packet: 1_400,
        };
        let process = Process {
            boot,
            server: Arc::new(Server::new(Arc::new(hub), services, cluster, None)),
            node: Node::new(me, settings, now),
            links: BTreeMap::new(),
            clients: HashMap::new(),
            stands_still: false,
            held: Vec::new(),
            leaving: false,
            last_link: 0,
            last_beat: self.time,
            socket: Vec::new(),
            deadline: None,
        };
        self.places[place].process = Some(process);
        self.watch(place);
        self.later(place, SEC, Event::Beat);
        for seed in seeds.iter().filter(|seed| **seed != addr) {
            self.seek(place, *seed, 250);
        }
        self.hand_over(place, Batch::new(now));
    }

    /// A server looks for another one.
    pub fn seek(&mut self, place: usize, addr: SocketAddr, pause_ms: u64) {
        self.with_node(place, |node, now| node.seek(now, addr));
        let pause = pause_ms * MS * self.chance.u64(750..1250) / 1000;
        self.later(place, pause, Event::Seek(addr, (pause_ms * 2).min(10_000)));
    }

    /// Delivers a packet to an address.
    pub fn packet(&mut self, from: SocketAddr, to: SocketAddr, packet: Vec<u8>) {
        let Some(place) = self.places.iter().position(|place| place.addr == to) else { return };
        let Some(process) = self.process_mut(place) else { return };
        if process.stands_still {
            if process.socket.len() < 300 {
                process.socket.push((from, packet));
            }
            return;
        }
        self.with_node(place, |node, now| {
            let _ = node.receive(now, from, &packet);
        });
    }

    /// Runs the timers of a process that are due.
    pub fn timer(&mut self, place: usize) {
        let now = self.now(place);
        let Some(process) = self.process(place) else { return };
        let server = process.server.clone();
        let is_due = |at: Option<std::time::Instant>| at.is_some_and(|at| at <= now.instant);
        if is_due(process.node.deadline()) {
            let chance = self.chance.f64();
            self.with_node(place, |node, now| node.on_time(now, chance));
        }
        if is_due(server.services.next_deadline()) {
            let mut batch = Batch::new(now);
            server.services.expire(&server.hub, &mut batch);
            self.hand_over(place, batch);
        }
        self.set_deadline(place);
    }

    fn set_deadline(&mut self, place: usize) {
        let Some(process) = self.process(place) else { return };
        let all = [process.node.deadline(), process.server.services.next_deadline()];
        let deadline = all.into_iter().flatten().min().map(|at| self.time_of(at));
        if let Some(process) = self.process_mut(place) {
            process.deadline = deadline;
        }
    }

    /// Lets a node handle something, and carries out its effects.
    pub fn with_node(&mut self, place: usize, handle: impl FnOnce(&mut Node, Now)) {
        let now = self.now(place);
        let Some(process) = self.process_mut(place) else { return };
        handle(&mut process.node, now);
        let mut effects = Vec::new();
        while let Some(effect) = process.node.poll() {
            effects.push(effect);
        }
        let changed = effects.iter().any(|e| matches!(e, Effect::Up(_) | Effect::Down { .. }));
        let mut batch = Batch::new(now);
        for effect in effects {
            self.perform(place, effect, now, &mut batch);
        }
        if let Some(process) = self.process(place).filter(|_| changed) {
            process.server.cluster.see(seen(&process.node, now));
        }
        self.hand_over(place, batch);
    }

    fn perform(&mut self, place: usize, effect: Effect, now: Now, batch: &mut Batch) {
        let Some(process) = self.process(place) else { return };
        let server = process.server.clone();
        let (peers, name) = (&server.cluster.peers, &server.hub.name);
        let link_of =
            |link: u64| process.links.get(&link).map(|(peer, wire, side)| (peer.clone(), *wire, *side));
        match effect {
            Effect::Send { to, packet } => {
                let from = self.places[place].addr;
                self.network.send(now.instant, from, to, packet);
            }
            Effect::Dial { peer, addr } => self.dial(place, peer, addr),
            Effect::Adopt { link } => {
                let mut bytes = Vec::new();
                frame::push_adopt(&mut bytes);
                if let Some((peer, ..)) = link_of(link) {
                    queue(&peer, &Encoded::new(Block::from(bytes)), batch);
                }
            }
            Effect::Use { link } => {
                let Some((peer, ..)) = link_of(link) else { panic!("{name} uses a link that is not there") };
                trace!(self, "{name} uses link {link} to {}", peer.name);
                assert!(peers.of(peer.member.id).is_none(), "{name} uses two links to {}", peer.name);
                peers.joined(&server.hub, &peer, batch);
            }
            Effect::Close { link, why } => {
                let Some((peer, wire, side)) = link_of(link) else { return };
                trace!(self, "{name} closes link {link} to {}: {why:?}", peer.name);
                self.close_end(wire, side);
            }
            Effect::Parted { peer: id } => {
                let Some(peer) = peers.of(id) else { return };
                trace!(self, "{name} has lost its link to {}", peer.name);
                peers.parted(&server.hub, &peer, batch);
            }
            Effect::Up(member) => {
                trace!(self, "{name} sees {} come, run {}", member.name, member.pid);
                let (name, origin) = (member.name.as_str(), member.origin());
                server.hub.announce_of(name, &SysEvent::ServerJoined { name, origin: &origin }, batch);
            }
            Effect::Down { member, left } => {
                trace!(self, "{name} sees {} go, run {}, left: {left}", member.name, member.pid);
                let (name, origin) = (member.name.as_str(), member.origin());
                let (event, reason) = if left {
                    (SysEvent::ServerLeft { name, origin: &origin }, "server-left")
                } else {
                    (SysEvent::ServerDown { name, origin: &origin }, "server-lost")
                };
                peers.server_gone(&server.hub, member.id, name, reason, batch);
                server.hub.announce_of(name, &event, batch);
            }
            Effect::Rejoined => trace!(self, "{name} was taken for dead and has come back"),
            Effect::Conflict { message, .. } => panic!("{name} is in conflict: {message}"),
        }
    }

    /// Ends a batch: writes what is in the outboxes.
    pub fn hand_over(&mut self, place: usize, mut batch: Batch) {
        let Some(server) = self.server(place) else { return };
        server.hub.settle(&mut batch);
        let dirty = batch.into_dirty();
        dirty.servers.iter().for_each(|peer| self.flush(place, peer));
        dirty.clients.iter().for_each(|client| self.show(place, client));
        self.set_deadline(place);
    }

    /// Runs once a second: heartbeats, the server's load, and the check for dead links.
    pub fn beat(&mut self, place: usize) {
        let (now, time) = (self.now(place), self.time);
        let Some(process) = self.process_mut(place) else { return };
        let elapsed = time - std::mem::replace(&mut process.last_beat, time);
        let server = process.server.clone();
        let now_ms = server.cluster.clock_us(now) / 1000;
        let mut silent = Vec::new();
        for peer in server.cluster.peers.all() {
            if elapsed > PAUSED {
                peer.heard_ms.store(now_ms, Ordering::Relaxed);
            } else if now_ms.saturating_sub(peer.heard_ms.load(Ordering::Relaxed)) > SILENT_MS {
                silent.extend(process.links.get(&peer.link()).map(|(_, wire, side)| (*wire, *side)));
            }
        }
        let draining = server.hub.is_draining() || process.leaving;
        for (wire, side) in silent {
            trace!(self, "{} has not heard of wire {wire} for long", server.hub.name);
            self.close_end(wire, side);
        }
        let mut batch = Batch::new(now);
        server.cluster.peers.send_heartbeat(&server.hub, server.cluster.clock_us(now), &mut batch);
        self.hand_over(place, batch);
        let load = Load {
            clients: server.hub.clients.count() as u32,
            max_clients: 1000,
            draining,
            ..Load::default()
        };
        self.with_node(place, |node, now| {
            node.set_load(now, load);
            server.cluster.see(seen(node, now));
        });
        self.later(place, SEC, Event::Beat);
    }

    /// Suspends a process, as SIGSTOP does.
    pub fn stop(&mut self, place: usize, time: Time) {
        if let Some(process) = self.process_mut(place) {
            process.stands_still = true;
            trace!(self, "{} stands still for {} ms", self.places[place].name, time / MS);
            self.later(place, time, Event::GoOn);
        }
    }

    /// Resumes it. It sees either the new time first, or what its socket has collected.
    pub fn go_on(&mut self, place: usize) {
        let time_first = self.chance.bool();
        let Some(process) = self.process_mut(place).filter(|process| process.stands_still) else { return };
        process.stands_still = false;
        let (socket, held) = (std::mem::take(&mut process.socket), std::mem::take(&mut process.held));
        held.into_iter().for_each(|event| self.later(place, 0, event));
        trace!(self, "{} goes on", self.places[place].name);
        if time_first {
            self.timer(place);
        }
        for (from, packet) in socket {
            let to = self.places[place].addr;
            self.packet(from, to, packet);
        }
    }

    /// Kills a process. Its machine resets the connections, or is dead as well.
    pub fn kill(&mut self, place: usize, machine_too: bool) {
        let Some(process) = self.places[place].process.take() else { return };
        trace!(self, "{} dies, machine too: {machine_too}", self.places[place].name);
        self.places[place].refuses = !machine_too;
        self.cut_off_wires(place, process.boot, machine_too);
        for person in process.clients.into_values() {
            self.people[person].is_gone = true;
        }
    }

    /// Asks a server to stop.
    pub fn drain(&mut self, place: usize) {
        let now = self.now(place);
        let Some(process) = self.process_mut(place).filter(|process| !process.leaving) else { return };
        process.leaving = true;
        let server = process.server.clone();
        trace!(self, "{} drains", server.hub.name);
        self.with_node(place, |node, now| node.set_load(now, Load { draining: true, ..Load::default() }));
        let mut batch = Batch::new(now);
        server.send_away(false, &mut batch);
        self.hand_over(place, batch);
        let mut batch = Batch::new(now);
        server.cluster.peers.tell_leaving(&mut batch);
        self.hand_over(place, batch);
        let links: Vec<Arc<Peer>> = self
            .process(place)
            .map_or(Vec::new(), |p| p.links.values().map(|(peer, ..)| peer.clone()).collect());
        for peer in links {
            if peer.outbox.close(false, |_| {}) == hubbub_hub::outbox::Push::Flush {
                let remote: Arc<dyn Remote> = peer;
                self.flush(place, &remote);
            }
        }
        self.later(place, 3 * SEC, Event::LeaveNow);
        self.left_if_unlinked(place);
    }

    pub fn left_if_unlinked(&mut self, place: usize) {
        if self.process(place).is_some_and(|process| process.leaving && process.links.is_empty()) {
            self.left(place);
        }
    }

    /// Ends a stopping server, after its links are closed or the wait is over.
    pub fn left(&mut self, place: usize) {
        self.with_node(place, |node, now| node.leave(now));
        self.kill(place, false);
    }

    /// Whether a place considers a run alive.
    pub fn sees(&self, place: usize, id: Uuid) -> bool {
        let there = |state| matches!(state, State::Alive | State::Suspect);
        self.process(place).is_some_and(|p| p.node.members().any(|m| m.member.id == id && there(m.state)))
    }
}
