//! The only source of the current time.
//!
//! The functions of this module read the system's clocks, unless a [`Reading`] has been injected
//! with [`scope`]. A simulation injects its virtual time around each step of a server, so servers
//! in one process can have different clocks. Clippy rejects all other ways to read the time.

#![allow(clippy::disallowed_methods)]

use crate::timestamp::Timestamp;
use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The values of both clocks at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// The monotonic clock, for durations and deadlines.
    pub monotonic: Instant,
    /// The wall clock, which may jump in either direction.
    pub wall: SystemTime,
}

thread_local! {
    static INJECTED: Cell<Option<Reading>> = const { Cell::new(None) };
}

/// Runs `f` with the current thread's clocks fixed at `reading`. Scopes may be nested.
pub fn scope<T>(reading: Reading, f: impl FnOnce() -> T) -> T {
    struct Restore(Option<Reading>);

    impl Drop for Restore {
        fn drop(&mut self) {
            INJECTED.set(self.0);
        }
    }

    let _restore = Restore(INJECTED.replace(Some(reading)));
    f()
}

/// Fixes the current thread's clocks at `reading`, until the enclosing [`scope`] ends.
pub fn set(reading: Reading) {
    INJECTED.set(Some(reading));
}

/// Reads the monotonic clock.
#[inline]
pub fn now() -> Instant {
    INJECTED
        .get()
        .map_or_else(Instant::now, |reading| reading.monotonic)
}

/// Returns the monotonic time that has passed since `earlier`, or zero if `earlier` is later.
#[inline]
pub fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// Reads the wall clock.
#[inline]
pub fn wall() -> SystemTime {
    INJECTED
        .get()
        .map_or_else(SystemTime::now, |reading| reading.wall)
}

/// Reads the wall clock, with millisecond precision. A time before the Unix epoch is returned as the
/// epoch.
#[inline]
pub fn timestamp() -> Timestamp {
    Timestamp::EPOCH + wall().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Reads the wall clock, in the system's time zone.
pub fn local() -> chrono::DateTime<chrono::Local> {
    wall().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_nest_and_end_on_panic() {
        let unix_ms = || timestamp().unix_ms();
        let start = Instant::now();
        let at = |seconds| Reading {
            monotonic: start + Duration::from_secs(seconds),
            wall: UNIX_EPOCH + Duration::from_secs(seconds),
        };
        scope(at(1), || {
            assert_eq!(scope(at(2), unix_ms), 2000);
            assert!(std::panic::catch_unwind(|| scope(at(3), || panic!("step failed"))).is_err());
            assert_eq!(unix_ms(), 1000);
            assert_eq!(since(start), Duration::from_secs(1));
        });
        assert!(unix_ms() > 3000);
    }
}
