//! Sampling of a process's CPU and memory usage from `/proc`.

use hubbub_shared::clock;
use std::time::{Duration, Instant};
use std::{fs, io};

/// Samples the resource usage of one process.
pub(super) struct ProcessMonitor {
    pid: u32,
    /// The process's CPU time when monitoring started, in clock ticks.
    initial_ticks: u64,
    /// The process's CPU time at the last sample, in clock ticks.
    last_ticks: u64,
    last_sampled_at: Instant,
    total_memory: u64,
}

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Sample {
    /// CPU usage since the previous sample, in percent of one core.
    pub cpu: f64,
    /// Resident memory, in percent of physical memory.
    pub memory: f64,
}

impl ProcessMonitor {
    /// Starts monitoring the process.
    pub(super) fn new(pid: u32) -> io::Result<ProcessMonitor> {
        let info = rustix::system::sysinfo();
        let total_memory = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
        let (ticks, _) = read_stat(pid)?;
        Ok(ProcessMonitor {
            pid,
            initial_ticks: ticks,
            last_ticks: ticks,
            last_sampled_at: clock::now(),
            total_memory,
        })
    }

    /// Returns the CPU time used since monitoring started, in percent of `elapsed`.
    pub(super) fn average_cpu(&self, elapsed: Duration) -> io::Result<f64> {
        let (ticks, _) = read_stat(self.pid)?;
        Ok(cpu_percent(
            ticks.saturating_sub(self.initial_ticks),
            elapsed,
        ))
    }

    pub(super) fn time_since_last_sample(&self) -> Duration {
        clock::since(self.last_sampled_at)
    }

    /// Samples the current memory usage and the CPU usage since the previous sample.
    pub(super) fn sample(&mut self) -> io::Result<Sample> {
        let (ticks, pages) = read_stat(self.pid)?;
        let now = clock::now();
        let cpu = cpu_percent(
            ticks.saturating_sub(self.last_ticks),
            now.saturating_duration_since(self.last_sampled_at),
        );
        let bytes = pages as f64 * rustix::param::page_size() as f64;
        self.last_ticks = ticks;
        self.last_sampled_at = now;
        Ok(Sample {
            cpu,
            memory: 100.0 * bytes / self.total_memory.max(1) as f64,
        })
    }
}

/// Converts CPU time in clock ticks to a percentage of `time`.
fn cpu_percent(ticks: u64, time: Duration) -> f64 {
    let used = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
    100.0 * used / time.as_secs_f64().max(1e-3)
}

/// Returns a process's CPU time in clock ticks and its resident set size in pages.
fn read_stat(pid: u32) -> io::Result<(u64, u64)> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path)?;
    parse_stat(&stat)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse {path}")))
}

fn parse_stat(stat: &str) -> Option<(u64, u64)> {
    // The command name is in parentheses and may contain any character, so skip past the last `)`.
    // Among the remaining fields, `utime` has index 11, `stime` 12 and `rss` 21.
    let (_, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
    Some((number(11)? + number(12)?, number(21)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn stat_is_parsed_with_parentheses_in_name() {
        let stat =
            "7 (a b) c) S 1 7 7 0 -1 4194560 100 0 0 0 150 50 0 0 20 0 1 0 5 1000000 321 1844 1 1";
        assert_eq!(parse_stat(stat), Some((200, 321)));
        assert_eq!(parse_stat("7 (x) S 1"), None);
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn current_process_reports_nonzero_usage() {
        let mut monitor = ProcessMonitor::new(std::process::id()).unwrap();
        let started = clock::now();
        // Spin until CPU time has accumulated. On a loaded machine, spinning for a fixed duration
        // might not consume any.
        while read_stat(monitor.pid).unwrap().0 < monitor.initial_ticks + 6 {
            assert!(
                clock::since(started) < Duration::from_secs(60),
                "the CPU time does not advance"
            );
        }
        let sample = monitor.sample().unwrap();
        assert!(
            sample.cpu > 0.0 && sample.memory > 0.0 && sample.memory < 100.0,
            "{sample:?}"
        );
        let average = monitor.average_cpu(Duration::from_millis(10)).unwrap();
        assert!(average >= sample.cpu / 2.0, "{average} {sample:?}");
        assert!(ProcessMonitor::new(u32::MAX).is_err());
    }
}
