//! The record of which tasks to wake once a transaction has committed.

use super::db::destinations::DestinationId;
use hubbub_shared::protocol::conversation::PageEvent;
use hubbub_store::hints::Hint;
use std::collections::{BTreeMap, BTreeSet};

/// The work that a transaction has created.
#[derive(Debug, Clone, Default)]
pub struct Wakeups {
    /// The destinations that have due jobs.
    pub destinations: BTreeMap<DestinationId, NewJobs>,
    /// The hints for other queues, such as those of timers.
    pub hints: BTreeSet<Hint>,
    /// The pages to show in open clients, each with the name of its account.
    pub pages: Vec<(Box<str>, PageEvent)>,
}

/// The jobs that one destination has received.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewJobs {
    pub bytes: usize,
    /// Whether any of the jobs is about an alert.
    pub is_urgent: bool,
}

impl Wakeups {
    /// Records that a destination has due jobs, of which `bytes` are new.
    pub fn add_destination(&mut self, destination: DestinationId, bytes: usize, is_urgent: bool) {
        let jobs = self.destinations.entry(destination).or_default();
        jobs.bytes += bytes;
        jobs.is_urgent |= is_urgent;
    }

    /// Returns the number of destinations that have received new jobs.
    pub fn destination_count(&self) -> u64 {
        let jobs = self.destinations.values();
        jobs.filter(|jobs| jobs.bytes > 0).count() as u64
    }

    /// Records that the named queue has a new or earlier job.
    pub fn add_queue(&mut self, name: &str) {
        self.hints.insert(Hint::NamedQueue(name.to_owned()));
    }
}
