//! Expiry and eviction order for a cache that several accounts share.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

/// How often all queues are checked for expired keys.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The keys of a cache, in one FIFO queue per scope, such as an account.
///
/// Each key has a weight that counts toward the capacity. A full cache evicts from the queue with
/// the highest total weight, so that one scope cannot displace the entries of others.
#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue<K> {
    queues: HashMap<Box<str>, ScopeQueue<K>>,
    weight: usize,
    last_sweep: Option<Instant>,
}

#[derive(Debug, Default)]
struct ScopeQueue<K> {
    /// Each key with its insertion time and weight.
    keys: VecDeque<(K, Instant, usize)>,
    weight: usize,
}

impl<K: Default> ExpiryQueue<K> {
    /// Returns the total weight of all keys.
    #[cfg(test)]
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    /// Appends a key to the queue of its scope.
    pub(crate) fn push(&mut self, scope: &str, key: K, weight: usize, now: Instant) {
        let queue = self.queues.entry(scope.into()).or_default();
        queue.keys.push_back((key, now, weight));
        queue.weight += weight;
        self.weight += weight;
    }

    /// Calls `remove` for each key older than `ttl`, possibly up to a second late. Then removes
    /// further keys until the total weight is within `capacity`.
    pub(crate) fn evict(
        &mut self,
        now: Instant,
        ttl: Duration,
        capacity: usize,
        mut remove: impl FnMut(K),
    ) {
        let mut pop = |queue: &mut ScopeQueue<K>| {
            let (key, _, weight) = queue
                .keys
                .pop_front()
                .expect("a queue with nonzero weight is not empty");
            remove(key);
            queue.weight -= weight;
            weight
        };

        if self
            .last_sweep
            .is_none_or(|last| now - last >= SWEEP_INTERVAL)
        {
            self.last_sweep = Some(now);
            self.queues.retain(|_, queue| {
                while queue
                    .keys
                    .front()
                    .is_some_and(|(_, inserted_at, _)| now - *inserted_at > ttl)
                {
                    self.weight -= pop(queue);
                }
                !queue.keys.is_empty()
            });
        }

        // Evicting 1/64 of a queue at a time amortizes the search for the heaviest one.
        while self.weight > capacity {
            let Some(queue) = self.queues.values_mut().max_by_key(|queue| queue.weight) else {
                return;
            };
            let target = queue.weight - queue.weight.div_ceil(64);
            while queue.weight > target {
                self.weight -= pop(queue);
            }
        }
    }
}
