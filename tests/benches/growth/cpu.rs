//! Reads the CPU time of the server and of PostgreSQL, with nanosecond resolution.

use hubbub_tests::process::Process;
use std::fs;
use std::ops::Sub;
use std::time::Duration;

/// CPU time, by program.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuTime {
    pub hub: Duration,
    pub postgres: Duration,
}

impl CpuTime {
    pub(crate) fn total(self) -> Duration {
        self.hub + self.postgres
    }

    /// Returns the total in microseconds, divided by `count`.
    pub(crate) fn micros_per(self, count: usize) -> f64 {
        self.total().as_secs_f64() * 1e6 / count as f64
    }
}

impl Sub for CpuTime {
    type Output = CpuTime;

    fn sub(self, earlier: CpuTime) -> CpuTime {
        CpuTime {
            hub: self.hub.saturating_sub(earlier.hub),
            postgres: self.postgres.saturating_sub(earlier.postgres),
        }
    }
}

/// The processes whose CPU time is measured.
#[derive(Default)]
pub(crate) struct Meter {
    pub hub: Option<Process>,
    pub postmaster: Option<Process>,
    /// The PostgreSQL process that answers the benchmark's own queries, which is left out.
    pub observer_pid: Option<u32>,
}

impl Meter {
    /// Returns the CPU time used so far.
    pub(crate) fn read(&self) -> CpuTime {
        let postgres = self.postmaster.map(|postmaster| {
            let mut processes = postmaster.children();
            processes.retain(|process| Some(process.0) != self.observer_pid);
            processes.push(postmaster);
            processes.into_iter().map(running_time).sum::<Duration>() + children_time(postmaster)
        });
        CpuTime {
            hub: self.hub.map(running_time).unwrap_or_default(),
            postgres: postgres.unwrap_or_default(),
        }
    }
}

/// Returns the CPU time of a process's threads, or zero if it has exited.
fn running_time(process: Process) -> Duration {
    let threads = fs::read_dir(format!("/proc/{}/task", process.0));
    let nanoseconds = threads
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|thread| {
            let schedstat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            schedstat.split(' ').next()?.parse::<u64>().ok()
        });
    Duration::from_nanos(nanoseconds.sum())
}

/// Returns the CPU time of a process's exited children, such as autovacuum workers. The resolution
/// is one clock tick.
fn children_time(process: Process) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.0)).unwrap_or_default();
    // cutime and cstime are the 14th and 15th fields after the name.
    let fields = stat.rsplit_once(')').unwrap_or_default().1;
    let ticks = fields.split_whitespace().skip(13).take(2);
    let ticks: u64 = ticks.filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
}
