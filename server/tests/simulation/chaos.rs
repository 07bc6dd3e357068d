//! The fault injection phase: random client actions, and random host, process and network failures.

use crate::clients::Role;
use crate::host::Host;
use crate::world::{MS, SEC, Time, World, trace};
use hubbub_shared::names::Pattern;
use hubbub_testkit::network::Conditions;
use std::net::SocketAddr;
use std::time::Duration;

pub(crate) const CHANNELS: [&str; 5] = ["ops", "web", "a.b", "a.c", "x.1"];
const PATTERNS: [&str; 8] = ["ops", "web", "a.b", "a.*", "a.>", ">", "*", "x.*"];
pub(crate) const GROUPS: [&str; 2] = ["red", "blue"];
const SERVICES: [&str; 3] = ["upper", "lower", "count"];
const NAMES: [&str; 4] = ["ann", "bob", "cyd", "dan"];
/// The maximum number of clients per server.
const MAX_CLIENTS: usize = 6;

fn addr(host: usize, addr_changes: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, addr_changes, host as u8 + 1], 7412))
}

impl World {
    fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.rng.usize(0..items.len())])
    }

    /// Starts three to five servers at staggered times.
    pub(crate) fn start_cluster(&mut self) {
        let host_count = self.rng.usize(3..6);
        for index in 0..host_count {
            self.hosts.push(Host {
                name: ["alpha", "beta", "gamma", "delta", "omega"][index].to_owned(),
                addr: addr(index, 0),
                addr_changes: 0,
                process: None,
                is_up: true,
                clock_skew_ms: self.rng.i64(-300..300),
            });
        }
        for host in 0..host_count {
            let seeds = self.host_addrs();
            self.start_server(host, &seeds);
            let duration = self.rng.u64(0..400 * MS);
            self.run_for(duration);
        }
        self.run_for(2 * SEC);
    }

    /// Returns the current addresses of all hosts, through which a starting server joins the
    /// cluster.
    fn host_addrs(&self) -> Vec<SocketAddr> {
        self.hosts.iter().map(|host| host.addr).collect()
    }

    /// Runs 8 to 15 seconds of random actions and faults.
    pub(crate) fn run_chaos(&mut self) {
        let end = self.time + self.rng.u64(8..16) * SEC;
        let mean_action_interval = self.rng.u64(30..200) * MS;
        let mean_fault_interval = self.rng.u64(400..2_500) * MS;
        let mut next_action = self.time;
        let mut next_fault = self.time + mean_fault_interval;
        while self.time < end {
            let next = next_action.min(next_fault).min(end);
            self.run_for(next - self.time);
            if self.time >= next_action {
                self.random_action();
                next_action = self.time + self.rng.u64(1..2 * mean_action_interval);
            }
            if self.time >= next_fault {
                self.inject_fault();
                next_fault = self.time + self.rng.u64(1..2 * mean_fault_interval);
            }
        }
    }

    fn pick_client(&mut self, filter: impl Fn(&Role) -> bool) -> Option<usize> {
        let candidates: Vec<usize> = (0..self.clients.len())
            .filter(|index| {
                !self.clients[*index].disconnected && filter(&self.clients[*index].role)
            })
            .collect();
        self.pick(&candidates)
    }

    /// Makes a random client perform a random action.
    fn random_action(&mut self) {
        let plain = |role: &Role| *role == Role::Plain;
        let plain_or_member = |role: &Role| matches!(role, Role::Plain | Role::Member(_));
        match self.rng.u32(0..100) {
            0..12 => self.connect_random_client(),
            12..16 => {
                if let Some(client_idx) = self.pick_client(plain_or_member) {
                    self.disconnect(client_idx);
                }
            }
            16..19 => self.send_from_random_client(plain, |world| {
                let name = world.pick(&NAMES).unwrap_or("eve");
                format!(r#""op":"name","name":"{name}""#)
            }),
            19..29 => {
                if let Some(client_idx) = self.pick_client(plain_or_member) {
                    self.subscribe_random(client_idx);
                }
            }
            29..33 => {
                if let Some(client_idx) = self.pick_client(plain_or_member) {
                    let subscriptions = self.clients[client_idx].client.subscriptions();
                    if !subscriptions.is_empty() {
                        let pattern = subscriptions[self.rng.usize(0..subscriptions.len())]
                            .pattern
                            .clone();
                        self.send_command(
                            client_idx,
                            &format!(r#""op":"unsubscribe","channel":"{pattern}""#),
                        );
                    }
                }
            }
            33..73 => {
                if let Some(client_idx) = self.pick_client(plain_or_member) {
                    let channel = self.pick(&CHANNELS).unwrap_or("ops");
                    let count = self.rng.u64(1..4);
                    self.publish(client_idx, channel, count);
                }
            }
            73..77 => {
                self.checks.last_direct_number += 1;
                let number = self.checks.last_direct_number;
                self.send_from_random_client(plain, |world| {
                    let name = world.pick(&NAMES).unwrap_or("eve");
                    let host = world.rng.usize(0..world.hosts.len());
                    let server = if world.rng.bool() {
                        format!("@{}", world.hosts[host].name)
                    } else {
                        String::new()
                    };
                    format!(r#""op":"msg","to":"{name}{server}","data":{{"d":{number}}}"#)
                });
            }
            77..80 => self.offer_random_service(),
            80..82 => {
                if let Some(client_idx) = self.pick_client(plain)
                    && let Some(service) = self.clients[client_idx].services.pop_first()
                {
                    self.send_command(
                        client_idx,
                        &format!(r#""op":"unserve","service":"{service}""#),
                    );
                }
            }
            82..90 => self.send_from_random_client(plain, |world| {
                let service = world.pick(&SERVICES).unwrap_or("upper");
                let nonce = world.rng.u32(..);
                let ms = world.rng.u64(200..3_000);
                let data = format!(r#"{{"q":{nonce}}}"#);
                format!(r#""op":"request","service":"{service}","timeout_ms":{ms},"data":{data}"#)
            }),
            _ => self.send_from_random_client(plain, |world| {
                let channel = world.pick(&CHANNELS).unwrap_or("ops");
                match world.rng.u32(0..6) {
                    0 => r#""op":"clients","state":"all""#.to_owned(),
                    1 => r#""op":"channels""#.to_owned(),
                    2 => r#""op":"services""#.to_owned(),
                    3 => format!(r#""op":"who","channel":"{channel}""#),
                    4 => format!(r#""op":"history","channel":"{channel}""#),
                    _ => r#""op":"whois","name":"ann""#.to_owned(),
                }
            }),
        }
    }

    fn send_from_random_client(
        &mut self,
        filter: impl Fn(&Role) -> bool,
        make_command: impl FnOnce(&mut World) -> String,
    ) {
        if let Some(client_idx) = self.pick_client(filter) {
            let command = make_command(self);
            self.send_command(client_idx, &command);
        }
    }

    fn connect_random_client(&mut self) {
        let mut hosts = self.active_hosts();
        hosts.retain(|host| {
            self.process(*host)
                .is_some_and(|p| p.clients.len() < MAX_CLIENTS && !p.suspended)
        });
        let Some(host) = self.pick(&hosts) else {
            return;
        };
        let role = match self.rng.u32(0..3) {
            0 => Role::Member(self.pick(&GROUPS).unwrap_or("red")),
            _ => Role::Plain,
        };
        let client_idx = self.connect(host, role);
        self.subscribe_random(client_idx);
    }

    fn subscribe_random(&mut self, client_idx: usize) {
        let pattern = self.pick(&PATTERNS).unwrap_or("ops");
        let group = match self.clients[client_idx].role {
            Role::Member(group) => Some(group),
            _ => None,
        };
        self.subscribe_to(client_idx, pattern, group);
    }

    pub(crate) fn subscribe_to(&mut self, client_idx: usize, pattern: &str, group: Option<&str>) {
        let group = group.map_or(String::new(), |group| format!(r#","group":"{group}""#));
        self.clients[client_idx]
            .subscription_history
            .push(Pattern::parse(pattern).expect("a pattern"));
        self.send_command(
            client_idx,
            &format!(r#""op":"subscribe","channel":"{pattern}"{group}"#),
        );
    }

    fn offer_random_service(&mut self) {
        let Some(client_idx) = self.pick_client(|role| *role == Role::Plain) else {
            return;
        };
        let service = self.pick(&SERVICES).unwrap_or("upper");
        self.clients[client_idx].services.insert(service.to_owned());
        self.send_command(
            client_idx,
            &format!(r#""op":"serve","service":"{service}","description":"a test service""#),
        );
    }

    /// Injects a random host, process or network fault.
    fn inject_fault(&mut self) {
        let active = self.active_hosts();
        match self.rng.u32(0..100) {
            0..20 => {
                let a = self.rng.usize(0..self.hosts.len());
                let b = self.rng.usize(0..self.hosts.len());
                let a = self.hosts[a].addr;
                let b = self.hosts[b].addr;
                let both_directions = self.rng.bool();
                trace!(
                    self,
                    "network path cut from {a} to {b}, both directions: {both_directions}"
                );
                self.network.cut(a, b);
                if both_directions {
                    self.network.cut(b, a);
                }
            }
            20..30 => {
                let mut sides = [Vec::new(), Vec::new()];
                for host in &self.hosts {
                    sides[usize::from(self.rng.bool())].push(host.addr);
                }
                trace!(self, "network partitioned: {sides:?}");
                self.network.partition(&sides[0], &sides[1]);
            }
            30..52 => {
                trace!(self, "network healed");
                self.network.heal();
            }
            52..62 => {
                let max_delay = Duration::from_millis(self.rng.u64(1..200));
                let loss_per_10k = self.rng.u32(0..3_000);
                let duplicates_per_10k = self.rng.u32(0..1_000);
                let delay = (Duration::from_micros(100), max_delay);
                self.network.conditions = Conditions {
                    delay,
                    loss_per_10k,
                    duplicates_per_10k,
                };
            }
            62..70 if active.len() > 1 => {
                let host = self.pick(&active);
                let host_dies = self.rng.bool();
                if let Some(host) = host {
                    self.kill(host, host_dies);
                }
            }
            70..73 if active.len() > 1 => {
                let host = self.pick(&active);
                if let Some(host) =
                    host.filter(|host| self.process(*host).is_some_and(|p| !p.suspended))
                {
                    self.drain(host);
                }
            }
            73..83 => {
                let duration: Time = self.rng.u64(100..8_000) * MS;
                if let Some(host) = self.pick(&active) {
                    self.suspend(host, duration);
                }
            }
            83..92 => self.restart_dead_server(),
            _ => {
                let recent: Vec<u64> = self.connections.keys().rev().take(10).copied().collect();
                if let Some(conn) = self.pick(&recent) {
                    self.break_connection(conn);
                }
            }
        }
    }

    /// Restarts a random dead server, sometimes at a new address.
    fn restart_dead_server(&mut self) {
        let dead: Vec<usize> = (0..self.hosts.len())
            .filter(|index| self.process(*index).is_none())
            .collect();
        let Some(host) = self.pick(&dead) else {
            return;
        };
        if self.rng.u32(0..4) == 0 {
            self.hosts[host].addr_changes += 1;
            self.hosts[host].addr = addr(host, self.hosts[host].addr_changes);
        }
        self.hosts[host].is_up = true;
        let seeds = self.host_addrs();
        self.start_server(host, &seeds);
    }

    /// Repairs the network, resumes suspended servers and restarts some of the dead ones.
    pub(crate) fn heal(&mut self) {
        trace!(self, "healing all faults");
        self.is_healed = true;
        self.network.heal();
        self.network.conditions = Conditions::default();
        for host in 0..self.hosts.len() {
            if self.process(host).is_some_and(|process| process.leaving) {
                self.kill(host, /* host_dies */ false);
            }
            self.resume(host);
            self.hosts[host].is_up |= self.process(host).is_some();
        }
        for _ in 0..self.hosts.len() {
            if self.rng.bool() || self.active_hosts().len() < 2 {
                self.restart_dead_server();
            }
        }
    }
}
