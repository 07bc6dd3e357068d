//! Points in time on the wall clock.

use serde::{Deserialize, Serialize};
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// A point in time on a wall clock, with millisecond precision.
///
/// It is stored and serialized as the number of milliseconds since the Unix epoch. Arithmetic
/// saturates, and ignores fractions of a millisecond. The default is the epoch.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(i64);

impl Timestamp {
    /// Earlier than all other times.
    pub const MIN: Timestamp = Timestamp(i64::MIN);
    /// The Unix epoch, 1970-01-01T00:00:00Z.
    pub const EPOCH: Timestamp = Timestamp(0);
    /// Later than all other times.
    pub const MAX: Timestamp = Timestamp(i64::MAX);

    /// Converts from milliseconds since the Unix epoch.
    #[inline]
    pub const fn from_unix_ms(unix_ms: i64) -> Timestamp {
        Timestamp(unix_ms)
    }

    /// Returns the milliseconds since the Unix epoch.
    #[inline]
    pub const fn unix_ms(self) -> i64 {
        self.0
    }

    /// Returns the time that is `ms` milliseconds later, or earlier if `ms` is negative.
    #[inline]
    #[must_use]
    pub const fn add_ms(self, ms: i64) -> Timestamp {
        Timestamp(self.0.saturating_add(ms))
    }

    /// Returns the time that is `ms` milliseconds earlier, or later if `ms` is negative.
    #[inline]
    #[must_use]
    pub const fn sub_ms(self, ms: i64) -> Timestamp {
        Timestamp(self.0.saturating_sub(ms))
    }

    /// Returns the milliseconds from `earlier` to this time, which are negative if it is later.
    #[inline]
    pub const fn ms_since(self, earlier: Timestamp) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time from `earlier` to this time, or zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(u64::try_from(self.ms_since(earlier)).unwrap_or(0))
    }
}

fn whole_ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

impl Add<Duration> for Timestamp {
    type Output = Timestamp;

    fn add(self, duration: Duration) -> Timestamp {
        self.add_ms(whole_ms(duration))
    }
}

impl AddAssign<Duration> for Timestamp {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Timestamp;

    fn sub(self, duration: Duration) -> Timestamp {
        self.sub_ms(whole_ms(duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let time = Timestamp::from_unix_ms(1_000);
        assert_eq!(time + Duration::MAX, Timestamp::MAX);
        assert_eq!(Timestamp::MIN - Duration::from_secs(1), Timestamp::MIN);
        assert_eq!(Timestamp::EPOCH.ms_since(time), -1_000);
        assert_eq!(Timestamp::EPOCH.since(time), Duration::ZERO);
        assert_eq!(time.since(Timestamp::EPOCH), Duration::from_secs(1));
    }

    #[test]
    fn serializes_as_milliseconds() {
        let json = serde_json::to_string(&Timestamp::from_unix_ms(1_500));
        assert_eq!(json.ok().as_deref(), Some("1500"));
    }
}
