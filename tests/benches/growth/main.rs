//! Measures each job of a real `hubbubd` at a usual size and at ten times that.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench growth -- [OPTIONS] [FILTER]...
//! ```
//!
//! Run it on an idle machine. `docs/internals/growth.md` describes the method.

mod browser;
mod cpu;
mod job;
mod observer;
mod rig;
mod scenarios;
mod table;

use anyhow::{Result, anyhow};
use clap::{Parser, ValueEnum, value_parser};
use hubbub_tests::{Backend, process, wait};
use job::{Limit, Row, Scenario};
use rig::Rig;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;
use table::{Costs, Table};

/// Measure each job at a usual size and at ten times that. Fails if one exceeds its limit.
///
/// Set HUBBUB_TESTS_HUBBUBD to the path of a hubbubd to measure it, and the hubbub beside it,
/// instead of this checkout.
#[derive(Parser)]
#[command(
    name = "growth",
    bin_name = "cargo bench -p hubbub-benches --bench growth --"
)]
struct Options {
    /// Measure only the rows whose name, "SCENARIO: JOB (INTERFACE)", contains one of these texts.
    filter: Vec<String>,
    /// Leave out the rows whose name contains this text, such as "(web)". May be repeated.
    #[arg(long, value_name = "TEXT")]
    skip: Vec<String>,
    /// Measure only this store.
    #[arg(long)]
    store: Option<Store>,
    /// Multiply the numbers of stored messages and of channels by this factor.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=50))]
    scale: u8,
    /// Write the jobs that have a target of their own, or fail, to the table in a Markdown file.
    #[arg(long, value_name = "PATH")]
    markdown: Option<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Store {
    Sqlite,
    Postgres,
}

impl Options {
    fn backends(&self) -> Vec<Backend> {
        match self.store {
            Some(Store::Sqlite) => vec![Backend::Sqlite],
            Some(Store::Postgres) => vec![Backend::Postgres],
            None => vec![Backend::Sqlite, Backend::Postgres],
        }
    }

    /// Returns the rows that the filters select, and those that their limits refer to.
    fn select<'a>(&self, scenario: &'a Scenario) -> Vec<&'a Row> {
        let mut rows = Vec::new();
        let mut is_needed = false;
        for row in scenario.jobs.iter().flat_map(|job| &job.rows).rev() {
            let name = scenario.name_of(row).to_lowercase();
            let matches = |text: &String| name.contains(&text.to_lowercase());
            let is_named = self.filter.is_empty() || self.filter.iter().any(matches);
            if is_needed || (is_named && !self.skip.iter().any(matches)) {
                is_needed = matches!(row.limit, Limit::TimesRowAbove(_));
                rows.push(row);
            }
        }
        rows.reverse();
        rows
    }
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("growth") {
        return Ok(ExitCode::SUCCESS);
    }

    let options = Options::parse();
    process::raise_descriptor_limit();
    if options.scale > 1 {
        wait::allow_long_operations();
    }

    let mut table = Table::new(options.backends());
    for scenario in scenarios::all(options.scale.into()) {
        let rows = options.select(&scenario);
        if !rows.is_empty() {
            let backends = options.backends().into_iter();
            let costs = backends.map(|backend| measure_both_sizes(&scenario, &rows, backend));
            table.add(&scenario, &rows, &costs.collect::<Vec<_>>());
        }
    }
    anyhow::ensure!(!table.is_empty(), "no row matches the filters");

    println!("\n{table}");
    if let Some(path) = &options.markdown {
        table.update_document(path)?;
    }
    if table.failures().is_empty() {
        println!("No job exceeds its limit.");
        return Ok(ExitCode::SUCCESS);
    }
    println!("Failed:\n  {}", table.failures().join("\n  "));
    Ok(ExitCode::FAILURE)
}

fn measure_both_sizes(scenario: &Scenario, rows: &[&Row], backend: Backend) -> Vec<Costs> {
    let started = Instant::now();
    let usual = measure(scenario, rows, backend, scenario.usual);
    let tenfold = measure(scenario, rows, backend, 10 * scenario.usual);
    println!(
        "{} on {backend:?}: {:.0?}",
        scenario.name,
        started.elapsed()
    );
    let pairs = usual.into_iter().zip(tenfold);
    pairs
        .map(|(usual, tenfold)| Costs { usual, tenfold })
        .collect()
}

/// Returns the cost of each row on a new hub, or NaN for a row that has failed.
fn measure(scenario: &Scenario, rows: &[&Row], backend: Backend, size: usize) -> Vec<f64> {
    let context = |name: &str| format!("{name}, at {size} on {backend:?}");
    let set_up = || Rig::start(backend, size, scenario.set_up);
    let Some(mut rig) = attempt(&context(scenario.name), set_up) else {
        return vec![f64::NAN; rows.len()];
    };
    let cost = |row: &&Row| attempt(&context(&scenario.name_of(row)), || (row.measure)(&mut rig));
    let costs = rows.iter().map(cost);
    costs.map(|cost| cost.unwrap_or(f64::NAN)).collect()
}

/// Runs a step, and prints its error, so that one broken job does not end the run. The test
/// harness reports errors by panicking.
fn attempt<T>(context: &str, step: impl FnOnce() -> Result<T>) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|_| Err(anyhow!("panicked")));
    result
        .inspect_err(|error| eprintln!("{context}: {error:#}"))
        .ok()
}
