//! Rate limits on messages and bytes for each tenant (an account or an anonymous address).
//!
//! A tenant's *senders*, such as its tokens and ping URLs, share its limit. One that is within its
//! [share](SENDER_SHARE) may take a second burst, so that a runaway script leaves room for it.

use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::token_bucket::TokenBucket;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A tenant may send this many seconds' worth of traffic in one burst. Accommodates a script that
/// publishes a file, or a client that reconnects.
const BURST: Duration = Duration::from_secs(5);
/// The rate that is reserved for a sender is its tenant's divided by this number.
const SENDER_SHARE: u64 = 4;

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

/// Limits the send rate of one tenant, or of one of its senders.
#[derive(Debug)]
pub struct RateLimiter {
    limits: TenantLimits,
    /// The buckets for messages and for bytes.
    buckets: Mutex<[TokenBucket; 2]>,
    /// The limiter of a sender's tenant.
    tenant: Option<Arc<RateLimiter>>,
}

impl RateLimiter {
    /// Creates a limiter with the full burst available.
    pub fn new(limits: TenantLimits, now: Instant) -> RateLimiter {
        RateLimiter {
            limits,
            buckets: Mutex::new([TokenBucket::new(now); 2]),
            tenant: None,
        }
    }

    /// Creates the limiter for one of the senders of `tenant`.
    pub(super) fn for_sender(tenant: Arc<RateLimiter>, now: Instant) -> RateLimiter {
        RateLimiter {
            tenant: Some(tenant.clone()),
            ..RateLimiter::new(tenant.limits, now)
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
        self.buckets.lock().iter().all(|it| it.full_at <= now)
    }

    /// Charges for messages that are about to be sent. Fails with `rate-limited` if the burst is
    /// already exhausted.
    pub fn try_acquire(
        &self,
        messages: u64,
        bytes: u64,
        now: Instant,
    ) -> Result<(), ProtocolError> {
        let Some(tenant) = &self.tenant else {
            return self.try_take(messages, bytes, BURST, now);
        };
        let share = self.try_take(messages * SENDER_SHARE, bytes * SENDER_SHARE, BURST, now);
        let burst = if share.is_ok() { 2 * BURST } else { BURST };
        tenant.try_take(messages, bytes, burst, now)
    }

    fn try_take(
        &self,
        messages: u64,
        bytes: u64,
        burst: Duration,
        now: Instant,
    ) -> Result<(), ProtocolError> {
        let mut buckets = self.buckets.lock();
        for (bucket, max, unit) in [
            (buckets[0], self.limits.messages, "messages"),
            (buckets[1], self.limits.bytes, "bytes"),
        ] {
            let wait = bucket.time_until_full(now).saturating_sub(burst);
            if !wait.is_zero() {
                let message =
                    format!("rate limit of {max} {unit} per second exceeded; retry in {wait:.1?}");
                return Err(ProtocolError::new(Code::RateLimited, message).retry_after(wait));
            }
        }

        self.take(&mut buckets, messages, bytes, now);
        Ok(())
    }

    /// Charges for messages even if the burst is exhausted.
    pub(super) fn charge(&self, messages: u64, bytes: u64, now: Instant) {
        self.take(&mut self.buckets.lock(), messages, bytes, now);
    }

    fn take(&self, buckets: &mut [TokenBucket; 2], messages: u64, bytes: u64, now: Instant) {
        buckets[0].charge(cost(messages, self.limits.messages), now);
        buckets[1].charge(cost(bytes, self.limits.bytes), now);
    }
}

/// Returns the time that `amount` takes at a rate of `per_second`, or zero if that is unlimited.
fn cost(amount: u64, per_second: u64) -> Duration {
    let nanos = amount.saturating_mul(1_000_000_000).checked_div(per_second);
    Duration::from_nanos(nanos.unwrap_or(0))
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
