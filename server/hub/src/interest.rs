//! What other servers must be told about the subscriptions here.

use crate::channel_manager::is_server_local;
use hubbub_shared::names::Pattern;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// The patterns whose subscriptions changed since other servers were last told. It records nothing while there are
/// no other servers.
#[derive(Default)]
pub struct InterestLog {
    is_enabled: AtomicBool,
    changed: Mutex<BTreeSet<Pattern>>,
}

impl InterestLog {
    /// Starts recording.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    /// Stops recording.
    pub fn disable(&self) {
        self.is_enabled.store(false, Ordering::Release);
        self.changed.lock().clear();
    }

    /// Records a change.
    pub fn record(&self, pattern: &Pattern) {
        if self.is_enabled.load(Ordering::Acquire) && !is_server_local(pattern.as_str()) {
            self.changed.lock().insert(pattern.clone());
        }
    }

    /// Takes the changes since the last call.
    pub fn take(&self) -> BTreeSet<Pattern> {
        if !self.is_enabled.load(Ordering::Acquire) {
            return BTreeSet::new();
        }
        std::mem::take(&mut *self.changed.lock())
    }
}
