//! Server-wide counters for the `stats` command and for metrics. They are updated in bulk rather
//! than once per message.

use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations in seconds, with buckets from 50 µs to 10 s.
#[derive(Debug)]
pub struct DurationHistogram(pub Histogram);

impl Default for DurationHistogram {
    fn default() -> DurationHistogram {
        DurationHistogram(Histogram::new([
            5e-5, 1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 1.0, 10.0,
        ]))
    }
}

impl DurationHistogram {
    pub fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

/// Message totals for a set of connections.
#[derive(Debug, Default, Clone, Copy)]
pub struct Traffic {
    /// Messages published or sent by the clients.
    pub messages_in: u64,
    /// Messages queued to the clients.
    pub messages_out: u64,
}

impl Traffic {
    /// Adds the totals of one connection.
    pub fn add(&mut self, messages_in: u64, messages_out: u64) {
        self.messages_in += messages_in;
        self.messages_out += messages_out;
    }
}

/// The counters of one server. Most are documented in
/// [`hubbub_shared::protocol::reply::StatsReply`].
#[derive(Debug, Default)]
pub struct Counters {
    pub clients_total: Counter,
    pub clients_rejected: Counter,
    pub messages_in: Counter,
    pub messages_out: Counter,
    pub bytes_in: Counter,
    pub bytes_out: Counter,
    /// Bytes received over links, the connections to other servers.
    pub link_bytes_in: Counter,
    /// Bytes sent over links.
    pub link_bytes_out: Counter,
    pub slow_consumers: Counter,
    pub errors: Counter,
    /// Time from reading a client's input until all resulting output is written. Not in `stats`.
    pub delivery_latency: DurationHistogram,
    /// Time from the start of a transaction until it commits or fails. Not in `stats`.
    pub commit_latency: DurationHistogram,
    /// Number of transactions that failed. Not in `stats`.
    pub failed_commits: Counter,
    /// Totals of closed connections, by format name. Not in `stats`.
    pub closed_traffic: Mutex<BTreeMap<&'static str, Traffic>>,
    /// Number of replies sent after a command completed in the background. During shutdown, the
    /// server watches this counter to see whether work is still finishing. Not exported.
    pub deferred_replies: Counter,
}
