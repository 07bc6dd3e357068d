//! A rate limit for log lines that clients can cause at will, such as by connecting and leaving, so that they
//! cannot fill the disk. Each line says how many were left out before it.

use std::time::{Duration, Instant};

/// Lines per [`WINDOW`]. A guess: as many as a person reads.
const LINES_PER_WINDOW: u32 = 10;
/// The time in which lines are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// What was logged recently.
#[derive(Debug)]
pub struct LogLimit {
    /// The factor by which the window, and the lines in it, exceed the default.
    burst: u32,
    window_start: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Default for LogLimit {
    fn default() -> Self {
        LogLimit::with_burst(1)
    }
}

impl LogLimit {
    /// Creates a limit that allows the lines of so many seconds at once.
    pub fn with_burst(seconds: u32) -> LogLimit {
        LogLimit { burst: seconds, window_start: None, logged: 0, suppressed: 0 }
    }

    /// Whether to log one more line, and if so, how many were left out before it.
    pub fn try_acquire(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now.saturating_duration_since(start) >= WINDOW * self.burst) {
            self.window_start = Some(now);
            self.logged = 0;
        }
        if self.logged == LINES_PER_WINDOW * self.burst {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_suppressed_and_counted() {
        let (mut limit, now) = (LogLimit::default(), Instant::now());
        let logged = (0..1000).filter(|_| limit.try_acquire(now).is_some()).count();
        assert_eq!(logged, LINES_PER_WINDOW as usize);
        assert_eq!(limit.try_acquire(now + WINDOW), Some(990));
        assert_eq!(limit.try_acquire(now + WINDOW), Some(0));
    }
}
