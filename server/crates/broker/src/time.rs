//! Clock readings.
//!
//! The clocks are read once each time a connection is scheduled, and the result is passed down as a
//! [`Now`]. This also lets tests control time.

pub use hubbub_shared::Rfc3339;
use hubbub_shared::{Timestamp, clock};
use std::time::{Duration, Instant};

/// A reading of both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic clock, for durations.
    pub instant: Instant,
    /// The wall clock.
    pub wall: Timestamp,
}

impl Now {
    /// Reads both clocks.
    pub fn read() -> Now {
        Now {
            instant: clock::now(),
            wall: clock::timestamp(),
        }
    }

    /// Returns the monotonic time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(&self, earlier: Now) -> Duration {
        self.instant.saturating_duration_since(earlier.instant)
    }

    pub fn rfc3339(&self) -> Rfc3339 {
        Rfc3339::new(self.wall)
    }
}

/// Converts a duration to seconds with millisecond precision, as used in replies.
pub fn seconds(duration: Duration) -> f64 {
    duration.as_millis() as f64 / 1000.0
}
