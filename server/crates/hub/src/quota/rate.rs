//! Rate limits on messages and bytes for each tenant (an account or an anonymous address), using
//! the generic cell rate algorithm (GCRA).

use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A tenant may send this many seconds' worth of traffic in one burst. Accommodates a script that
/// publishes a file, or a client that reconnects.
const BURST: Duration = Duration::from_secs(5);

/// The configured limits for each tenant. A value of 0 means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TenantLimits {
    /// Maximum concurrent connections.
    pub connections: u32,
    /// Maximum messages and requests per second.
    pub messages: u64,
    /// Maximum bytes of messages and requests per second.
    pub bytes: u64,
}

/// Limits the send rate of one tenant.
#[derive(Debug)]
pub struct RateLimiter {
    limits: TenantLimits,
    created_at: Instant,
    /// The GCRA theoretical arrival time, in nanoseconds since `created_at`.
    messages_due: AtomicU64,
    bytes_due: AtomicU64,
}

impl RateLimiter {
    /// Creates a limiter with the full burst available.
    pub fn new(limits: TenantLimits, now: Instant) -> RateLimiter {
        RateLimiter {
            limits,
            created_at: now,
            messages_due: AtomicU64::new(0),
            bytes_due: AtomicU64::new(0),
        }
    }

    /// Returns the maximum number of messages per call to [`try_acquire`](Self::try_acquire), which
    /// is a tenth of the per-second limit.
    ///
    /// A batch is accepted or rejected as a whole, so longer batches would overshoot the limit.
    pub fn max_batch_len(&self) -> usize {
        match self.limits.messages {
            0 => usize::MAX,
            per_second => per_second.div_ceil(10) as usize,
        }
    }

    /// Returns `true` if the full burst is available, so that the limiter can be dropped.
    pub fn is_idle(&self, now: Instant) -> bool {
        let now = self.elapsed(now);
        let has_passed = |due: &AtomicU64| due.load(Ordering::Relaxed) <= now;
        has_passed(&self.messages_due) && has_passed(&self.bytes_due)
    }

    /// Charges for messages that are about to be sent. Fails with `rate-limited` if the burst is
    /// already exhausted.
    pub fn try_acquire(
        &self,
        messages: u64,
        bytes: u64,
        now: Instant,
    ) -> Result<(), ProtocolError> {
        let now = self.elapsed(now);
        let TenantLimits {
            messages: max_messages,
            bytes: max_bytes,
            ..
        } = self.limits;
        for (due, max, unit) in [
            (&self.messages_due, max_messages, "messages"),
            (&self.bytes_due, max_bytes, "bytes"),
        ] {
            let wait = due
                .load(Ordering::Relaxed)
                .saturating_sub(now + BURST.as_nanos() as u64);
            if max > 0 && wait > 0 {
                let wait = Duration::from_nanos(wait);
                let message =
                    format!("rate limit of {max} {unit} per second exceeded; retry in {wait:.1?}");
                return Err(ProtocolError::new(Code::RateLimited, message).retry_after(wait));
            }
        }

        self.advance(messages, bytes, now);
        Ok(())
    }

    /// Charges for messages even if the burst is exhausted.
    pub(super) fn charge(&self, messages: u64, bytes: u64, now: Instant) {
        self.advance(messages, bytes, self.elapsed(now));
    }

    /// Advances the theoretical arrival times. `now` is in nanoseconds since `created_at`.
    fn advance(&self, messages: u64, bytes: u64, now: u64) {
        for (due, max, amount) in [
            (&self.messages_due, self.limits.messages, messages),
            (&self.bytes_due, self.limits.bytes, bytes),
        ] {
            if let Some(cost) = amount.saturating_mul(1_000_000_000).checked_div(max) {
                let _ = due.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |due| {
                    Some(due.max(now) + cost)
                });
            }
        }
    }

    fn elapsed(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.created_at).as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    #[test]
    fn burst_is_followed_by_steady_rate() {
        let start = clock::now();
        let limiter = RateLimiter::new(
            TenantLimits {
                messages: 10,
                ..TenantLimits::default()
            },
            start,
        );
        let count_accepted = |from: Instant| {
            (0..1_000)
                .take_while(|_| limiter.try_acquire(1, 1_000_000, from).is_ok())
                .count()
        };
        assert_eq!(count_accepted(start), 51);
        let error = limiter
            .try_acquire(1, 1, start)
            .expect_err("burst is exhausted");
        assert_eq!((error.code, error.retry_ms), (Code::RateLimited, Some(100)));
        assert_eq!(count_accepted(start + Duration::from_secs(1)), 10);
        assert!(
            !limiter.is_idle(start + Duration::from_secs(1))
                && limiter.is_idle(start + Duration::from_secs(60))
        );
    }
}
