//! Runs each workload on its own thread, and tracks its progress and its errors.
//!
//! A workload is a function that runs one *session*: it connects, works for a while, and returns.
//! The harness's clients panic if a connection breaks or a command is rejected, so a panic ends a
//! session too. That is routine around a restart, and fails the run at any other time.

use crate::ledger::Ledger;
use crate::rig::{Addrs, SERVERS};
use fastrand::Rng;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How long after a restart the servers may still be affected by it. Leases last up to 10 s.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// The number of failures that are printed and reported. Further ones are only counted.
const MAX_FAILURES: usize = 200;

const THREAD_PREFIX: &str = "workload ";

/// A workload's behavior at the end of the run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Stops with the load.
    Producer,
    /// Continues until the ledger is settled.
    Consumer,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Load,
    Drain,
    Finished,
}

/// The progress of one workload during the load.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Progress {
    pub operations: u64,
    /// The number of sessions that ended with an error around a restart.
    pub interruptions: u64,
    /// The longest time without a successful operation, in seconds.
    pub longest_stall_s: u64,
    /// The time of the last successful operation, since the start of the run.
    #[serde(skip)]
    last_success: Duration,
}

impl Progress {
    fn end_stall(&mut self, now: Duration) {
        let stall = now.saturating_sub(self.last_success);
        self.longest_stall_s = self.longest_stall_s.max(stall.as_secs());
        self.last_success = now;
    }
}

#[derive(Default)]
struct State {
    phase: Phase,
    is_restarting: bool,
    recovered_at: Option<Instant>,
    progress: BTreeMap<String, Progress>,
    failures: Vec<String>,
    failure_count: usize,
}

/// The state that all threads share.
pub(crate) struct Run {
    pub ledger: Ledger,
    pub addrs: [Addrs; SERVERS],
    started: Instant,
    state: Mutex<State>,
}

impl Run {
    /// Creates the state, and silences the panics of workload threads, which [`Run::spawn`] reports.
    pub(crate) fn new(addrs: [Addrs; SERVERS]) -> Run {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let thread = thread::current();
            if !thread.name().unwrap_or_default().starts_with(THREAD_PREFIX) {
                default_hook(info);
            }
        }));
        Run {
            ledger: Ledger::default(),
            addrs,
            started: Instant::now(),
            state: Mutex::default(),
        }
    }

    /// Starts a thread that runs one `session` after another, each on a random server.
    pub(crate) fn spawn(
        self: &Arc<Run>,
        name: &str,
        role: Role,
        rng: Rng,
        mut session: impl FnMut(&mut Worker) + Send + 'static,
    ) {
        let progress = Progress::default();
        self.lock().progress.insert(name.to_owned(), progress);
        let mut worker = Worker {
            run: self.clone(),
            rng,
            server: 0,
            name: name.to_owned(),
            role,
            session_end: Instant::now(),
        };
        let work = move || {
            while worker.is_active() {
                worker.run_session(&mut session);
            }
        };
        thread::Builder::new()
            .name(format!("{THREAD_PREFIX}{name}"))
            .spawn(work)
            .expect("failed to start a thread");
    }

    /// Runs `restart`, during which sessions may fail.
    pub(crate) fn disrupt(&self, restart: impl FnOnce()) {
        self.lock().is_restarting = true;
        restart();
        let mut state = self.lock();
        state.recovered_at = Some(Instant::now() + RECOVERY_TIME);
        state.is_restarting = false;
    }

    /// Returns `true` until the load has ended.
    pub(crate) fn is_loading(&self) -> bool {
        self.lock().phase == Phase::Load
    }

    /// Ends the load.
    pub(crate) fn stop_producers(&self) {
        let mut state = self.lock();
        state.phase = Phase::Drain;
        for progress in state.progress.values_mut() {
            progress.end_stall(self.started.elapsed());
        }
    }

    /// Stops the consumers.
    pub(crate) fn finish(&self) {
        self.lock().phase = Phase::Finished;
    }

    /// Prints a line with the time since the start.
    pub(crate) fn log(&self, text: impl Display) {
        let seconds = self.started.elapsed().as_secs();
        println!("{:3}:{:02} {text}", seconds / 60, seconds % 60);
    }

    /// Makes the run fail at its end.
    pub(crate) fn fail(&self, failure: String) {
        let mut state = self.lock();
        state.failure_count += 1;
        if state.failures.len() < MAX_FAILURES {
            self.log(format_args!("FAILED: {failure}"));
            state.failures.push(failure);
        }
    }

    /// Turns the ledger's violations so far into failures.
    pub(crate) fn report_losses(&self) {
        for violation in self.ledger.take_violations() {
            self.fail(violation);
        }
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        let state = self.lock();
        let mut failures = state.failures.clone();
        if state.failure_count > MAX_FAILURES {
            failures.push(format!("{} more", state.failure_count - MAX_FAILURES));
        }
        failures
    }

    /// Returns the progress of each workload, by name.
    pub(crate) fn progress(&self) -> BTreeMap<String, Progress> {
        self.lock().progress.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The context of one workload.
pub(crate) struct Worker {
    pub run: Arc<Run>,
    pub rng: Rng,
    /// The server of the current session.
    pub server: usize,
    name: String,
    role: Role,
    session_end: Instant,
}

impl Worker {
    pub(crate) fn ledger(&self) -> &Ledger {
        &self.run.ledger
    }

    /// Returns the listeners of the session's server.
    pub(crate) fn addrs(&self) -> Addrs {
        self.run.addrs[self.server]
    }

    /// Returns `false` once the session should end.
    pub(crate) fn in_session(&self) -> bool {
        self.is_active() && Instant::now() < self.session_end
    }

    /// Sleeps for `average_ms` on average. Returns `false` if the session should then end.
    pub(crate) fn pause(&mut self, average_ms: u64) -> bool {
        let ms = self.rng.u64(average_ms / 2..=average_ms * 3 / 2);
        thread::sleep(Duration::from_millis(ms));
        self.in_session()
    }

    /// Counts a successful operation.
    pub(crate) fn progress(&self) {
        self.update_progress(|progress| {
            progress.operations += 1;
            progress.end_stall(self.run.started.elapsed());
        });
    }

    fn update_progress(&self, update: impl FnOnce(&mut Progress)) {
        let mut state = self.run.lock();
        if state.phase == Phase::Load
            && let Some(progress) = state.progress.get_mut(&self.name)
        {
            update(progress);
        }
    }

    fn is_active(&self) -> bool {
        match self.run.lock().phase {
            Phase::Load => true,
            Phase::Drain => self.role == Role::Consumer,
            Phase::Finished => false,
        }
    }

    fn run_session(&mut self, session: &mut impl FnMut(&mut Worker)) {
        let started = Instant::now();
        self.server = self.rng.usize(..SERVERS);
        self.session_end = started + Duration::from_secs(self.rng.u64(5..45));
        let Err(panic) = panic::catch_unwind(AssertUnwindSafe(|| session(self))) else {
            return;
        };

        // After the load, subscribers time out because nothing is published.
        let state = self.run.lock();
        let is_expected = state.phase != Phase::Load
            || state.is_restarting
            || state.recovered_at.is_some_and(|at| started < at);
        drop(state);

        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        let failure = format!("{}: {}", self.name, message.unwrap_or("panicked"));
        if is_expected {
            self.run.log(format!("interrupted: {failure:.160}"));
            self.update_progress(|progress| progress.interruptions += 1);
        } else {
            self.run.fail(failure);
        }
        self.pause(300);
    }
}
