//! Decides when stored idempotency keys expire.
//!
//! A client keeps retrying a publish while the database is unavailable, and its first attempt may
//! have been committed. Keys therefore expire only after the database has been continuously
//! available for a full key lifetime.

use hubbub_shared::Timestamp;

/// The lifetime of a key: the two minutes that the protocol guarantees, plus a margin for clock
/// skew.
const LIFETIME_MS: i64 = 150_000;
/// The longest gap between two cleanups that does not count as a database outage. A shorter outage
/// needs no special handling, because clients retry before their keys expire.
const MAX_CLEANUP_GAP_MS: i64 = 100_000;

/// Tracks how long the database has been continuously available. Must be reset if a cleanup fails.
///
/// Holds the times of the first and the latest cleanup since the last outage.
#[derive(Debug, Default)]
pub(crate) struct KeyExpiry(Option<(Timestamp, Timestamp)>);

impl KeyExpiry {
    /// Records a cleanup and returns the time before which keys have expired, or the epoch if
    /// none may expire yet.
    pub(crate) fn cutoff(&mut self, now: Timestamp) -> Timestamp {
        let first = match self.0 {
            Some((first, last)) if now.ms_since(last).abs() <= MAX_CLEANUP_GAP_MS => first,
            _ => now,
        };
        self.0 = Some((first, now));
        if now.ms_since(first) >= LIFETIME_MS {
            now.sub_ms(LIFETIME_MS)
        } else {
            Timestamp::EPOCH
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    /// Simulates a cleanup every ten seconds and returns the seconds until keys start to expire.
    fn seconds_until_expiry(expiry: &mut KeyExpiry, from: Timestamp) -> Option<i64> {
        (0..1_000)
            .step_by(10)
            .find(|seconds| expiry.cutoff(from.add_ms(seconds * 1_000)) > Timestamp::EPOCH)
    }

    #[test]
    fn keys_survive_restart_and_outage() {
        let mut expiry = KeyExpiry::default();
        assert_eq!(seconds_until_expiry(&mut expiry, at(1_000_000)), Some(150));
        assert_eq!(expiry.cutoff(at(1_160_000)), at(1_010_000));
        assert_eq!(seconds_until_expiry(&mut expiry, at(86_400_000)), Some(150));
    }
}
