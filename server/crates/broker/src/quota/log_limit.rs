//! Rate limiting for log lines that clients can trigger at will, so that they cannot fill the disk.

use std::net::IpAddr;
use std::time::{Duration, Instant};

const LINES_PER_WINDOW: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);
const LINES_PER_ADDRESS: usize = 8;
const ADDRESS_WINDOW: Duration = Duration::from_secs(60);

/// A fixed-window rate limiter for one kind of log line.
#[derive(Debug)]
pub struct LogLimit {
    /// The window length in seconds. The number of lines allowed per window scales with it.
    window_seconds: u32,
    window_start: Option<Instant>,
    logged: u32,
    suppressed: u64,
    /// The lines within [`ADDRESS_WINDOW`]. The overall limit bounds their number.
    recent: Vec<(Instant, IpAddr, String)>,
}

impl Default for LogLimit {
    fn default() -> Self {
        LogLimit::with_burst(1)
    }
}

impl LogLimit {
    /// Creates a limiter that allows bursts of `seconds` seconds' worth of lines.
    pub fn with_burst(seconds: u32) -> LogLimit {
        LogLimit {
            window_seconds: seconds,
            window_start: None,
            logged: 0,
            suppressed: 0,
            recent: Vec::new(),
        }
    }

    /// Returns `None` if the line must be suppressed, or else the number of lines suppressed since
    /// the last one logged.
    pub fn try_acquire(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| {
            now.saturating_duration_since(start) >= WINDOW * self.window_seconds
        }) {
            self.window_start = Some(now);
            self.logged = 0;
        }
        if self.logged == LINES_PER_WINDOW * self.window_seconds {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Like [`LogLimit::try_acquire`], but also suppresses `line` if `addr` has already caused it,
    /// or [`LINES_PER_ADDRESS`] lines, within [`ADDRESS_WINDOW`].
    pub(crate) fn try_acquire_for(
        &mut self,
        addr: IpAddr,
        line: &str,
        now: Instant,
    ) -> Option<u64> {
        self.recent.retain(|(at, ..)| now - *at < ADDRESS_WINDOW);
        let mut own = self.recent.iter().filter(|(_, from, _)| *from == addr);
        if own.clone().count() >= LINES_PER_ADDRESS || own.any(|(.., it)| it.ends_with(line)) {
            self.suppressed += 1;
            return None;
        }
        let suppressed = self.try_acquire(now)?;
        self.recent.push((now, addr, line.to_owned()));
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    #[test]
    fn excess_lines_are_suppressed_and_counted() {
        let mut limit = LogLimit::default();
        let now = clock::now();
        let logged = (0..1000).filter_map(|_| limit.try_acquire(now)).count();
        assert_eq!(logged, LINES_PER_WINDOW as usize);
        assert_eq!(limit.try_acquire(now + WINDOW), Some(990));
        assert_eq!(limit.try_acquire(now + WINDOW), Some(0));
    }

    #[test]
    fn address_gets_a_few_different_lines_per_minute() {
        let mut limit = LogLimit::default();
        let noisy = IpAddr::from([10, 0, 0, 1]);
        let now = clock::now();
        assert_eq!(limit.try_acquire_for(noisy, "a", now), Some(0));
        assert_eq!(limit.try_acquire_for(noisy, "a", now + WINDOW), None);
        let lines = (100..200).filter_map(|n| limit.try_acquire_for(noisy, &n.to_string(), now));
        assert_eq!(lines.count(), LINES_PER_ADDRESS - 1);
        let quiet = IpAddr::from([10, 0, 0, 2]);
        assert!(limit.try_acquire_for(quiet, "a", now).is_some());
        assert_eq!(
            limit.try_acquire_for(noisy, "a", now + ADDRESS_WINDOW),
            Some(0)
        );
        assert_eq!(limit.recent.len(), 1);
    }
}
