//! Tracks changes to this server's *interest*: the channels and patterns that it has subscribers
//! for. The changes must be advertised to its peers, the other servers of the cluster.

use hubbub_shared::names::{Pattern, is_server_local};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// The patterns whose subscriptions have changed since they were last advertised. Disabled while
/// there are no peers.
#[derive(Default)]
pub struct InterestLog {
    is_enabled: AtomicBool,
    changed: Mutex<BTreeSet<Pattern>>,
}

impl InterestLog {
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    /// Stops recording and discards the pending changes.
    pub fn disable(&self) {
        self.is_enabled.store(false, Ordering::Release);
        self.changed.lock().clear();
    }

    /// Records that the subscriptions to `pattern` have changed.
    pub fn record(&self, pattern: &Pattern) {
        if self.is_enabled.load(Ordering::Acquire) && !is_server_local(pattern.as_str()) {
            self.changed.lock().insert(pattern.clone());
        }
    }

    /// Removes and returns the pending changes.
    pub fn take(&self) -> BTreeSet<Pattern> {
        if !self.is_enabled.load(Ordering::Acquire) {
            return BTreeSet::new();
        }
        std::mem::take(&mut *self.changed.lock())
    }
}
