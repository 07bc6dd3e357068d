//! The results of a run, and the decision whether it has passed.

use crate::Options;
use crate::ledger::{Promise, Tally};
use crate::resources::{Resources, Trend};
use crate::rig::Stop;
use crate::worker::{Progress, Run};
use hubbub_benches::trend::Unit;
use serde::Serialize;
use std::collections::BTreeMap;

/// The shortest run in whose first third the load fills every bounded cache and table.
const MIN_MINUTES_FOR_GROWTH: u64 = 60;

/// The longest time for which a workload may make no progress, in seconds.
const MAX_STALL_S: u64 = 90;

/// The results of a run.
#[derive(Serialize)]
pub(crate) struct Report {
    store: &'static str,
    minutes: u64,
    seed: u64,
    graceful_restarts: usize,
    kills: usize,
    workloads: BTreeMap<String, Progress>,
    promises: BTreeMap<Promise, Tally>,
    resources: Vec<Trend>,
    pub failures: Vec<String>,
}

impl Report {
    pub(crate) fn new(
        options: &Options,
        run: &Run,
        restarts: &[Stop],
        resources: Resources,
    ) -> Report {
        let kills = restarts.iter().filter(|stop| **stop == Stop::Kill).count();
        let mut report = Report {
            store: if options.postgres {
                "PostgreSQL"
            } else {
                "SQLite"
            },
            minutes: options.minutes,
            seed: options.seed,
            graceful_restarts: restarts.len() - kills,
            kills,
            workloads: run.progress(),
            promises: run.ledger.tallies(),
            resources: resources.into_trends(),
            failures: run.failures(),
        };
        report.check_progress();
        if report.minutes >= MIN_MINUTES_FOR_GROWTH {
            report.check_growth();
        }
        report
    }

    pub(crate) fn print(&self) {
        self.print_workloads();
        self.print_promises();
        self.print_resources();

        println!(
            "\n{} minutes on {} with seed {}, {} graceful restarts and {} kills",
            self.minutes, self.store, self.seed, self.graceful_restarts, self.kills
        );
        if self.minutes < MIN_MINUTES_FOR_GROWTH {
            println!("Growth fails only a run of at least {MIN_MINUTES_FOR_GROWTH} minutes.");
        }
        for failure in &self.failures {
            println!("FAILED: {failure}");
        }
        if self.failures.is_empty() {
            println!("PASSED");
        }
    }

    fn check_progress(&mut self) {
        for (name, progress) in &self.workloads {
            if progress.operations == 0 || progress.longest_stall_s > MAX_STALL_S {
                let stall_s = progress.longest_stall_s;
                let failure = format!("{name} made no progress for {stall_s} s");
                self.failures.push(failure);
            }
        }
        for (promise, tally) in &self.promises {
            if tally.arrived < self.minutes {
                let failure = format!("{promise:?} was verified less than once a minute");
                self.failures.push(failure);
            }
        }
    }

    fn check_growth(&mut self) {
        for trend in &self.resources {
            if trend.grows && trend.long_retention.is_none() {
                let [_, middle, last] = trend.levels.map(|level| trend.unit.format(level));
                let failure = format!("{} grew from {middle} to {last}", trend.name);
                self.failures.push(failure);
            }
        }
    }

    fn print_workloads(&self) {
        println!();
        print_row(
            "Workload",
            &["operations", "interruptions", "longest stall"],
        );
        for (name, progress) in &self.workloads {
            let cells = [
                progress.operations.to_string(),
                progress.interruptions.to_string(),
                format!("{} s", progress.longest_stall_s),
            ];
            print_row(name, &cells);
        }
    }

    fn print_promises(&self) {
        println!();
        print_row(
            "Promise",
            &[
                "arrived",
                "lost",
                "bad duplicates",
                "allowed losses",
                "allowed dupl.",
            ],
        );
        for (promise, tally) in &self.promises {
            let cells = [
                tally.arrived,
                tally.lost,
                tally.forbidden_duplicates,
                tally.allowed_losses,
                tally.allowed_duplicates,
            ];
            print_row(&format!("{promise:?}"), &cells);
        }
    }

    fn print_resources(&self) {
        println!();
        print_row(
            "Resource (level)",
            &["first third", "middle third", "last third"],
        );
        for trend in &self.resources {
            let is_small_table =
                matches!(trend.unit, Unit::Rows | Unit::QueuedRows) && trend.levels[2] < 10;
            if is_small_table {
                continue;
            }
            let mut cells = Vec::from(trend.levels.map(|level| trend.unit.format(level)));
            cells.extend(match (trend.grows, trend.long_retention) {
                (false, _) => None,
                (true, None) => Some("GROWS".to_owned()),
                (true, Some(reason)) => Some(format!("grows: {reason}")),
            });
            print_row(&trend.name, &cells);
        }
    }
}

fn print_row(name: &str, cells: &[impl std::fmt::Display]) {
    let cells: String = cells.iter().map(|cell| format!(" {cell:>14}")).collect();
    println!("{name:<36}{cells}");
}
