//! A deterministic simulated datagram network.
//!
//! Packets are delayed, dropped, duplicated and reordered according to a seeded RNG. The path
//! between two addresses can be cut in either direction.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The latency, loss and duplication of a network.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The minimum and maximum packet delay. Varying delays reorder packets.
    pub delay: (Duration, Duration),
    pub loss_per_10k: u32,
    pub duplicates_per_10k: u32,
}

impl Default for Conditions {
    fn default() -> Self {
        Conditions {
            delay: (Duration::from_micros(100), Duration::from_millis(2)),
            loss_per_10k: 0,
            duplicates_per_10k: 0,
        }
    }
}

/// A packet in flight, ordered by arrival time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delivery {
    at: Instant,
    sequence: u64,
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub packet: Vec<u8>,
}

/// The packets in flight and the network paths that are cut.
pub struct Network {
    /// Changes apply only to packets sent afterward.
    pub conditions: Conditions,
    rng: fastrand::Rng,
    /// The `(from, to)` pairs whose packets are dropped.
    cut_paths: BTreeSet<(SocketAddr, SocketAddr)>,
    in_flight: BinaryHeap<Reverse<Delivery>>,
    sequence: u64,
}

impl Network {
    pub fn new(seed: u64, conditions: Conditions) -> Network {
        let cut_paths = BTreeSet::new();
        let in_flight = BinaryHeap::new();
        Network {
            conditions,
            rng: fastrand::Rng::with_seed(seed),
            cut_paths,
            in_flight,
            sequence: 0,
        }
    }

    /// Sends a packet, subject to the current conditions.
    pub fn send(&mut self, now: Instant, from: SocketAddr, to: SocketAddr, packet: Vec<u8>) {
        let Conditions {
            delay: (min_delay, max_delay),
            loss_per_10k,
            duplicates_per_10k,
        } = self.conditions;
        if self.cut_paths.contains(&(from, to)) || self.rng.u32(0..10_000) < loss_per_10k {
            return;
        }
        for _ in 0..1 + usize::from(self.rng.u32(0..10_000) < duplicates_per_10k) {
            let spread = (max_delay - min_delay).as_nanos() as u64;
            let at = now + min_delay + Duration::from_nanos(self.rng.u64(0..=spread));
            self.sequence += 1;
            let sequence = self.sequence;
            self.in_flight.push(Reverse(Delivery {
                at,
                sequence,
                from,
                to,
                packet: packet.clone(),
            }));
        }
    }

    /// Drops all packets in flight.
    pub fn drop_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// Returns the arrival time of the next packet.
    pub fn next_arrival(&self) -> Option<Instant> {
        self.in_flight.peek().map(|Reverse(delivery)| delivery.at)
    }

    /// Removes and returns the next packet that has arrived by `now`.
    pub fn pop_arrived(&mut self, now: Instant) -> Option<Delivery> {
        self.next_arrival().filter(|at| *at <= now)?;
        self.in_flight.pop().map(|Reverse(delivery)| delivery)
    }

    /// Drops all future packets from `from` to `to`. The opposite direction is unaffected.
    pub fn cut(&mut self, from: SocketAddr, to: SocketAddr) {
        self.cut_paths.insert((from, to));
    }

    /// Drops all future packets between two sets of servers, in both directions.
    pub fn partition(&mut self, left: &[SocketAddr], right: &[SocketAddr]) {
        for (&a, &b) in left.iter().flat_map(|a| right.iter().map(move |b| (a, b))) {
            self.cut_paths.extend([(a, b), (b, a)]);
        }
    }

    /// Returns `true` if packets from `from` to `to` are dropped.
    pub fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.cut_paths.contains(&(from, to))
    }

    /// Undoes all cuts and partitions.
    pub fn heal(&mut self) {
        self.cut_paths.clear();
    }
}
