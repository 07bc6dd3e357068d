//! A fair queue that serves callers round-robin, regardless of how much each submits.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

/// The capacity of the queue. At a few milliseconds per job, a full queue drains in about a minute.
/// That matches the longest timeout of any legacy client.
const MAX_WAITING: usize = 16_384;

/// The unit of round-robin scheduling. Each caller has one flow for short jobs and one for long
/// jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    pub caller: u64,
    /// Whether the flow carries long-running jobs.
    pub is_long: bool,
}

/// A job's flow, and a sequence number that orders the jobs within that flow.
pub type EntryKey = (Flow, u64);

/// A queue that is FIFO within each [`Flow`] and round-robin across flows.
pub struct FairQueue<T> {
    waiting: BTreeMap<EntryKey, T>,
    /// The number of queued jobs per flow.
    counts: HashMap<Flow, usize>,
    /// The most recently served flow.
    last: Option<Flow>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            waiting: BTreeMap::new(),
            counts: HashMap::new(),
            last: None,
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns `true` if `flow` has fewer queued jobs than the queue has free slots.
    ///
    /// Under this rule, one caller can occupy at most half of the queue, and two concurrent callers
    /// at most a third each. It takes about a dozen callers to fill the queue.
    pub fn has_capacity_for(&self, flow: Flow) -> bool {
        let queued = self.counts.get(&flow).copied().unwrap_or_default();
        queued < MAX_WAITING.saturating_sub(self.waiting.len())
    }

    /// Inserts a job. `key` must not be in use.
    pub fn insert(&mut self, key: EntryKey, job: T) {
        self.waiting.insert(key, job);
        *self.counts.entry(key.0).or_default() += 1;
    }

    /// Removes a job by its key.
    pub fn remove(&mut self, key: EntryKey) -> Option<T> {
        let job = self.waiting.remove(&key)?;
        if let Some(count) = self.counts.get_mut(&key.0) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&key.0);
            }
        }
        Some(job)
    }

    /// Removes the first job of the next flow in round-robin order.
    pub fn pop(&mut self) -> Option<(EntryKey, T)> {
        self.pop_if(|_| true)
    }

    /// Like [`FairQueue::pop`], but skips the flows that are not `eligible`.
    pub fn pop_if(&mut self, eligible: impl Fn(Flow) -> bool) -> Option<(EntryKey, T)> {
        let after_flow = |last| (Bound::Excluded((last, u64::MAX)), Bound::Unbounded);
        let mut last = self.last;
        for _ in 0..self.counts.len() {
            let next = last.and_then(|last| self.waiting.range(after_flow(last)).next());
            let key = *next.or_else(|| self.waiting.first_key_value())?.0;
            last = Some(key.0);
            if eligible(key.0) {
                self.last = last;
                return Some((key, self.remove(key)?));
            }
        }
        None
    }

    pub fn contains(&self, key: EntryKey) -> bool {
        self.waiting.contains_key(&key)
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn flow(caller: u64) -> Flow {
        Flow {
            caller,
            is_long: false,
        }
    }

    fn drain_order(queue: &mut FairQueue<()>) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| queue.pop().map(|((flow, id), ())| (flow.caller, id))).collect()
    }

    #[test]
    fn callers_are_served_round_robin_in_fifo_order() {
        let mut queue = FairQueue::default();
        for key in [
            (1, 1),
            (1, 2),
            (1, 3),
            (1, 4),
            (7, 5),
            (u64::MAX, 6),
            (7, 8),
        ] {
            queue.insert((flow(key.0), key.1), ());
        }
        let expected = [
            (1, 1),
            (7, 5),
            (u64::MAX, 6),
            (1, 2),
            (7, 8),
            (1, 3),
            (1, 4),
        ];
        assert_eq!(drain_order(&mut queue), expected);
        assert!(queue.counts.is_empty());
    }

    #[test]
    fn skipped_flow_keeps_its_jobs() {
        let mut queue = FairQueue::default();
        for (caller, id) in [(1, 1), (1, 2), (2, 3), (3, 4), (2, 5)] {
            queue.insert((flow(caller), id), ());
        }
        let served = std::iter::from_fn(|| queue.pop_if(|flow| flow.caller != 1));
        assert_eq!(Vec::from_iter(served.map(|((_, id), ())| id)), [3, 4, 5]);
        assert_eq!(drain_order(&mut queue), [(1, 1), (1, 2)]);
    }

    #[test]
    fn short_jobs_bypass_long_jobs_of_same_caller() {
        let mut queue = FairQueue::default();
        for (caller, is_long, id) in [
            (1, true, 1),
            (1, true, 2),
            (1, true, 3),
            (1, false, 4),
            (2, true, 5),
        ] {
            queue.insert((Flow { caller, is_long }, id), ());
        }
        assert_eq!(
            drain_order(&mut queue),
            [(1, 4), (1, 1), (2, 5), (1, 2), (1, 3)]
        );
    }

    #[test]
    fn single_caller_cannot_fill_queue() {
        let mut queue = FairQueue::default();
        let mut fill = |caller: u64| {
            let mut added = 0;
            while queue.has_capacity_for(flow(caller)) {
                added += 1;
                queue.insert((flow(caller), added), ());
            }
            added
        };
        assert_eq!(fill(1), MAX_WAITING as u64 / 2);
        assert_eq!(fill(2), MAX_WAITING as u64 / 4);
        assert!(
            (3..=8).all(|caller| fill(caller) > 0),
            "new callers are still admitted"
        );
    }

    proptest! {
        #[test]
        fn each_job_runs_once_with_bounded_wait(
            callers in proptest::collection::vec(0..5_u64, 0..60),
            dropped in proptest::collection::vec(any::<bool>(), 60),
        ) {
            let mut queue = FairQueue::default();
            let keys: Vec<EntryKey> =
                (0..).zip(&callers).map(|(id, caller)| (flow(*caller), id)).collect();
            for key in &keys {
            queue.insert(*key, ());
            }
            let mut remaining = Vec::new();
            for ((flow, id), dropped) in keys.iter().zip(dropped) {
                if dropped {
                    prop_assert!(queue.remove((*flow, *id)).is_some());
                } else {
                    remaining.push((flow.caller, *id));
                }
            }
            let served = drain_order(&mut queue);
            for caller in 0..5 {
                let positions: Vec<usize> =
                    (0..served.len()).filter(|n| served[*n].0 == caller).collect();
                for pair in positions.windows(2) {
                    prop_assert!(pair[1] - pair[0] <= 5, "{:?}", served);
                    prop_assert!(served[pair[0]].1 < served[pair[1]].1);
                }
            }
            let mut sorted = served;
            sorted.sort_by_key(|(_, id)| *id);
            prop_assert_eq!(sorted, remaining);
            prop_assert!(queue.counts.is_empty());
        }
    }
}
