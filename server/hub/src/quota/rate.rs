//! Limits the messages and bytes that one tenant sends per second, with the generic cell rate algorithm. Pure.

use hubbub_shared::refusal::{Code, Refusal};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// What may come at once after a pause. A guess: a script that publishes a file, or a client that reconnects.
const BURST: Duration = Duration::from_secs(5);

/// What one user may do. 0 is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Allowance {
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
    allowance: Allowance,
    since: Instant,
    /// When what was done so far would be over at the allowed pace, in nanoseconds since `since`.
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl RateLimiter {
    /// Creates a limiter with the full burst available.
    pub fn new(allowance: Allowance, now: Instant) -> RateLimiter {
        let [messages, bytes] = [0, 0].map(AtomicU64::new);
        RateLimiter { allowance, since: now, messages, bytes }
    }

    /// Returns how many messages to [`take`](Self::take) at once. It admits a run whole, so a longer one would overshoot.
    pub fn max_run(&self) -> usize {
        match self.allowance.messages {
            0 => usize::MAX,
            per_second => per_second.div_ceil(10) as usize,
        }
    }

    /// Whether it can be forgotten.
    pub fn is_idle(&self, now: Instant) -> bool {
        let now = self.elapsed(now);
        let is_over = |due: &AtomicU64| due.load(Ordering::Relaxed) <= now;
        is_over(&self.messages) && is_over(&self.bytes)
    }

    /// Counts messages that are about to be sent. Refuses them if there were too many lately.
    pub fn take(&self, messages: u64, bytes: u64, now: Instant) -> Result<(), Refusal> {
        let now = self.elapsed(now);
        let Allowance { messages: max_messages, bytes: max_bytes, .. } = self.allowance;
        for (due, max, what) in
            [(&self.messages, max_messages, "messages"), (&self.bytes, max_bytes, "bytes")]
        {
            let wait = due.load(Ordering::Relaxed).saturating_sub(now + BURST.as_nanos() as u64);
            if max > 0 && wait > 0 {
                let wait = Duration::from_nanos(wait);
                let message = format!("you may send {max} {what} a second; wait {wait:.1?}");
                return Err(Refusal::new(Code::RateLimited, message).retry_after(wait));
            }
        }
        for (due, max, amount) in [(&self.messages, max_messages, messages), (&self.bytes, max_bytes, bytes)]
        {
            if let Some(cost) = amount.saturating_mul(1_000_000_000).checked_div(max) {
                let _ =
                    due.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |due| Some(due.max(now) + cost));
            }
        }
        Ok(())
    }

    fn elapsed(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.since).as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_allowed_and_then_the_pace() {
        let start = Instant::now();
        let usage = RateLimiter::new(Allowance { messages: 10, ..Allowance::default() }, start);
        let sent = |from: Instant| (0..1_000).take_while(|_| usage.take(1, 1_000_000, from).is_ok()).count();
        assert_eq!(sent(start), 51);
        let refusal = usage.take(1, 1, start).expect_err("too many");
        assert_eq!((refusal.code, refusal.retry_ms), (Code::RateLimited, Some(100)));
        assert_eq!(sent(start + Duration::from_secs(1)), 10);
        assert!(
            !usage.is_idle(start + Duration::from_secs(1)) && usage.is_idle(start + Duration::from_secs(60))
        );
    }
}
