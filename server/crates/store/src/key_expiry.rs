//! Decides when stored idempotency keys expire.
//!
//! A client keeps retrying a publish while the database is unavailable, and its first attempt may
//! have been committed. Keys therefore expire only after the database has been continuously
//! available for a full key lifetime.

/// The lifetime of a key: the two minutes that the protocol guarantees, plus a margin for clock
/// skew.
const LIFETIME_MS: i64 = 150_000;
/// The longest gap between two cleanups that does not count as a database outage. A shorter outage
/// needs no special handling, because clients retry before their keys expire.
const MAX_CLEANUP_GAP_MS: i64 = 100_000;

/// Tracks how long the database has been continuously available. Must be reset if a cleanup fails.
///
/// Holds the times of the first and the latest cleanup since the last outage, in Unix milliseconds.
#[derive(Debug, Default)]
pub(crate) struct KeyExpiry(Option<(i64, i64)>);

impl KeyExpiry {
    /// Records a cleanup and returns the Unix time in milliseconds before which keys have expired,
    /// or 0 if none may expire yet.
    pub(crate) fn cutoff_ms(&mut self, now_ms: i64) -> i64 {
        let first_ms = match self.0 {
            Some((first_ms, last_ms)) if (now_ms - last_ms).abs() <= MAX_CLEANUP_GAP_MS => first_ms,
            _ => now_ms,
        };
        self.0 = Some((first_ms, now_ms));
        if now_ms - first_ms >= LIFETIME_MS {
            now_ms - LIFETIME_MS
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a cleanup every ten seconds and returns the seconds until keys start to expire.
    fn seconds_until_expiry(expiry: &mut KeyExpiry, from_ms: i64) -> Option<i64> {
        (0..1_000)
            .step_by(10)
            .find(|seconds| expiry.cutoff_ms(from_ms + seconds * 1_000) > 0)
    }

    #[test]
    fn keys_survive_restart_and_outage() {
        let mut expiry = KeyExpiry::default();
        assert_eq!(seconds_until_expiry(&mut expiry, 1_000_000), Some(150));
        assert_eq!(expiry.cutoff_ms(1_160_000), 1_010_000);
        assert_eq!(seconds_until_expiry(&mut expiry, 86_400_000), Some(150));
    }
}
