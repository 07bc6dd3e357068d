//! Process inspection through `/proc`, and signals.

pub mod binaries;
pub mod program;
pub mod third_party;

use crate::wait;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit, setrlimit};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A process ID. The process need not be a child.
#[derive(Debug, Clone, Copy)]
pub struct Process(pub u32);

impl Process {
    /// Sends a signal. Panics on failure.
    pub fn signal(self, signal: Signal) {
        kill_process(self.pid(), signal)
            .unwrap_or_else(|e| panic!("failed to send {signal:?} to {}: {e}", self.0));
    }

    /// Suspends the process with `SIGSTOP`. Its sockets stay open.
    pub fn pause(self) {
        self.signal(Signal::STOP);
        // The kernel stops threads one by one, so some may still run after the signal is sent.
        wait::until("all threads to stop", || {
            let tasks = std::fs::read_dir(self.proc_path("task")).ok()?;
            let stats = tasks
                .flatten()
                .map(|task| std::fs::read_to_string(task.path().join("stat")));
            let is_stopped = |stat: String| {
                stat.rsplit_once(')')
                    .is_some_and(|(_, rest)| rest.starts_with(" T"))
            };
            stats.flatten().all(is_stopped).then_some(())
        });
    }

    /// Returns the child processes.
    pub fn children(self) -> Vec<Process> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let is_child = |process: &Process| {
            let stat = std::fs::read_to_string(process.proc_path("stat")).unwrap_or_default();
            let parent = stat
                .rsplit_once(')')
                .and_then(|(_, rest)| rest.split_whitespace().nth(1)?.parse().ok());
            parent == Some(self.0)
        };
        pids.map(Process).filter(is_child).collect()
    }

    /// Resumes the process with `SIGCONT`.
    pub fn resume(self) {
        self.signal(Signal::CONT);
    }

    /// Returns the resident set size in bytes.
    pub fn rss(self) -> u64 {
        self.status_kib("VmRSS:") * 1024
    }

    /// Returns the peak resident set size in bytes.
    pub fn peak_rss(self) -> u64 {
        self.status_kib("VmHWM:") * 1024
    }

    /// Returns the resident bytes that are mapped from files, such as the program's code.
    pub fn file_rss(self) -> u64 {
        self.status_kib("RssFile:") * 1024
    }

    /// Returns the total number of bytes written to files, sockets and pipes.
    pub fn bytes_written(self) -> u64 {
        self.io_counter("wchar:")
    }

    /// Returns the total number of bytes that the process has caused to be written to disk. The
    /// kernel counts a whole page each time that a clean one is modified.
    pub fn bytes_written_to_disk(self) -> u64 {
        self.io_counter("write_bytes:")
    }

    fn io_counter(self, label: &str) -> u64 {
        let io = self.read("io");
        let line = io.lines().find_map(|line| line.strip_prefix(label));
        line.and_then(|bytes| bytes.trim().parse().ok())
            .unwrap_or_else(|| panic!("no {label} for {}", self.0))
    }

    /// Returns the number of open file descriptors.
    pub fn descriptors(self) -> usize {
        self.proc_path("fd")
            .read_dir()
            .unwrap_or_else(|e| panic!("descriptors of {}: {e}", self.0))
            .count()
    }

    /// Returns how often the process's current threads have gone to sleep, and so have been woken.
    pub fn wakeups(self) -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0)).expect("no such process");
        let count = |thread: std::fs::DirEntry| {
            let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
            let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
            rest.split_whitespace().next()?.parse::<u64>().ok()
        };
        threads.flatten().filter_map(count).sum()
    }

    /// Returns the number of threads.
    pub fn threads(self) -> usize {
        self.proc_path("task")
            .read_dir()
            .unwrap_or_else(|e| panic!("threads of {}: {e}", self.0))
            .count()
    }

    /// Returns the user and system CPU time used so far.
    pub fn cpu_time(self) -> Duration {
        let stat = self.read("stat");
        // The name in parentheses may contain anything. utime and stime are the 12th and 13th
        // fields after it.
        let fields = stat.rsplit_once(')').expect("malformed stat file").1;
        let ticks: u64 = fields
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(|t| t.parse::<u64>().unwrap_or(0))
            .sum();
        Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    /// Runs `round_trip` and measures how long this process delayed it. The result is the CPU time
    /// that the process used meanwhile, capped at the elapsed time.
    ///
    /// Unlike latency, the result excludes time in which the machine ran other programs. The
    /// resolution is one clock tick, usually 10 ms.
    pub fn measure_stall(self, round_trip: impl FnOnce()) -> Duration {
        let cpu_before = self.cpu_time();
        let started = Instant::now();
        round_trip();
        started
            .elapsed()
            .min(self.cpu_time().saturating_sub(cpu_before))
    }

    /// Returns `true` if the process exists and is not a zombie.
    pub fn is_alive(self) -> bool {
        std::fs::read_to_string(self.proc_path("stat")).is_ok_and(|stat| {
            !stat
                .rsplit_once(')')
                .is_some_and(|(_, rest)| rest.starts_with(" Z"))
        })
    }

    /// Sets the size in bytes beyond which the process cannot write to any file, or with `None`,
    /// lifts the limit. Such a write kills the process unless it ignores `SIGXFSZ`.
    pub fn limit_file_size(self, bytes: Option<u64>) {
        let maximum = getrlimit(Resource::Fsize).maximum;
        let limit = Rlimit {
            current: bytes.or(maximum),
            maximum,
        };
        prlimit(Some(self.pid()), Resource::Fsize, limit).expect("failed to set the limit");
    }

    fn pid(self) -> Pid {
        let pid = i32::try_from(self.0).ok().and_then(Pid::from_raw);
        pid.expect("invalid process ID")
    }

    fn proc_path(self, entry: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{entry}", self.0))
    }

    fn read(self, entry: &str) -> String {
        std::fs::read_to_string(self.proc_path(entry))
            .unwrap_or_else(|e| panic!("{entry} of {}: {e}", self.0))
    }

    fn status_kib(self, key: &str) -> u64 {
        let status = self.read("status");
        let line = status.lines().find_map(|l| l.strip_prefix(key));
        let number = line
            .and_then(|l| l.split_whitespace().next())
            .and_then(|n| n.parse().ok());
        number.unwrap_or_else(|| panic!("no {key} for process {}; it may have exited", self.0))
    }
}

/// Raises the soft limit on open files, up to 65,536. Child processes inherit it.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(1 << 16).min(1 << 16);
    if limit.current.is_some_and(|current| current < target) {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(target),
                maximum: limit.maximum,
            },
        )
        .expect("failed to raise the descriptor limit");
    }
}
