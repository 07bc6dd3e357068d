//! Tracks provisional connections, which share a small part of the memory and are evicted before any
//! other client is refused.
//!
//! A connection is provisional until it has made a request with some permission, such as a login, and
//! whenever its tenant has no quota for it.

use crate::client::Client;
use event_listener::Event;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// For choosing a victim, a connection's memory is rounded up to a multiple of this. An ordinary
/// request thus weighs no more than each of an attacker's silent connections.
const WEIGHT_BYTES: usize = 128 << 10;

/// The provisional connections of one server.
#[derive(Default)]
pub struct ProvisionalConnections {
    state: Arc<Mutex<State>>,
    /// Notified when a connection is registered.
    pub added: Event,
}

#[derive(Default)]
struct State {
    last_id: u64,
    networks: HashMap<IpAddr, Network>,
    /// Networks ordered by weight, then by the age of their oldest connection.
    ranking: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    /// The memory of the connections in `networks`, in bytes.
    bytes: usize,
    /// That of all slots, including evicted connections whose tasks have not ended yet.
    unreleased_bytes: usize,
}

#[derive(Default)]
struct Network {
    /// Each connection with its memory in bytes, oldest first.
    connections: BTreeMap<u64, (Weak<Client>, usize)>,
    weight: usize,
}

/// An entry of [`ProvisionalConnections`], removed on drop.
pub struct ProvisionalSlot {
    /// When the connection became provisional.
    pub since: Instant,
    id: u64,
    network: IpAddr,
    bytes: usize,
    state: Arc<Mutex<State>>,
}

impl ProvisionalSlot {
    /// Records that the connection holds `bytes` of memory.
    ///
    /// Returns `false` if it must be closed at once. An evicted connection frees its memory only when
    /// its task runs, so in a burst, older victims do not make room fast enough to stay near `share`.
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

impl Drop for ProvisionalSlot {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.unreleased_bytes -= self.bytes;
        state.set(self.network, self.id, None);
    }
}

impl ProvisionalConnections {
    /// Registers a connection from `network`.
    pub fn register(
        &self,
        connection: &Arc<Client>,
        network: IpAddr,
        since: Instant,
    ) -> Box<ProvisionalSlot> {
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

    /// Removes and returns the oldest connection of the network that holds most. A flood therefore
    /// evicts its own connections first.
    pub fn pop_victim(&self) -> Option<Arc<Client>> {
        let mut state = self.state.lock();
        loop {
            let (_, Reverse(id), network) = *state.ranking.last()?;
            if let Some(victim) = state.set(network, id, None)?.upgrade() {
                return Some(victim);
            }
        }
    }

    /// Returns all registered connections.
    pub fn connections(&self) -> Vec<Arc<Client>> {
        let state = self.state.lock();
        let entries = state
            .networks
            .values()
            .flat_map(|it| it.connections.values());
        entries.filter_map(|(it, _)| it.upgrade()).collect()
    }
}

impl State {
    /// Inserts or removes the entry of a connection, and returns the connection that it had.
    fn set(
        &mut self,
        addr: IpAddr,
        id: u64,
        entry: Option<(Weak<Client>, usize)>,
    ) -> Option<Weak<Client>> {
        let rank = |it: &Network| Some((it.weight, Reverse(*it.connections.keys().next()?), addr));
        let weight = |bytes: usize| bytes / WEIGHT_BYTES + 1;
        let network = self.networks.entry(addr).or_default();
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
