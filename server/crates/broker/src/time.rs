//! Clock readings and timestamp formatting.
//!
//! The clocks are read once each time a connection is scheduled, and the result is passed down as a
//! [`Now`]. This also lets tests control time.

use arrayvec::ArrayString;
use hubbub_shared::{Timestamp, clock};
use std::cell::Cell;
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

/// A preformatted RFC 3339 timestamp, such as `2026-05-01T09:30:00.123Z`.
#[derive(Debug, Clone, Copy)]
pub struct Rfc3339 {
    text: ArrayString<24>,
    at: Timestamp,
}

thread_local! {
    /// The most recently formatted second, and its text up to the decimal point. Caching it avoids
    /// most calls to chrono.
    static CACHED_SECOND: Cell<(i64, ArrayString<24>)> =
        const { Cell::new((i64::MIN, ArrayString::new_const())) };
}

impl Rfc3339 {
    pub fn new(at: Timestamp) -> Rfc3339 {
        let unix_ms = at.unix_ms();
        let second = unix_ms.div_euclid(1000);
        let ms = unix_ms.rem_euclid(1000);
        let (cached_second, mut text) = CACHED_SECOND.get();
        if cached_second != second {
            let datetime = chrono::DateTime::from_timestamp(second, 0).unwrap_or_default();
            let formatted = datetime.format("%Y-%m-%dT%H:%M:%S.").to_string();
            // The text overflows only for years beyond 9999.
            text = ArrayString::from(&formatted).unwrap_or_default();
            CACHED_SECOND.set((second, text));
        }

        for digit in [ms / 100, ms / 10 % 10, ms % 10] {
            let _ = text.try_push(char::from(b'0' + digit as u8));
        }
        let _ = text.try_push('Z');
        Rfc3339 { text, at }
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn at(&self) -> Timestamp {
        self.at
    }
}

impl std::fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_utc_with_milliseconds() {
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(0)).as_str(),
            "1970-01-01T00:00:00.000Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(1_777_627_800_123)).as_str(),
            "2026-05-01T09:30:00.123Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(1_777_627_800_007)).as_str(),
            "2026-05-01T09:30:00.007Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(-1)).as_str(),
            "1969-12-31T23:59:59.999Z"
        );
    }
}
