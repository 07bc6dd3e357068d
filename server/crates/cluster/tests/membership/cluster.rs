//! A cluster of membership state machines on a simulated network.
//!
//! Servers can be started, suspended, killed and restarted. Each one records its events with
//! timestamps.

use hubbub_broker::Now;
use hubbub_cluster::Member;
use hubbub_cluster::crypto::KeyRing;
use hubbub_cluster::membership::{
    GossipConfig, GossipEffect, MemberEvent, MemberState, Membership,
};
use hubbub_shared::{RunId, Timestamp, clock};
use hubbub_testkit::network::{Conditions, Network};
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The wall-clock start time of every simulation.
pub(crate) const EPOCH: Timestamp = Timestamp::from_unix_ms(1_777_627_800_000);

/// A simulated server, which keeps its address across restarts.
pub(crate) struct SimServer {
    /// The membership state of the running process, or `None` if the server was killed.
    pub membership: Option<Membership>,
    pub addr: SocketAddr,
    /// The emitted events, each with the time since the simulation started.
    pub events: Vec<(Duration, MemberEvent)>,
    /// The offset of the server's wall clock from the simulated time.
    pub clock_skew_ms: i64,
    suspended: bool,
    /// Packets that arrived while the server was suspended.
    socket_buffer: Vec<(SocketAddr, Vec<u8>)>,
    deadline: Option<Instant>,
}

/// A set of servers and the network between them.
pub(crate) struct SimCluster {
    pub network: Network,
    pub servers: Vec<SimServer>,
    /// If set, records every sent packet as `(from, to, packet)`.
    pub captured: Option<Vec<(SocketAddr, SocketAddr, Vec<u8>)>>,
    seed: u64,
    /// The number of server processes started so far.
    incarnations: u64,
    start: Instant,
    time: Duration,
    deadlines: BinaryHeap<Reverse<(Instant, usize)>>,
}

/// Returns the address at which peers reach the server with this index.
pub(crate) fn addr(server: usize) -> SocketAddr {
    SocketAddr::from((
        [10, 0, (server / 250) as u8, (server % 250) as u8 + 1],
        7001,
    ))
}

/// Returns the cluster's shared key ring.
pub(crate) fn keys() -> KeyRing {
    KeyRing::new("lab", &["a secret".to_owned()])
}

impl SimCluster {
    /// Starts `servers` servers that all join through server 0. `seed` initializes the random
    /// number generators.
    pub(crate) fn start(seed: u64, servers: usize, conditions: Conditions) -> SimCluster {
        let mut cluster = SimCluster {
            network: Network::new(seed, conditions),
            servers: Vec::new(),
            captured: None,
            seed,
            incarnations: 0,
            start: clock::now(),
            time: Duration::ZERO,
            deadlines: BinaryHeap::new(),
        };
        for index in 0..servers {
            cluster.servers.push(SimServer {
                membership: None,
                addr: addr(index),
                events: Vec::new(),
                clock_skew_ms: 0,
                suspended: false,
                socket_buffer: Vec::new(),
                deadline: None,
            });
            cluster.start_server(index, &[0]);
        }
        cluster
    }

    /// Starts a new process for `server`, which joins the cluster through the servers in `seeds`.
    pub(crate) fn start_server(&mut self, server: usize, seeds: &[usize]) {
        self.incarnations += 1;
        let now = self.now(server);
        let mut uuid_suffix = [0; 10];
        uuid_suffix[2..].copy_from_slice(&self.incarnations.to_be_bytes());
        let member = Member {
            id: RunId::from_u128(
                uuid::Builder::from_unix_timestamp_millis(now.wall.unix_ms() as u64, &uuid_suffix)
                    .into_uuid()
                    .as_u128(),
            ),
            generation: 0,
            name: format!("server-{server}"),
            pid: 1000 + self.incarnations as u32,
            client_addr: SocketAddr::new(addr(server).ip(), 7000),
            peer_addr: addr(server),
            version: "0.1.0".to_owned(),
        };
        let seed = Some(self.seed ^ (self.incarnations << 20));
        let membership = Membership::new(
            member,
            GossipConfig {
                seed,
                keys: keys(),
                max_packet: 1400,
            },
            now,
        );

        let node = &mut self.servers[server];
        node.membership = Some(membership);
        node.suspended = false;
        node.socket_buffer.clear();
        for seed in seeds.iter().filter(|seed| **seed != server) {
            self.with_membership(server, |membership, now| {
                membership.announce(now, addr(*seed))
            });
        }
        self.apply_effects(server);
    }

    /// Kills a server without notifying its peers.
    pub(crate) fn kill(&mut self, server: usize) {
        self.servers[server].membership = None;
        self.servers[server].deadline = None;
    }

    /// Suspends a server, like SIGSTOP. Incoming packets are buffered.
    pub(crate) fn suspend(&mut self, server: usize) {
        self.servers[server].suspended = true;
    }

    /// Resumes a suspended server. If `timeout_first` is set, it handles its expired timers before
    /// the buffered packets.
    pub(crate) fn resume(&mut self, server: usize, timeout_first: bool) {
        self.servers[server].suspended = false;
        if timeout_first {
            self.with_membership(server, |membership, now| membership.handle_timeout(now));
        }
        for (from, packet) in std::mem::take(&mut self.servers[server].socket_buffer) {
            self.with_membership(server, |membership, now| {
                let _ = membership.handle_packet(now, from, &packet);
            });
        }
        self.with_membership(server, |membership, now| membership.handle_timeout(now));
    }

    /// Runs `call` with a server's membership state, then sends the resulting packets and records
    /// the resulting events.
    pub(crate) fn with_membership<R>(
        &mut self,
        server: usize,
        call: impl FnOnce(&mut Membership, Now) -> R,
    ) -> R {
        let now = self.now(server);
        let result = call(
            self.servers[server]
                .membership
                .as_mut()
                .expect("the server is running"),
            now,
        );
        self.apply_effects(server);
        result
    }

    fn apply_effects(&mut self, server: usize) {
        let now = self.start + self.time;
        let time = self.time;
        let node = &mut self.servers[server];
        let Some(membership) = &mut node.membership else {
            return;
        };
        while let Some(effect) = membership.poll() {
            match effect {
                GossipEffect::Send { to, packet } => {
                    if let Some(captured) = &mut self.captured {
                        captured.push((node.addr, to, packet.clone()));
                    }
                    self.network.send(now, node.addr, to, packet);
                }
                GossipEffect::Event(event) => node.events.push((time, event)),
            }
        }
        let deadline = membership.deadline();
        if deadline != node.deadline {
            node.deadline = deadline;
            self.deadlines
                .extend(deadline.map(|at| Reverse((at, server))));
        }
    }

    /// Advances the simulation by `duration`.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.start + self.time + duration;
        loop {
            let timer = self.deadlines.peek().map(|Reverse((at, _))| *at);
            let next = [timer, self.network.next_arrival()]
                .into_iter()
                .flatten()
                .min();
            let Some(next) = next.filter(|next| *next <= end) else {
                break;
            };
            self.time = self.time.max(next - self.start);
            while let Some(delivery) = self.network.pop_arrived(next) {
                self.receive_packet(delivery.from, delivery.to, &delivery.packet);
            }
            while let Some(Reverse((at, server))) =
                self.deadlines.peek().copied().filter(|d| d.0.0 <= next)
            {
                self.deadlines.pop();
                let node = &mut self.servers[server];
                if node.deadline == Some(at) {
                    node.deadline = None;
                    if !node.suspended && node.membership.is_some() {
                        self.with_membership(server, |membership, now| {
                            membership.handle_timeout(now)
                        });
                    }
                }
            }
        }
        self.time = end - self.start;
    }

    /// Delivers a packet to the server at `to`, bypassing the network.
    pub(crate) fn receive_packet(&mut self, from: SocketAddr, to: SocketAddr, packet: &[u8]) {
        let octets = match to {
            SocketAddr::V4(to) => to.ip().octets(),
            SocketAddr::V6(_) => return,
        };
        let server = usize::from(octets[2]) * 250 + usize::from(octets[3]) - 1;
        if server >= self.servers.len() {
            return;
        }
        let node = &mut self.servers[server];
        if node.suspended {
            if node.socket_buffer.len() < 1000 {
                node.socket_buffer.push((from, packet.to_vec()));
            }
        } else if node.membership.is_some() {
            self.with_membership(server, |membership, now| {
                let _ = membership.handle_packet(now, from, packet);
            });
        }
    }

    /// Advances in 50 ms steps until `condition` holds. Returns the elapsed time, or `None` on
    /// timeout.
    pub(crate) fn run_until(
        &mut self,
        timeout: Duration,
        condition: impl Fn(&SimCluster) -> bool,
    ) -> Option<Duration> {
        let start = self.time;
        while !condition(self) {
            if self.time - start >= timeout {
                return None;
            }
            self.run_for(Duration::from_millis(50));
        }
        Some(self.time - start)
    }

    /// Returns a running server's membership.
    pub(crate) fn membership(&self, server: usize) -> &Membership {
        self.servers[server]
            .membership
            .as_ref()
            .expect("the server is running")
    }

    /// Returns the server's run ID, which changes on every restart.
    pub(crate) fn id(&self, server: usize) -> RunId {
        self.membership(server).me().id
    }

    /// Returns the state of `other` as seen by `server`. If `other` has restarted, this is the
    /// state of its latest process.
    pub(crate) fn state_of(&self, server: usize, other: usize) -> Option<MemberState> {
        let is_other =
            |m: &&hubbub_cluster::membership::MemberRef<'_>| m.member.peer_addr == addr(other);
        let members: Vec<_> = self.membership(server).members().collect();
        members
            .iter()
            .filter(is_other)
            .max_by_key(|m| (m.member.id, m.member.generation))
            .map(|m| m.state)
    }

    /// Returns the addresses of the members that `server` considers alive or suspect.
    pub(crate) fn view(&self, server: usize) -> BTreeSet<SocketAddr> {
        let is_live = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
        self.membership(server)
            .members()
            .filter(|m| is_live(m.state))
            .map(|m| m.member.peer_addr)
            .collect()
    }

    /// Returns `true` if every active server considers exactly the active servers alive or suspect.
    pub(crate) fn is_converged(&self) -> bool {
        let active = self.active_servers();
        let all: BTreeSet<_> = active.iter().map(|server| addr(*server)).collect();
        active.iter().all(|server| {
            let mut view = self.view(*server);
            view.insert(addr(*server));
            view == all
        })
    }

    /// Returns the servers that are running and not suspended.
    pub(crate) fn active_servers(&self) -> Vec<usize> {
        let is_active =
            |s: &usize| self.servers[*s].membership.is_some() && !self.servers[*s].suspended;
        (0..self.servers.len()).filter(is_active).collect()
    }

    /// Returns the number of `Down` events recorded by all servers.
    pub(crate) fn down_event_count(&self) -> usize {
        let down = |e: &&(Duration, MemberEvent)| matches!(e.1, MemberEvent::Down { .. });
        self.servers
            .iter()
            .map(|node| node.events.iter().filter(down).count())
            .sum()
    }

    pub(crate) fn clear_events(&mut self) {
        for server in &mut self.servers {
            server.events.clear();
        }
    }

    /// Returns the monotonic and wall-clock time on `server`.
    pub(crate) fn now(&self, server: usize) -> Now {
        let skew = self
            .servers
            .get(server)
            .map_or(0, |node| node.clock_skew_ms);
        Now {
            instant: self.start + self.time,
            wall: (EPOCH + self.time).add_ms(skew),
        }
    }
}
