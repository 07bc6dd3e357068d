//! The token bucket behind every rate limit that allows bursts.
//!
//! It is implemented as the generic cell rate algorithm (GCRA) of ITU-T Recommendation I.371,
//! annex A.1. The whole state is the time at which the bucket is full again, which that text calls
//! the *theoretical arrival time*. So a bucket needs no timer, and fits into a database column.

use crate::timestamp::Timestamp;
use std::time::{Duration, Instant};

/// The size of a [`TokenBucket`], and how fast it refills.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// The number of tokens in a full bucket. At least 1.
    pub burst: u32,
    /// The time in which the bucket regains one token. Not zero.
    pub interval: Duration,
}

/// A token bucket on the clock `T`. It does not store its [`Rate`], which many buckets share.
///
/// Taking a token never fails: a bucket can go into debt, and then takes longer to refill.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokenBucket<T = Instant> {
    /// The time from which the bucket is full.
    pub full_at: T,
}

impl<T: Time> TokenBucket<T> {
    /// Creates a bucket that is full from the time `full_at`.
    pub fn new(full_at: T) -> Self {
        TokenBucket { full_at }
    }

    /// Returns the time until the bucket is full, or zero if it is.
    pub fn time_until_full(&self, now: T) -> Duration {
        self.full_at.saturating_since(now)
    }

    /// Returns the time until the bucket has a token, or zero if it has one.
    pub fn time_until_token(&self, rate: Rate, now: T) -> Duration {
        let tolerance = rate.interval * (rate.burst - 1);
        self.time_until_full(now).saturating_sub(tolerance)
    }

    /// Returns the number of tokens that have been taken and not yet regained in full.
    pub fn used(&self, rate: Rate, now: T) -> u32 {
        let nanos = self.time_until_full(now).as_nanos();
        u32::try_from(nanos.div_ceil(rate.interval.as_nanos())).unwrap_or(u32::MAX)
    }

    /// Takes one token.
    pub fn take(&mut self, rate: Rate, now: T) {
        self.charge(rate.interval, now);
    }

    /// Takes one token, or what is left of it, without going into debt.
    pub fn saturating_take(&mut self, rate: Rate, now: T) {
        self.take(rate, now);
        self.full_at = self.full_at.min(now.plus(rate.interval * rate.burst));
    }

    /// Takes as many tokens as the bucket regains in the time `cost`.
    pub fn charge(&mut self, cost: Duration, now: T) {
        self.full_at = self.full_at.max(now).plus(cost);
    }
}

/// A point in time: an [`Instant`] or a [`Timestamp`].
pub trait Time: Copy + Ord {
    /// Returns the time that is `duration` later.
    fn plus(self, duration: Duration) -> Self;
    /// Returns the time from `earlier` to `self`, or zero if that is negative.
    fn saturating_since(self, earlier: Self) -> Duration;
}

impl Time for Instant {
    fn plus(self, duration: Duration) -> Self {
        self + duration
    }

    fn saturating_since(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

impl Time for Timestamp {
    fn plus(self, duration: Duration) -> Self {
        self + duration
    }

    fn saturating_since(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        burst: 3,
        interval: Duration::from_millis(100),
    };

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    #[test]
    fn burst_is_followed_by_one_token_per_interval() {
        let mut bucket = TokenBucket::new(at(0));
        let mut now = at(1_000);
        let times = [(); 5].map(|()| {
            now = now.plus(bucket.time_until_token(RATE, now));
            bucket.take(RATE, now);
            now
        });
        assert_eq!(times, [1_000, 1_000, 1_000, 1_100, 1_200].map(at));
        let used = [1_200, 1_299, 1_300, 9_000].map(|ms| bucket.used(RATE, at(ms)));
        assert_eq!(used, [3, 3, 2, 0]);
    }

    #[test]
    fn only_saturating_take_avoids_debt() {
        let mut indebted = TokenBucket::new(at(0));
        let mut saturated = indebted;
        for _ in 0..10 {
            indebted.take(RATE, at(0));
            saturated.saturating_take(RATE, at(0));
        }
        assert_eq!(
            [indebted.used(RATE, at(0)), saturated.used(RATE, at(0))],
            [10, 3]
        );
    }
}
