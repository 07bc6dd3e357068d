//! Collects the log of each thread's simulation.

use crate::executor::ProcessId;
use hubbub_shared::clock;
use log::{LevelFilter, Log, Metadata, Record};
use std::cell::RefCell;

thread_local! {
    static LINES: RefCell<Vec<String>> = RefCell::default();
}

/// Returns the lines that this thread's simulation has logged.
pub(crate) fn lines() -> Vec<String> {
    LINES.with_borrow(Vec::clone)
}

/// Collects the log, and prints it with the seed if it is dropped by a panic.
pub(crate) struct FailureReport {
    seed: u64,
}

impl FailureReport {
    pub(crate) fn new(seed: u64) -> FailureReport {
        // Another test may have installed it already.
        let _ = log::set_logger(&Logger);
        log::set_max_level(LevelFilter::Info);
        FailureReport { seed }
    }
}

impl Drop for FailureReport {
    fn drop(&mut self) {
        let lines = LINES.take();
        if std::thread::panicking() {
            eprintln!(
                "{}\nreproduce with HUBBUB_SEED={}",
                lines.join("\n"),
                self.seed
            );
        }
    }
}

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let time = clock::local().to_utc().format("%a %T%.3f");
        let line = format!("{time} [{}] {}", ProcessId::current().0, record.args());
        LINES.with_borrow_mut(|lines| lines.push(line));
    }

    fn flush(&self) {}
}
