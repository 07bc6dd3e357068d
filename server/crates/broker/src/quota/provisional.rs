//! Tracks provisional connections, which share a small part of the memory and are evicted before any
//! other client is refused.
//!
//! A connection is provisional until it has made an authorized request, such as a login. It is also
//! provisional while its tenant has no quota left for it.
//!
//! Connections are grouped by *network*, which here is the [`site`] of their address.

use super::site;
use event_listener::Event;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The unit of a connection's eviction weight, in bytes. Its memory is rounded up to whole units,
/// so that an ordinary request has the same weight as each of an attacker's idle connections.
const WEIGHT_BYTES: usize = 128 << 10;

/// The weight that counts no more than a single connection. A browser opens six at once.
const ORDINARY_WEIGHT: usize = 8;

/// The provisional connections of one server.
pub struct ProvisionalConnections<T> {
    state: Arc<Mutex<State<T>>>,
    /// Notified when a connection is registered.
    pub added: Event,
}

struct State<T> {
    last_id: u64,
    networks: HashMap<IpAddr, Network<T>>,
    /// Networks ordered by weight, then by the age of their oldest connection.
    ranking: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    /// The network and the start of each connection in `networks`, oldest first.
    by_age: BTreeMap<u64, (IpAddr, Instant)>,
    /// The sum of the weights of `networks`.
    weight: usize,
    /// The memory of the connections in `networks`, in bytes.
    bytes: usize,
    /// The memory of all slots, in bytes, including evicted connections whose tasks have not ended
    /// yet.
    unreleased_bytes: usize,
}

struct Network<T> {
    /// Each connection with its memory in bytes, oldest first.
    connections: BTreeMap<u64, (Weak<T>, usize)>,
    weight: usize,
}

/// An entry of [`ProvisionalConnections`], removed on drop.
pub struct ProvisionalSlot<T> {
    /// When the connection became provisional.
    pub since: Instant,
    id: u64,
    network: IpAddr,
    bytes: usize,
    state: Arc<Mutex<State<T>>>,
}

impl<T> ProvisionalSlot<T> {
    /// Records that the connection holds `bytes` of memory.
    ///
    /// Returns `false` if it must be closed at once: it has grown, its network has the highest
    /// weight, and all slots together hold more than twice `share` bytes. This happens in a burst,
    /// because an evicted connection frees its memory only when its task runs.
    pub fn resize(&mut self, bytes: usize, share: usize) -> bool {
        let state = &mut *self.state.lock();
        let has_grown = bytes > self.bytes;
        state.unreleased_bytes = state.unreleased_bytes - self.bytes + bytes;
        self.bytes = bytes;
        if let Some(connection) = state.set(self.network, self.id, None) {
            state.set(self.network, self.id, Some((connection, bytes)));
        }
        let weight = state.networks.get(&self.network).map(|it| it.weight);
        let is_heaviest = weight == state.ranking.last().map(|(weight, ..)| *weight);
        !(has_grown && is_heaviest && state.unreleased_bytes / 2 > share)
    }
}

impl<T> Drop for ProvisionalSlot<T> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.unreleased_bytes -= self.bytes;
        state.by_age.remove(&self.id);
        state.set(self.network, self.id, None);
    }
}

impl<T> Default for ProvisionalConnections<T> {
    fn default() -> Self {
        let state = State {
            last_id: 0,
            networks: HashMap::new(),
            ranking: BTreeSet::new(),
            by_age: BTreeMap::new(),
            weight: 0,
            bytes: 0,
            unreleased_bytes: 0,
        };
        ProvisionalConnections {
            state: Arc::new(Mutex::new(state)),
            added: Event::new(),
        }
    }
}

impl<T> ProvisionalConnections<T> {
    /// Registers a connection from `addr`.
    pub fn register(
        &self,
        connection: &Arc<T>,
        addr: IpAddr,
        since: Instant,
    ) -> Box<ProvisionalSlot<T>> {
        let network = site(addr);
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.by_age.insert(id, (network, since));
        state.set(network, id, Some((Arc::downgrade(connection), 0)));
        self.added.notify(1);
        Box::new(ProvisionalSlot {
            since,
            id,
            network,
            bytes: 0,
            state: self.state.clone(),
        })
    }

    /// Returns the memory of the connections that have not been evicted, in bytes.
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Removes and returns the connection to evict next.
    pub fn pop_victim(&self, now: Instant) -> Option<Arc<T>> {
        let mut state = self.state.lock();
        loop {
            let id = state.choose_victim(now)?;
            let (network, _) = state.by_age.remove(&id)?;
            if let Some(victim) = state.set(network, id, None)?.upgrade() {
                return Some(victim);
            }
        }
    }

    /// Returns all registered connections.
    pub fn connections(&self) -> Vec<Arc<T>> {
        let state = self.state.lock();
        let entries = state
            .networks
            .values()
            .flat_map(|it| it.connections.values());
        entries.filter_map(|(it, _)| it.upgrade()).collect()
    }
}

impl<T> State<T> {
    /// Returns the oldest connection, or that of the heaviest network if it has a higher
    /// [cost](Self::cost). A sender's burst thus outlasts idle connections from many networks.
    ///
    /// A network with at most half the mean weight is spared, so that a flood from a few networks
    /// does not evict a slow client.
    fn choose_victim(&self, now: Instant) -> Option<u64> {
        let &(_, Reverse(heaviest), _) = self.ranking.last()?;
        let mean = self.weight / self.networks.len();
        let mut by_age = self.by_age.iter();
        let (&oldest, _) = by_age.find(|(_, (addr, _))| 2 * self.networks[addr].weight > mean)?;
        if self.cost(heaviest, now) > self.cost(oldest, now) {
            Some(heaviest)
        } else {
            Some(oldest)
        }
    }

    /// Returns the age of a connection, multiplied by the weight of its network in units of
    /// [`ORDINARY_WEIGHT`].
    fn cost(&self, id: u64, now: Instant) -> Duration {
        let (network, since) = self.by_age[&id];
        let units = self.networks[&network].weight.div_ceil(ORDINARY_WEIGHT);
        now.saturating_duration_since(since) * units as u32
    }

    /// Replaces the entry `id` of a network, or removes it if `entry` is `None`. Returns the
    /// connection of the previous entry.
    fn set(&mut self, addr: IpAddr, id: u64, entry: Option<(Weak<T>, usize)>) -> Option<Weak<T>> {
        let rank = |network: &Network<T>| {
            let oldest = *network.connections.keys().next()?;
            Some((network.weight, Reverse(oldest), addr))
        };
        let weight = |bytes: usize| bytes / WEIGHT_BYTES + 1;
        let network = self.networks.entry(addr).or_insert_with(|| Network {
            connections: BTreeMap::new(),
            weight: 0,
        });
        if let Some(rank) = rank(network) {
            self.ranking.remove(&rank);
        }

        let old = network.connections.remove(&id);
        if let Some((_, bytes)) = old {
            network.weight -= weight(bytes);
            self.weight -= weight(bytes);
            self.bytes -= bytes;
        }
        if let Some((connection, bytes)) = entry {
            network.weight += weight(bytes);
            self.weight += weight(bytes);
            self.bytes += bytes;
            network.connections.insert(id, (connection, bytes));
        }

        match rank(network) {
            Some(rank) => _ = self.ranking.insert(rank),
            None => _ = self.networks.remove(&addr),
        }
        old.map(|(connection, _)| connection)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Registers groups of connections, each with its address, count and age in milliseconds, oldest
    /// first. Returns the addresses of the first `victims`.
    fn evict(groups: &[(String, usize, u64)], victims: usize) -> Vec<String> {
        let now = hubbub_shared::clock::now() + Duration::from_secs(60);
        let connections = ProvisionalConnections::default();
        let mut held = Vec::new();
        for (addr, count, age_ms) in groups {
            for _ in 0..*count {
                let connection = Arc::new(addr.clone());
                let since = now - Duration::from_millis(*age_ms);
                let slot = connections.register(&connection, addr.parse().unwrap(), since);
                held.push((connection, slot));
            }
        }
        let popped = std::iter::from_fn(|| connections.pop_victim(now));
        popped.take(victims).map(|it| (*it).clone()).collect()
    }

    #[test]
    fn burst_outlasts_idle_connections_from_many_addresses() {
        for (burst, idle_ms) in [(6, 300), (40, 5000)] {
            let mut groups = Vec::from_iter((0..200).map(|n| (format!("10.0.0.{n}"), 1, idle_ms)));
            groups.push(("192.0.2.1".to_owned(), burst, 200));
            assert!(!evict(&groups, 100).contains(&"192.0.2.1".to_owned()));
        }
    }

    #[test]
    fn flood_from_one_site_or_a_few_evicts_itself() {
        let slow = ("192.0.2.1".to_owned(), 1, 1000);
        let one_site = (0..200).map(|n| (format!("2001:db8:1:{n}::1"), 1, 10));
        let few = (0..3).map(|n| (format!("10.0.0.{n}"), 40, 100));
        let dozens = (0..30).map(|n| (format!("10.0.0.{n}"), 4, 100));
        for flood in [
            Vec::from_iter(one_site),
            Vec::from_iter(few),
            Vec::from_iter(dozens),
        ] {
            let groups = [vec![slow.clone()], flood].concat();
            assert!(!evict(&groups, 40).contains(&slow.0));
        }
    }
}
