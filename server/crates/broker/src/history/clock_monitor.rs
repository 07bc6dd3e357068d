//! Detects wall-clock jumps, so that a wrong clock does not expire data.

use crate::time::Now;
use std::time::{Duration, Instant};

/// Drift between the wall clock and the monotonic clock that counts as a jump. Gradual NTP
/// corrections are far smaller.
const TOLERANCE_MS: i64 = 60_000;
/// How long expiry pauses after a jump, to allow time for correcting the clock.
const EXPIRY_PAUSE: Duration = Duration::from_secs(3_600);

/// Compares the wall clock with the monotonic clock.
pub struct ClockMonitor {
    last: Now,
    paused_until: Option<Instant>,
}

impl ClockMonitor {
    pub fn new(now: Now) -> ClockMonitor {
        ClockMonitor {
            last: now,
            paused_until: None,
        }
    }

    /// Returns `true` if the wall clock has not jumped within the last hour.
    pub fn is_steady(&mut self, now: Now) -> bool {
        let jump_ms = now.wall.ms_since(self.last.wall) - now.since(self.last).as_millis() as i64;
        self.last = now;
        if jump_ms.abs() > TOLERANCE_MS {
            log::warn!(
                seconds = jump_ms / 1000;
                "system clock jumped; pausing data expiry for an hour"
            );
            self.paused_until = Some(now.instant + EXPIRY_PAUSE);
        }
        self.paused_until.is_none_or(|until| until <= now.instant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jump_pauses_expiry_for_one_hour() {
        let start = Now::read();
        let at = |elapsed_s: u64, ahead_s: i64| Now {
            instant: start.instant + Duration::from_secs(elapsed_s),
            wall: start.wall.add_ms(1000 * (elapsed_s as i64 + ahead_s)),
        };
        let mut monitor = ClockMonitor::new(start);

        let steady = [
            at(10, 1),
            at(20, 86_400),
            at(30, 0),
            at(3_620, 0),
            at(3_630, 0),
        ]
        .map(|now| monitor.is_steady(now));
        assert_eq!(steady, [true, false, false, false, true]);
    }
}
