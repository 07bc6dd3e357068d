//! Limits the messages and bytes that one tenant sends per second, with the generic cell rate algorithm. Pure.

use hubbub_shared::refusal::{Code, ProtocolError};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// What may come at once after a pause. A guess: a script that publishes a file, or a client that reconnects.
const BURST: Duration = Duration::from_secs(5);

/// What one user may do. 0 is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TenantLimits {
    /// Connections at a time.
    pub connections: u32,
    /// Messages and requests a second.
    pub messages: u64,
    /// Bytes of them a second.
    pub bytes: u64,
}

/// The send rate of one tenant.
#[derive(Debug)]
pub struct RateLimiter {
    limits: TenantLimits,
    created_at: Instant,
    /// When what was done so far would be over at the allowed pace, in nanoseconds since `since`.
    messages_due: AtomicU64,
    bytes_due: AtomicU64,
}

impl RateLimiter {
    /// Creates a limiter with the full burst available.
    pub fn new(limits: TenantLimits, now: Instant) -> RateLimiter {
        let [messages, bytes] = [0, 0].map(AtomicU64::new);
        RateLimiter { limits, created_at: now, messages_due: messages, bytes_due: bytes }
    }

    /// Returns how many messages to [`try_acquire`](Self::try_acquire) at once. It admits a run whole, so a longer one would overshoot.
    pub fn max_batch_len(&self) -> usize {
        match self.limits.messages {
            0 => usize::MAX,
            per_second => per_second.div_ceil(10) as usize,
        }
    }

    /// Whether it can be forgotten.
    pub fn is_idle(&self, now: Instant) -> bool {
        let now = self.elapsed(now);
        let has_passed = |due: &AtomicU64| due.load(Ordering::Relaxed) <= now;
        has_passed(&self.messages_due) && has_passed(&self.bytes_due)
    }

    /// Counts messages that are about to be sent. Refuses them if there were too many lately.
    pub fn try_acquire(&self, messages: u64, bytes: u64, now: Instant) -> Result<(), ProtocolError> {
        let now = self.elapsed(now);
        let TenantLimits { messages: max_messages, bytes: max_bytes, .. } = self.limits;
        for (due, max, unit) in
            [(&self.messages_due, max_messages, "messages"), (&self.bytes_due, max_bytes, "bytes")]
        {
            let wait = due.load(Ordering::Relaxed).saturating_sub(now + BURST.as_nanos() as u64);
            if max > 0 && wait > 0 {
                let wait = Duration::from_nanos(wait);
                let message = format!("you may send {max} {unit} a second; wait {wait:.1?}");
                return Err(ProtocolError::new(Code::RateLimited, message).retry_after(wait));
            }
        }
        for (due, max, amount) in [(&self.messages_due, max_messages, messages), (&self.bytes_due, max_bytes, bytes)]
        {
            if let Some(cost) = amount.saturating_mul(1_000_000_000).checked_div(max) {
                let _ =
                    due.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |due| Some(due.max(now) + cost));
            }
        }
        Ok(())
    }

    fn elapsed(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.created_at).as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_followed_by_steady_rate() {
        let start = Instant::now();
        let limiter = RateLimiter::new(TenantLimits { messages: 10, ..TenantLimits::default() }, start);
        let sent = |from: Instant| (0..1_000).take_while(|_| limiter.try_acquire(1, 1_000_000, from).is_ok()).count();
        assert_eq!(sent(start), 51);
        let error = limiter.try_acquire(1, 1, start).expect_err("too many");
        assert_eq!((error.code, error.retry_ms), (Code::RateLimited, Some(100)));
        assert_eq!(sent(start + Duration::from_secs(1)), 10);
        assert!(
            !limiter.is_idle(start + Duration::from_secs(1)) && limiter.is_idle(start + Duration::from_secs(60))
        );
    }
}
