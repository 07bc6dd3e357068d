//! A queue that serves its callers round-robin, however much each has submitted. Pure.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

/// The longest queue. A guess: at some milliseconds each, about as many jobs as can be done within a minute, the
/// longest timeout of a legacy protocol.
const MAX_WAITING: usize = 16_384;

/// The unit of taking turns: a caller's short jobs or its long ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Turn {
    /// The caller.
    pub caller: u64,
    /// Whether the job takes long.
    pub is_long: bool,
}

/// The key of a job: its turn, then a number that keeps the jobs of one turn in order.
pub type Place = (Turn, u64);

/// Jobs that wait, by turn.
pub struct FairQueue<T> {
    waiting: BTreeMap<Place, T>,
    /// How many jobs wait for each turn.
    counts: HashMap<Turn, usize>,
    /// The last turn that was served.
    last: Option<Turn>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { waiting: BTreeMap::new(), counts: HashMap::new(), last: None }
    }
}

impl<T> FairQueue<T> {
    /// Whether a turn may add a job. It may have at most as many as there are free places. So a single greedy caller gets
    /// half of the places, two get a third each, and only about a dozen of them could fill the queue.
    pub fn has_room_for(&self, turn: Turn) -> bool {
        let own = self.counts.get(&turn).copied().unwrap_or_default();
        own < MAX_WAITING.saturating_sub(self.waiting.len())
    }

    /// Adds a job under a key that is not in use.
    pub fn add(&mut self, place: Place, job: T) {
        self.waiting.insert(place, job);
        *self.counts.entry(place.0).or_default() += 1;
    }

    /// Removes a job by its key.
    pub fn take(&mut self, place: Place) -> Option<T> {
        let job = self.waiting.remove(&place)?;
        if let Some(count) = self.counts.get_mut(&place.0) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&place.0);
            }
        }
        Some(job)
    }

    /// Removes the first job of the next turn.
    pub fn pop(&mut self) -> Option<(Place, T)> {
        let behind = |last| (Bound::Excluded((last, u64::MAX)), Bound::Unbounded);
        let after = self.last.and_then(|last| self.waiting.range(behind(last)).next());
        let place = *after.or_else(|| self.waiting.first_key_value())?.0;
        self.last = Some(place.0);
        Some((place, self.take(place)?))
    }

    pub(super) fn contains(&self, place: Place) -> bool {
        self.waiting.contains_key(&place)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn turn(caller: u64) -> Turn {
        Turn { caller, is_long: false }
    }

    fn order(queue: &mut FairQueue<()>) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| queue.pop().map(|((turn, id), ())| (turn.caller, id))).collect()
    }

    #[test]
    fn callers_take_turns_and_each_is_served_in_order() {
        let mut queue = FairQueue::default();
        for place in [(1, 1), (1, 2), (1, 3), (1, 4), (7, 5), (u64::MAX, 6), (7, 8)] {
            queue.add((turn(place.0), place.1), ());
        }
        let turns = [(1, 1), (7, 5), (u64::MAX, 6), (1, 2), (7, 8), (1, 3), (1, 4)];
        assert_eq!(order(&mut queue), turns);
        assert!(queue.counts.is_empty());
    }

    #[test]
    fn short_jobs_do_not_wait_behind_long_ones_of_the_same_caller() {
        let mut queue = FairQueue::default();
        for (caller, is_long, id) in [(1, true, 1), (1, true, 2), (1, true, 3), (1, false, 4), (2, true, 5)] {
            queue.add((Turn { caller, is_long }, id), ());
        }
        assert_eq!(order(&mut queue), [(1, 4), (1, 1), (2, 5), (1, 2), (1, 3)]);
    }

    #[test]
    fn no_caller_gets_all_places() {
        let mut queue = FairQueue::default();
        let mut take_all = |caller: u64| {
            let mut taken = 0;
            while queue.has_room_for(turn(caller)) {
                taken += 1;
                queue.add((turn(caller), taken), ());
            }
            taken
        };
        assert_eq!(take_all(1), MAX_WAITING as u64 / 2);
        assert_eq!(take_all(2), MAX_WAITING as u64 / 4);
        assert!((3..=8).all(|caller| take_all(caller) > 0), "there is room for new callers");
    }

    proptest! {
        #[test]
        fn each_job_runs_once_and_waits_for_at_most_one_of_each_other_caller(
            asked in proptest::collection::vec(0..5_u64, 0..60),
            dropped in proptest::collection::vec(any::<bool>(), 60),
        ) {
            let mut queue = FairQueue::default();
            let places: Vec<Place> = (0..).zip(&asked).map(|(id, caller)| (turn(*caller), id)).collect();
            places.iter().for_each(|place| queue.add(*place, ()));
            let mut left = Vec::new();
            for ((turn, id), dropped) in places.iter().zip(dropped) {
                if dropped {
                    prop_assert!(queue.take((*turn, *id)).is_some());
                } else {
                    left.push((turn.caller, *id));
                }
            }
            let served = order(&mut queue);
            for caller in 0..5 {
                let own: Vec<usize> = (0..served.len()).filter(|n| served[*n].0 == caller).collect();
                prop_assert!(own.windows(2).all(|turn| turn[1] - turn[0] <= 5), "{:?}", served);
                prop_assert!(own.windows(2).all(|turn| served[turn[0]].1 < served[turn[1]].1));
            }
            let mut sorted = served;
            sorted.sort_by_key(|(_, id)| *id);
            prop_assert_eq!(sorted, left);
            prop_assert!(queue.counts.is_empty());
        }
    }
}
