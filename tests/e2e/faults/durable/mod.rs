//! Checks that acknowledged state survives server replacement, freezes, clock skew and database
//! outages, on both SQLite and PostgreSQL.
//!
//! Each round runs the [`Workload`] while the [`Rig`] injects faults. It then heals the faults and
//! waits until clients have observed everything that the hub acknowledged.

pub(crate) mod checker;
mod kills;
mod raw_clients;
mod rig;
mod tests;
mod workload;

use crate::faults::env_number;
use checker::{DurabilityChecker, KINDS, Observation};
use fastrand::Rng;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{settle, wait};
use rig::{Plan, Rig};
use std::fmt::Arguments;
use std::fs::File;
use std::io::{LineWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use workload::Workload;

/// The seed used unless `HUBBUB_SEED` is set.
const DEFAULT_SEED: u64 = 1;
/// The time allowed for delivering everything after the faults. It is long enough for job leases to
/// expire, even with skewed clocks and on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Passes observations from all threads to the checker, and writes them to the current round's
/// debug log.
struct Recorder {
    checker: Mutex<DurabilityChecker>,
    debug_log: Mutex<Option<LineWriter<File>>>,
    started: Instant,
}

impl Recorder {
    fn checker(&self) -> MutexGuard<'_, DurabilityChecker> {
        self.checker.lock().unwrap()
    }

    fn record(&self, observation: Observation) {
        self.log(format_args!("{observation:?}"));
        self.checker().observe(self.started.elapsed(), &observation);
    }

    /// Writes to the debug log without involving the checker.
    fn log(&self, text: Arguments<'_>) {
        if let Some(file) = &mut *self.debug_log.lock().unwrap() {
            writeln!(file, "{:.3} {text}", self.started.elapsed().as_secs_f64()).unwrap();
        }
    }
}

#[test]
#[ignore = "slow system test"]
fn acknowledged_state_survives_on_sqlite() {
    run(Backend::Sqlite, /* has_skew */ false);
}

#[test]
#[ignore = "system test"]
fn acknowledged_state_survives_clock_skew_on_sqlite() {
    run(Backend::Sqlite, /* has_skew */ true);
}

#[test]
#[ignore = "system test"]
fn acknowledged_state_survives_on_postgres() {
    run(Backend::Postgres, /* has_skew */ true);
}

fn run(store: Backend, has_skew: bool) {
    let seed = env_number("HUBBUB_SEED").unwrap_or(DEFAULT_SEED);
    let duration = Duration::from_secs(60 * env_number("HUBBUB_FAULTS_MINUTES").unwrap_or(0));
    let mut rng = Rng::with_seed(seed);
    let recorder = Recorder {
        checker: Mutex::default(),
        debug_log: Mutex::default(),
        started: Instant::now(),
    };
    let mut rig = Rig::start(store, has_skew, &recorder);

    let mut operator = rig.hub(0).operator();
    operator.call("account add ann role=admin").ok();
    operator.call("account add bob").ok();
    let token = operator.call("token create ann").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    settle((0..checker::SERVERS).map(|slot| rig.hub(slot)));
    let workload = Workload::new(&recorder, rig.addrs, token);

    let mut failures = String::new();
    for round in 0.. {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR"))
            .join(format!("faults-{store:?}-{has_skew}-{seed}-{round}.log"));
        *recorder.debug_log.lock().unwrap() = Some(LineWriter::new(File::create(&path).unwrap()));
        let plan = Plan::generate(&mut rng);
        println!(
            "{store:?}, HUBBUB_SEED={seed}, round {round} at {:.1?}: {plan:?}",
            recorder.started.elapsed()
        );

        let faults = || {
            let has_started = |kind: &_| recorder.checker().acknowledged_count(*kind) > 0;
            wait::until("an item of every kind to be acknowledged", || {
                KINDS.iter().all(has_started).then_some(())
            });
            rig.inject(&plan, &recorder);
        };
        workload.run(&mut rng, faults, || wait_for_recovery(&workload, &recorder));
        rig.wait_joined();

        let mut checker = recorder.checker();
        let counts = KINDS.map(|kind| (kind, checker.acknowledged_count(kind)));
        println!(
            "{store:?}, round {round} ended at {:.1?}: {counts:?}; {} items in memory",
            recorder.started.elapsed(),
            checker.len()
        );
        checker.finish_round(recorder.started.elapsed());
        let violations = std::mem::take(&mut checker.violations);
        if violations.0.is_empty() {
            std::fs::remove_file(&path).unwrap();
        } else {
            for violation in &violations.0 {
                recorder.log(format_args!("{violation:?}"));
            }
            rig.save_logs(&recorder);
            let failure = format!(
                "round {round}: {plan:?}\n{}the debug log is in {}\n\n",
                violations.report(),
                path.display()
            );
            print!("{failure}");
            failures += &failure;
        }
        if recorder.started.elapsed() >= duration {
            break;
        }
    }
    assert!(
        failures.is_empty(),
        "guarantees were violated with HUBBUB_SEED={seed}:\n{failures}"
    );
}

/// Waits until every acknowledged item is confirmed and no further deliveries are possible.
fn wait_for_recovery(workload: &Workload<'_>, recorder: &Recorder) {
    recorder.log(format_args!("waiting for recovery"));
    recorder.checker().reset_confirmations();
    let mut audit = Ok(false);
    let recovered = wait::within(RECOVERY_TIMEOUT, || {
        audit = workload.audit();
        let is_done = matches!(audit, Ok(true)) && recorder.checker().outstanding().is_empty();
        if !is_done {
            // `audit` is too expensive to repeat at the default polling interval.
            std::thread::sleep(Duration::from_millis(500));
        }
        is_done.then_some(())
    });

    let mut checker = recorder.checker();
    if recovered.is_none() && checker.outstanding().is_empty() {
        let details = format!("jobs or schedules are stuck in the database: {audit:?}");
        checker.violations.push(
            checker::JOB_AT_LEAST_ONCE,
            recorder.started.elapsed(),
            details,
        );
    }
}
