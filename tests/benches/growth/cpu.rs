//! Reads the CPU time of the server and of PostgreSQL, with nanosecond resolution.

use hubbub_tests::process::Process;
use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Adds up the CPU time of the processes that are measured.
#[derive(Default)]
pub(crate) struct Meter {
    postmaster: Option<Process>,
    /// The PostgreSQL process that answers the benchmark's own queries, which is left out.
    observer: Option<u32>,
    /// The last reading of each thread of a hub. `/proc` forgets the threads that have ended.
    hub_threads: HashMap<PathBuf, Duration>,
}

impl Meter {
    pub(crate) fn with_postgres(postmaster: Process, observer: u32) -> Meter {
        Meter {
            postmaster: Some(postmaster),
            observer: Some(observer),
            ..Meter::default()
        }
    }

    /// Returns the CPU time used so far by `hub`, the hubs before it, and PostgreSQL.
    pub(crate) fn read(&mut self, hub: Process) -> Duration {
        self.hub_threads.extend(thread_times(hub));
        let mut total = self.hub_threads.values().sum();
        if let Some(postmaster) = self.postmaster {
            let mut processes = postmaster.children();
            processes.retain(|process| Some(process.0) != self.observer);
            processes.push(postmaster);
            let threads = processes.into_iter().flat_map(thread_times);
            total += threads.map(|(_, time)| time).sum::<Duration>() + children_time(postmaster);
        }
        total
    }
}

/// Returns the directory and the CPU time of each thread of a process.
fn thread_times(process: Process) -> impl Iterator<Item = (PathBuf, Duration)> {
    let threads = fs::read_dir(format!("/proc/{}/task", process.0));
    threads
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|thread| {
            let schedstat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            let nanoseconds = schedstat.split(' ').next()?.parse().ok()?;
            Some((thread.path(), Duration::from_nanos(nanoseconds)))
        })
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
