//! Schedules the updates of the search index.
//!
//! On PostgreSQL, the indexer has a thread and a connection of its own, so the writer waits for it
//! only to change or delete a message of its current batch. SQLite allows only one write transaction
//! at a time, so it runs on the writer thread there.

use super::StoreShared;
use super::pacer::Pacer;
use crate::messages::search;
use crate::{Database, PostgresUrl};
use hubbub_broker::Broker;
use hubbub_net::rt;
use hubbub_shared::clock;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Interval between checks for a batch of messages to add to the search index.
pub(super) const INDEX_INTERVAL: Duration = Duration::from_secs(2);
/// The [`Pacer`]'s factors for the pause between two such batches. Indexing catches up on an idle
/// server. It uses up to 50% of the thread's time on a quiet one, 20% on a busy one, and 2% under
/// heavy load.
const PAUSE_FACTORS: [(f64, f64); 4] = [
    (100.0, 0.0),
    (1_000.0, 1.0),
    (10_000.0, 4.0),
    (f64::INFINITY, 49.0),
];

/// Interval between checks for bloated indexes.
const REBUILD_INTERVAL: Duration = Duration::from_secs(300);

/// Rebuilds bloated indexes on the current thread, until the store closes.
pub(super) async fn rebuild_indexes(url: PostgresUrl, shared: Arc<StoreShared>) {
    while !shared.queue.lock().is_closing {
        rt::tick(REBUILD_INTERVAL).await;
        if !shared.is_failing.load(Ordering::Relaxed)
            && let Err(error) = crate::rebuild_indexes(&url)
        {
            log::warn!("cannot rebuild an index, so the database may keep growing: {error}");
        }
    }
}

impl StoreShared {
    pub(super) fn defer_indexing(&self, until: Instant) {
        let mut deferred_until = self.indexing_deferred_until.lock();
        *deferred_until = deferred_until.max(Some(until));
    }
}

/// Adds stored messages to the search index, a batch at a time.
pub(super) struct Indexer {
    /// When to index the next batch.
    pub next_run: Instant,
    pacer: Pacer,
    /// The number of consecutive failures.
    failures: u64,
}

impl Indexer {
    pub(super) fn new() -> Indexer {
        Indexer {
            next_run: clock::now(),
            pacer: Pacer::new(&PAUSE_FACTORS),
            failures: 0,
        }
    }

    /// Indexes a batch if that is due.
    pub(super) fn tick(
        &mut self,
        database: &mut dyn Database,
        shared: &StoreShared,
        broker: &Broker,
    ) {
        let started = clock::now();
        if let Some(until) = *shared.indexing_deferred_until.lock() {
            self.next_run = self.next_run.max(until);
        }
        if self.next_run > started {
            return;
        }

        let has_more = !shared.is_failing.load(Ordering::Relaxed) && self.index(database, shared);
        self.next_run = clock::now() + self.pacer.pause(started, broker);
        if !has_more {
            self.next_run = self.next_run.max(rt::next_tick(INDEX_INTERVAL));
        }
    }

    /// Indexes a batch. Returns `true` if there may be another.
    fn index(&mut self, database: &mut dyn Database, shared: &StoreShared) -> bool {
        let result = search::index(database, shared.batch_size());
        self.failures = if result.is_ok() { 0 } else { self.failures + 1 };
        // The first failure may be an outage, which the writer is about to report.
        if let Err(error) = &result
            && self.failures == 2
        {
            log::warn!("cannot update the search index, so searches may be slower: {error}");
        }
        result.unwrap_or(false)
    }

    /// Indexes on the current thread until the store closes.
    pub(super) async fn run(
        mut self,
        mut database: Box<dyn Database>,
        shared: Arc<StoreShared>,
        broker: Arc<Broker>,
    ) {
        while !shared.queue.lock().is_closing {
            self.tick(&mut *database, &shared, &broker);
            rt::sleep(self.next_run.saturating_duration_since(clock::now())).await;
        }
    }
}
