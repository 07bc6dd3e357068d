//! A deterministic simulation of several [`LinkArbiter`]s.
//!
//! The simulation injects delays, resets, partitions, one-way connectivity and server restarts.
//! Each start of a server has a new run ID. Once the faults stop, every pair of servers must
//! converge on one link (TCP connection).

use super::*;
use fastrand::Rng;
use hubbub_shared::clock;
use std::collections::BTreeSet;

/// The time at which fault injection stops. The links must then converge by [`CONVERGED_BY_MS`] and
/// remain stable until [`END_MS`].
const FAULTS_END_MS: u64 = 20_000;
const CONVERGED_BY_MS: u64 = FAULTS_END_MS + 10_000;
const END_MS: u64 = CONVERGED_BY_MS + 10_000;
/// The maximum duration of a dial.
const MAX_DIAL_MS: u64 = 3_000;
/// The maximum time until each end of a broken link detects the break.
const MAX_DETECTION_MS: u64 = 2_000;

#[derive(Debug, Clone)]
enum Event {
    Timeout {
        server: usize,
        run_id: RunId,
    },
    MembershipChange {
        server: usize,
        run_id: RunId,
        is_live: bool,
    },
    Syn {
        link: usize,
    },
    DialFailed {
        link: usize,
        error: DialError,
    },
    HandshakeDone {
        link: usize,
        end: usize,
    },
    Adopted {
        link: usize,
        end: usize,
    },
    Lost {
        link: usize,
        end: usize,
    },
    InjectFault,
}

/// A TCP connection. Each array has one element per end, and index 0 is the end that dialed.
struct Link {
    /// The server index and run ID at each end.
    ends: [(usize, RunId); 2],
    is_open: [bool; 2],
    is_broken: bool,
    /// The time of the latest scheduled delivery at each end, which keeps deliveries in order.
    last_arrival: [u64; 2],
}

struct Server {
    member: Member,
    arbiter: LinkArbiter,
    active: BTreeMap<RunId, u64>,
    dialing: BTreeSet<RunId>,
    /// The peers reported as "dead" or "suspect" since their link was last activated.
    reported: BTreeSet<(RunId, &'static str)>,
    timeout_at: Option<u64>,
}

struct World {
    start: Instant,
    now: u64,
    rng: Rng,
    events: BTreeMap<(u64, u64), Event>,
    event_seq: u64,
    servers: Vec<Server>,
    server_by_run_id: BTreeMap<RunId, usize>,
    links: Vec<Link>,
    /// The pairs of servers that are currently partitioned.
    partitions: BTreeSet<(usize, usize)>,
    /// The pairs in which the first server can never dial the second.
    one_way: BTreeSet<(usize, usize)>,
    trace: Vec<(u64, usize, ArbiterAction)>,
}

impl World {
    fn new(seed: u64, count: usize) -> Self {
        let mut world = World {
            start: clock::now(),
            now: 0,
            rng: Rng::with_seed(seed),
            events: BTreeMap::new(),
            event_seq: 0,
            servers: Vec::new(),
            server_by_run_id: BTreeMap::new(),
            links: Vec::new(),
            partitions: BTreeSet::new(),
            one_way: BTreeSet::new(),
            trace: Vec::new(),
        };
        for server in 0..count {
            let member = world.new_member(server);
            world.server_by_run_id.insert(member.id, server);
            world.servers.push(Server::new(member));
            for other in 0..server {
                match world.rng.u8(..6) {
                    0 => world.one_way.insert((server, other)),
                    1 => world.one_way.insert((other, server)),
                    _ => false,
                };
            }
        }
        for server in 0..count {
            world.introduce(server);
        }
        world.schedule_within(0, 1_000, Event::InjectFault);
        world
    }

    fn new_member(&mut self, server: usize) -> Member {
        let id = RunId::from_u128((u128::from(self.now) << 80) | (self.rng.u128(..) >> 60));
        Member {
            id,
            generation: 0,
            name: format!("s{server}"),
            pid: 1,
            client_addr: SocketAddr::from(([10, 0, 0, 1], 7000 + server as u16)),
            peer_addr: SocketAddr::from(([10, 0, 0, 1], 8000 + server as u16)),
            version: "1".to_owned(),
        }
    }

    /// Schedules the membership events that make a new server and the running ones known to each
    /// other.
    fn introduce(&mut self, server: usize) {
        let run_id = self.servers[server].member.id;
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            let other_run_id = self.servers[other].member.id;
            self.schedule_within(
                0,
                1_000,
                Event::MembershipChange {
                    server,
                    run_id: other_run_id,
                    is_live: true,
                },
            );
            self.schedule_within(
                0,
                1_000,
                Event::MembershipChange {
                    server: other,
                    run_id,
                    is_live: true,
                },
            );
        }
    }

    fn schedule_at(&mut self, time: u64, event: Event) {
        self.event_seq += 1;
        self.events.insert((time, self.event_seq), event);
    }

    fn schedule_within(&mut self, min_ms: u64, max_ms: u64, event: Event) {
        let time = self.now + self.rng.u64(min_ms..=max_ms);
        self.schedule_at(time, event);
    }

    /// Schedules an event at one end of a link, after all events sent there earlier.
    fn send(&mut self, link: usize, end: usize, event: Event) {
        let time = (self.now + self.rng.u64(1..=100)).max(self.links[link].last_arrival[end] + 1);
        self.links[link].last_arrival[end] = time;
        self.schedule_at(time, event);
    }

    fn faults_ended(&self) -> bool {
        self.now >= FAULTS_END_MS
    }

    fn is_partitioned(&self, a: usize, b: usize) -> bool {
        self.partitions.contains(&(a.min(b), a.max(b)))
    }

    fn is_running(&self, (server, run_id): (usize, RunId)) -> bool {
        self.servers[server].member.id == run_id
    }

    /// Breaks a connection. Each end detects this after a random delay.
    fn break_link(&mut self, link: usize) {
        self.links[link].is_broken = true;
        for end in 0..2 {
            self.schedule_within(0, MAX_DETECTION_MS, Event::Lost { link, end });
        }
    }

    fn inject_fault(&mut self) {
        if self.faults_ended() {
            self.partitions.clear();
            return;
        }
        let count = self.servers.len();
        let a = self.rng.usize(..count);
        let b = self.rng.usize(..count);
        match self.rng.u8(..8) {
            0 => self.restart(a),
            1 | 2 if a != b => {
                if !self.partitions.remove(&(a.min(b), a.max(b))) {
                    self.partitions.insert((a.min(b), a.max(b)));
                    let between =
                        |l: &Link| !l.is_broken && l.ends.iter().all(|(s, _)| *s == a || *s == b);
                    let dead: Vec<_> = (0..self.links.len())
                        .filter(|l| between(&self.links[*l]))
                        .collect();
                    for link in dead {
                        self.break_link(link);
                    }
                }
            }
            _ => {
                let live: Vec<_> = (0..self.links.len())
                    .filter(|l| !self.links[*l].is_broken)
                    .collect();
                if let Some(link) = self.rng.choice(live) {
                    self.break_link(link);
                }
            }
        }
        let time = self.now + self.rng.u64(1..1_500);
        self.schedule_at(time.min(FAULTS_END_MS), Event::InjectFault);
    }

    fn restart(&mut self, server: usize) {
        let member = self.new_member(server);
        let old = std::mem::replace(&mut self.servers[server], Server::new(member))
            .member
            .id;
        self.server_by_run_id
            .insert(self.servers[server].member.id, server);
        let live: Vec<_> = (0..self.links.len())
            .filter(|l| !self.links[*l].is_broken)
            .collect();
        for link in live {
            if self.links[link].ends.contains(&(server, old)) {
                self.break_link(link);
            }
        }
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            self.schedule_within(
                0,
                3_000,
                Event::MembershipChange {
                    server: other,
                    run_id: old,
                    is_live: false,
                },
            );
        }
        self.introduce(server);
    }

    fn dial(&mut self, server: usize, peer: RunId) {
        let to = self.server_by_run_id[&peer];
        let link = self.links.len();
        let ends = [(server, self.servers[server].member.id), (to, peer)];
        self.links.push(Link {
            ends,
            is_open: [false; 2],
            is_broken: false,
            last_arrival: [0; 2],
        });
        let conflict = DialError::Rejected(RejectCode::NameTaken, "taken".to_owned());
        match self.rng.u8(..20) {
            0 if !self.faults_ended() => self.schedule_within(
                1,
                MAX_DIAL_MS,
                Event::DialFailed {
                    link,
                    error: DialError::Unreachable,
                },
            ),
            1 if !self.faults_ended() => self.schedule_within(
                1,
                200,
                Event::DialFailed {
                    link,
                    error: conflict,
                },
            ),
            _ => self.send(link, 1, Event::Syn { link }),
        }
    }

    fn handle(&mut self, event: Event) {
        let now = self.start + Duration::from_millis(self.now);
        let server = match event {
            Event::Timeout { server, run_id } => {
                if !self.is_running((server, run_id))
                    || self.servers[server].timeout_at != Some(self.now)
                {
                    return;
                }
                self.servers[server].timeout_at = None;
                let jitter = self.rng.f64();
                self.servers[server].arbiter.handle_timeout(now, jitter);
                server
            }
            Event::MembershipChange {
                server,
                run_id,
                is_live,
            } => {
                let member = &self.servers[self.server_by_run_id[&run_id]].member;
                let is_current = member.id == run_id;
                let member = member.clone();
                let arbiter = &mut self.servers[server].arbiter;
                match (is_live, is_current) {
                    (true, true) => arbiter.add_peer(now, &member),
                    (true, false) => (),
                    (false, _) => arbiter.remove_peer(run_id),
                }
                server
            }
            Event::Syn { link } => {
                let [(a, _), remote] = self.links[link].ends;
                if self.is_partitioned(a, remote.0) || self.one_way.contains(&(a, remote.0)) {
                    self.schedule_within(
                        MAX_DIAL_MS,
                        MAX_DIAL_MS,
                        Event::DialFailed {
                            link,
                            error: DialError::Unreachable,
                        },
                    );
                } else if !self.is_running(remote) {
                    let wrong_run_id =
                        DialError::Rejected(RejectCode::WrongRunId, "another".to_owned());
                    let error = if self.rng.bool() {
                        DialError::ConnectionRefused
                    } else {
                        wrong_run_id
                    };
                    self.send(link, 0, Event::DialFailed { link, error });
                } else {
                    self.send(link, 0, Event::HandshakeDone { link, end: 0 });
                }
                return;
            }
            Event::DialFailed { link, error } => {
                let [local, (_, peer)] = self.links[link].ends;
                if !self.is_running(local) {
                    return;
                }
                assert!(self.servers[local.0].dialing.remove(&peer));
                self.servers[local.0]
                    .arbiter
                    .on_dial_failed(now, peer, error);
                local.0
            }
            Event::HandshakeDone { link, end } => {
                let local = self.links[link].ends[end];
                let (remote, peer) = self.links[link].ends[1 - end];
                if !self.is_running(local) {
                    return;
                }
                if self.links[link].is_broken {
                    if end == 0 {
                        let error = DialError::Unreachable;
                        self.schedule_within(
                            0,
                            MAX_DETECTION_MS,
                            Event::DialFailed { link, error },
                        );
                    }
                    return;
                }
                self.links[link].is_open[end] = true;
                if end == 0 {
                    assert!(self.servers[local.0].dialing.remove(&peer));
                    self.send(link, 1, Event::HandshakeDone { link, end: 1 });
                } else if self.is_running((remote, peer)) {
                    let member = self.servers[remote].member.clone();
                    self.servers[local.0].arbiter.add_peer(now, &member);
                }
                self.servers[local.0]
                    .arbiter
                    .on_handshake(now, link as u64, peer, end == 0);
                local.0
            }
            Event::Adopted { link, end } => {
                if self.links[link].is_broken || !self.links[link].is_open[end] {
                    return;
                }
                let server = self.links[link].ends[end].0;
                self.servers[server].arbiter.on_adopted(now, link as u64);
                server
            }
            Event::Lost { link, end } => {
                let local = self.links[link].ends[end];
                if !std::mem::take(&mut self.links[link].is_open[end]) || !self.is_running(local) {
                    return;
                }
                self.servers[local.0].arbiter.on_link_lost(now, link as u64);
                local.0
            }
            Event::InjectFault => return self.inject_fault(),
        };
        self.apply_actions(server);
    }

    /// Applies a server's pending actions and checks that they are consistent.
    fn apply_actions(&mut self, server: usize) {
        let run_id = self.servers[server].member.id;
        while let Some(action) = self.servers[server].arbiter.poll() {
            self.trace.push((self.now, server, action.clone()));
            let state = &mut self.servers[server];
            match action {
                ArbiterAction::Dial { peer, .. } => {
                    assert!(state.dialing.insert(peer), "two dials to {peer}");
                    self.dial(server, peer);
                }
                ArbiterAction::Adopt { link } => {
                    let link = link as usize;
                    let end = usize::from(self.links[link].ends[1] == (server, run_id));
                    assert!(
                        run_id < self.links[link].ends[1 - end].1,
                        "the server with the higher ID adopted a link"
                    );
                    self.send(link, 1 - end, Event::Adopted { link, end: 1 - end });
                }
                ArbiterAction::Activate { link, peer } => {
                    assert_eq!(
                        state.active.insert(peer, link),
                        None,
                        "two links in use with {peer}"
                    );
                    state.reported.retain(|(id, _)| *id != peer);
                    let connection = &self.links[link as usize];
                    let end = usize::from(connection.ends[1] == (server, run_id));
                    assert!(
                        connection.is_open[end] && connection.ends[1 - end].1 == peer,
                        "unknown link"
                    );
                }
                ArbiterAction::Close { link, .. } => {
                    assert!(
                        state.active.values().all(|active| *active != link),
                        "closed a link in use"
                    );
                    let link = link as usize;
                    let end = usize::from(self.links[link].ends[1] == (server, run_id));
                    self.links[link].is_open[end] = false;
                    if !self.links[link].is_broken {
                        self.send(link, 1 - end, Event::Lost { link, end: 1 - end });
                    }
                }
                ArbiterAction::Lost { peer } => {
                    assert!(state.active.remove(&peer).is_some(), "no link was in use")
                }
                ArbiterAction::Dead { peer } => {
                    assert!(state.reported.insert((peer, "dead")), "reported twice")
                }
                ArbiterAction::Suspect { peer } => {
                    assert!(state.reported.insert((peer, "suspect")), "reported twice")
                }
                ArbiterAction::Conflict { .. } => (),
            }
        }
        let deadline = self.servers[server].arbiter.deadline();
        let deadline = deadline.map(|d| d.saturating_duration_since(self.start));
        // Timers may fire late, but never early.
        let timeout = deadline.map(|d| self.now.max(d.as_nanos().div_ceil(1_000_000) as u64));
        if timeout.is_some() && timeout != self.servers[server].timeout_at {
            self.schedule_at(
                timeout.unwrap_or_default(),
                Event::Timeout { server, run_id },
            );
        }
        self.servers[server].timeout_at = timeout;
    }

    fn run_until(&mut self, until: u64) {
        while let Some(next) = self
            .events
            .first_entry()
            .filter(|next| next.key().0 <= until)
        {
            self.now = next.key().0;
            let event = next.remove();
            self.handle(event);
        }
    }

    /// Returns the active link of each pair of servers. Panics unless both ends agree on one.
    fn active_links(&self) -> Vec<u64> {
        let mut links = Vec::new();
        for a in &self.servers {
            for b in self.servers.iter().filter(|b| b.member.id > a.member.id) {
                let link_a = a.active.get(&b.member.id);
                let link_b = b.active.get(&a.member.id);
                assert_eq!(
                    link_a, link_b,
                    "{} and {} use two links",
                    a.member.name, b.member.name
                );
                links.push(
                    *link_a.unwrap_or_else(|| {
                        panic!("{} and {}: no link", a.member.name, b.member.name)
                    }),
                );
            }
            assert_eq!(
                a.active.len(),
                self.servers.len() - 1,
                "a link to a dead process is still active"
            );
        }
        links
    }
}

impl Server {
    fn new(member: Member) -> Self {
        Server {
            arbiter: LinkArbiter::new(member.id),
            member,
            active: BTreeMap::new(),
            dialing: BTreeSet::new(),
            reported: BTreeSet::new(),
            timeout_at: None,
        }
    }
}

/// Prints the seed and server count if the simulation panics.
struct SeedGuard(u64, usize);

impl Drop for SeedGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("simulation failed: seed {}, {} servers", self.0, self.1);
        }
    }
}

fn simulate(seed: u64, count: usize) -> Vec<(u64, usize, ArbiterAction)> {
    let _seed = SeedGuard(seed, count);
    let mut world = World::new(seed, count);
    world.run_until(CONVERGED_BY_MS);
    let links = world.active_links();
    world.run_until(END_MS);
    assert_eq!(
        world.active_links(),
        links,
        "links changed after the network recovered"
    );
    world.trace
}

fn simulate_seeds(seeds: std::ops::Range<u64>, count: usize) {
    for seed in seeds {
        let trace = simulate(seed, count);
        let _seed = SeedGuard(seed, count);
        assert!(
            trace == simulate(seed, count),
            "the same seed produced a different trace"
        );
    }
}

#[test]
fn two_servers_converge_on_one_link() {
    simulate_seeds(0..1_000, 2);
}

#[test]
fn five_servers_converge_on_one_link_per_pair() {
    simulate_seeds(0..1_000, 5);
}
