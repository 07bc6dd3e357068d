//! A simulated network with its own clock. Packets are delayed, lost, duplicated and reordered at random, by a
//! seed, and links can be cut in one direction. It does not look at the packets. `fleet` connects memberships with
//! it.

#![allow(dead_code)] // each test and benchmark uses a part of it

pub mod fleet;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How the network treats packets.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The shortest and the longest delay of a packet. Random delays reorder packets.
    pub delay: (Duration, Duration),
    /// How many of 10,000 packets are lost.
    pub loss_per_10k: u32,
    /// How many of 10,000 packets are duplicated.
    pub duplicates_per_10k: u32,
}

impl Default for Conditions {
    fn default() -> Self {
        Conditions { delay: (Duration::from_micros(100), Duration::from_millis(2)), loss_per_10k: 0, duplicates_per_10k: 0 }
    }
}

/// One delivered packet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delivery {
    at: Instant,
    sequence: u64,
    /// The sender.
    pub from: SocketAddr,
    /// The receiver.
    pub to: SocketAddr,
    /// The content.
    pub packet: Vec<u8>,
}

/// The packets in flight, and the links that are cut.
pub struct Network {
    /// May be changed at any time, and applies to packets sent afterwards.
    pub conditions: Conditions,
    rng: fastrand::Rng,
    cut: BTreeSet<(SocketAddr, SocketAddr)>,
    in_flight: BinaryHeap<Reverse<Delivery>>,
    sequence: u64,
}

impl Network {
    /// A network whose random numbers come from a seed.
    pub fn new(seed: u64, conditions: Conditions) -> Network {
        let (cut, in_flight) = (BTreeSet::new(), BinaryHeap::new());
        Network { conditions, rng: fastrand::Rng::with_seed(seed), cut, in_flight, sequence: 0 }
    }

    /// Sends a packet, which may get lost.
    pub fn send(&mut self, now: Instant, from: SocketAddr, to: SocketAddr, packet: Vec<u8>) {
        let Conditions { delay: (min_delay, max_delay), loss_per_10k, duplicates_per_10k } = self.conditions;
        if self.cut.contains(&(from, to)) || self.rng.u32(0..10_000) < loss_per_10k {
            return;
        }
        for _ in 0..1 + usize::from(self.rng.u32(0..10_000) < duplicates_per_10k) {
            let spread = (max_delay - min_delay).as_nanos() as u64;
            let at = now + min_delay + Duration::from_nanos(self.rng.u64(0..=spread));
            self.sequence += 1;
            let sequence = self.sequence;
            self.in_flight.push(Reverse(Delivery { at, sequence, from, to, packet: packet.clone() }));
        }
    }

    /// Drops all packets in flight.
    pub fn drop_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// When the next packet arrives.
    pub fn next_arrival(&self) -> Option<Instant> {
        self.in_flight.peek().map(|Reverse(delivery)| delivery.at)
    }

    /// The next packet that has arrived by now.
    pub fn pop_arrived(&mut self, now: Instant) -> Option<Delivery> {
        self.next_arrival().filter(|at| *at <= now)?;
        self.in_flight.pop().map(|Reverse(delivery)| delivery)
    }

    /// Cuts a link in one direction.
    pub fn cut(&mut self, from: SocketAddr, to: SocketAddr) {
        self.cut.insert((from, to));
    }

    /// Cuts all links between two sets of servers, in both directions.
    pub fn partition(&mut self, left: &[SocketAddr], right: &[SocketAddr]) {
        for (&a, &b) in left.iter().flat_map(|a| right.iter().map(move |b| (a, b))) {
            self.cut.extend([(a, b), (b, a)]);
        }
    }

    /// Whether a link is cut in this direction.
    pub fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
    }
}
