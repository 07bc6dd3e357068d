//! The record of which tasks to wake once a transaction has committed.

use hubbub_engine::Hint;
use hubbub_store::repository::routes::RouteId;
use std::collections::{BTreeMap, BTreeSet};

/// The work that a transaction has created.
#[derive(Debug, Clone, Default)]
pub struct Wakeups {
    /// The routes that have due jobs.
    pub routes: BTreeMap<RouteId, NewJobs>,
    /// The hints for other queues, such as those of timers.
    pub hints: BTreeSet<Hint>,
}

/// The jobs that one route has received.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewJobs {
    pub bytes: usize,
    /// Whether any of the jobs is about an alert.
    pub is_urgent: bool,
}

impl Wakeups {
    /// Records that a route has due jobs, of which `bytes` are new.
    pub fn add_route(&mut self, route: RouteId, bytes: usize, is_urgent: bool) {
        let jobs = self.routes.entry(route).or_default();
        jobs.bytes += bytes;
        jobs.is_urgent |= is_urgent;
    }

    /// Returns the number of routes that have received new jobs.
    pub fn route_count(&self) -> u64 {
        self.routes.values().filter(|jobs| jobs.bytes > 0).count() as u64
    }

    /// Records that the named queue has a new or earlier job.
    pub fn add_queue(&mut self, name: &str) {
        self.hints.insert(Hint::NamedQueue(name.to_owned()));
    }
}
