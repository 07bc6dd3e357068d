//! The limits that services set on their senders.

use parking_lot::{Condvar, Mutex};
use std::time::{Duration, Instant};

/// A service's limit on the notifications within a sliding window, less a reserve for pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceQuota {
    /// Equal for all targets that draw on the same quota. It contains no secret.
    pub name: String,
    /// The number of notifications after which only pages may be sent.
    pub share: i64,
    pub window: Duration,
}

impl ServiceQuota {
    /// Returns `true` if the window is so short that a notification should wait for it to pass.
    pub fn is_brief(&self) -> bool {
        self.window < Duration::from_hours(1)
    }
}

/// What a service has said about the first [`ServiceQuota`] of a target. Other senders may draw on it too,
/// and a paid plan raises it, so this replaces the hub's own count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaReport {
    /// The number of notifications that remain before the reserve. It is negative within the reserve.
    pub spare: i64,
    pub resets_in: Duration,
}

/// A blocking semaphore for the connections to a service.
pub(crate) struct ConnectionLimit {
    available: Mutex<usize>,
    released: Condvar,
}

/// The right to hold one connection.
pub(crate) struct Permit<'a>(&'a ConnectionLimit);

impl ConnectionLimit {
    pub(crate) fn new(connections: usize) -> ConnectionLimit {
        ConnectionLimit {
            available: Mutex::new(connections),
            released: Condvar::new(),
        }
    }

    /// Waits for a permit. Returns `None` at the `deadline`.
    pub(crate) fn acquire(&self, deadline: Instant) -> Option<Permit<'_>> {
        let mut available = self.available.lock();
        self.released
            .wait_while_until(&mut available, |count| *count == 0, deadline);
        *available = available.checked_sub(1)?;
        Some(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.0.available.lock() += 1;
        self.0.released.notify_one();
    }
}
