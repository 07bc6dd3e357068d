//! Tracks provisional connections, which share a small part of the memory and are evicted before any
//! other client is refused.
//!
//! A connection is provisional until it has made an authorized request, such as a login. It is also
//! provisional while its tenant has no quota left for it.

use event_listener::Event;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// The unit of a connection's eviction weight, in bytes. Its memory is rounded up to whole units,
/// so that an ordinary request has the same weight as each of an attacker's idle connections.
const WEIGHT_BYTES: usize = 128 << 10;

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
        state.set(self.network, self.id, None);
    }
}

impl<T> Default for ProvisionalConnections<T> {
    fn default() -> Self {
        let state = State {
            last_id: 0,
            networks: HashMap::new(),
            ranking: BTreeSet::new(),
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
    /// Registers a connection from `network`.
    pub fn register(
        &self,
        connection: &Arc<T>,
        network: IpAddr,
        since: Instant,
    ) -> Box<ProvisionalSlot<T>> {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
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

    /// Removes and returns the oldest connection of the network with the highest weight. A flood
    /// from one network therefore evicts its own connections first.
    pub fn pop_victim(&self) -> Option<Arc<T>> {
        let mut state = self.state.lock();
        loop {
            let (_, Reverse(id), network) = *state.ranking.last()?;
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
            self.bytes -= bytes;
        }
        if let Some((connection, bytes)) = entry {
            network.weight += weight(bytes);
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
