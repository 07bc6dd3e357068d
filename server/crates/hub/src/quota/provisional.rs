//! Tracks provisional connections, which the listener evicts when the server is full.
//!
//! A connection is provisional while its socket is not charged to any quota, usually because the
//! client has not logged in yet.

use event_listener::Event;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// The provisional connections of one server.
pub struct ProvisionalConnections<T> {
    state: Arc<Mutex<ProvisionalState<T>>>,
    /// Notified when a connection is registered.
    pub added: Event,
}

struct ProvisionalState<T> {
    last_id: u64,
    by_network: HashMap<IpAddr, BTreeMap<u64, Weak<T>>>,
    /// Networks ordered by connection count, then by the age of their oldest connection.
    ranking: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
}

/// An entry of [`ProvisionalConnections`], removed on drop.
pub struct ProvisionalSlot {
    /// When the connection became provisional.
    pub since: Instant,
    remove: Box<dyn Fn() + Send + Sync>,
}

impl Drop for ProvisionalSlot {
    fn drop(&mut self) {
        (self.remove)();
    }
}

impl<T> Default for ProvisionalConnections<T> {
    fn default() -> Self {
        let state = ProvisionalState {
            last_id: 0,
            by_network: HashMap::new(),
            ranking: BTreeSet::new(),
        };
        ProvisionalConnections {
            state: Arc::new(Mutex::new(state)),
            added: Event::new(),
        }
    }
}

impl<T: Send + Sync + 'static> ProvisionalConnections<T> {
    /// Registers a connection from `network`.
    pub fn register(
        &self,
        connection: &Arc<T>,
        network: IpAddr,
        since: Instant,
    ) -> ProvisionalSlot {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let shared = self.state.clone();
        state.update(network, |connections| {
            connections.insert(id, Arc::downgrade(connection))
        });
        self.added.notify(1);
        ProvisionalSlot {
            since,
            remove: Box::new(move || {
                drop(
                    shared
                        .lock()
                        .update(network, |connections| connections.remove(&id)),
                )
            }),
        }
    }

    /// Removes and returns the oldest connection of the network that has the most connections. A
    /// connection flood therefore evicts its own connections first.
    pub fn pop_victim(&self) -> Option<Arc<T>> {
        let mut state = self.state.lock();
        loop {
            let (.., network) = *state.ranking.last()?;
            if let Some(victim) = state.update(network, BTreeMap::pop_first)?.1.upgrade() {
                return Some(victim);
            }
        }
    }

    /// Returns all registered connections.
    pub fn connections(&self) -> Vec<Arc<T>> {
        self.state
            .lock()
            .by_network
            .values()
            .flat_map(BTreeMap::values)
            .filter_map(Weak::upgrade)
            .collect()
    }
}

impl<T> ProvisionalState<T> {
    fn update<R>(
        &mut self,
        network: IpAddr,
        change: impl FnOnce(&mut BTreeMap<u64, Weak<T>>) -> R,
    ) -> R {
        let rank = |connections: &BTreeMap<u64, Weak<T>>| {
            Some((
                connections.len(),
                Reverse(*connections.keys().next()?),
                network,
            ))
        };
        let mut connections = self.by_network.remove(&network).unwrap_or_default();
        if let Some(old) = rank(&connections) {
            self.ranking.remove(&old);
        }
        let result = change(&mut connections);
        if let Some(new) = rank(&connections) {
            self.ranking.insert(new);
            self.by_network.insert(network, connections);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    #[test]
    fn largest_network_is_evicted_first() {
        let registry = ProvisionalConnections::default();
        let now = clock::now();
        let connections = [10_u8, 20, 21, 22, 30].map(Arc::new);
        let register = |n: &Arc<u8>| registry.register(n, [10, 0, 0, **n / 10].into(), now);
        let mut entries: Vec<_> = connections.iter().map(register).collect();
        entries.pop();
        let victims: Vec<u8> = std::iter::from_fn(|| registry.pop_victim())
            .map(|n| *n)
            .collect();
        assert_eq!(victims, [20, 21, 10, 22]);
    }
}
