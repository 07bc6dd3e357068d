//! A rate limit for log lines that clients can cause at will, such as by connecting and leaving, so that they
//! cannot fill the disk. Each line says how many were left out before it.

use std::time::{Duration, Instant};

/// Lines per [`WINDOW`]. A guess: as many as a person reads.
const MOST: u32 = 10;
/// The time in which lines are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// What was logged recently.
#[derive(Debug)]
pub struct LogLimit {
    /// The factor by which the window, and the lines in it, exceed the default.
    burst: u32,
    since: Option<Instant>,
    logged: u32,
    left_out: u64,
}

impl Default for LogLimit {
    fn default() -> Self {
        LogLimit::with_burst(1)
    }
}

impl LogLimit {
    /// Creates a limit that allows the lines of so many seconds at once.
    pub fn with_burst(seconds: u32) -> LogLimit {
        LogLimit { burst: seconds, since: None, logged: 0, left_out: 0 }
    }

    /// Whether to log one more line, and if so, how many were left out before it.
    pub fn one_more(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= WINDOW * self.burst) {
            self.since = Some(now);
            self.logged = 0;
        }
        if self.logged == MOST * self.burst {
            self.left_out += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_a_few_lines() {
        let (mut limit, now) = (LogLimit::default(), Instant::now());
        let logged = (0..1000).filter(|_| limit.one_more(now).is_some()).count();
        assert_eq!(logged, MOST as usize);
        assert_eq!(limit.one_more(now + WINDOW), Some(990));
        assert_eq!(limit.one_more(now + WINDOW), Some(0));
    }
}
