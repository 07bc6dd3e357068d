//! A soak test: three real servers under a steady load of every protocol, with restarts.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench soak -- [OPTIONS]
//! ```
//!
//! The [`workloads`] record what the hub acknowledges in the [`ledger`], which checks that all of it
//! arrives. The [`resources`] of the servers and the database must level off.

mod ledger;
mod report;
mod resources;
mod rig;
mod worker;
mod workloads;

use anyhow::{Context, Result};
use clap::{Parser, value_parser};
use fastrand::Rng;
use hubbub_tests::{Backend, wait};
use report::Report;
use resources::Resources;
use rig::{Rig, Stop};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use worker::Run;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Run all protocols, routes and alerts while servers restart. Fails if anything acknowledged is
/// lost, if a page is missed, if a workload stalls, or if memory, descriptors or the database keep growing.
#[derive(Parser)]
#[command(
    name = "soak",
    bin_name = "cargo bench -p hubbub-benches --bench soak --"
)]
struct Options {
    /// Duration of the load. Growth is reported for any run, but fails only one of an hour or more.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=10_080))]
    minutes: u64,
    /// Average time between two restarts, in seconds.
    #[arg(long, default_value_t = 150, value_parser = value_parser!(u64).range(20..=3_600))]
    restart_seconds: u64,
    /// Seed for the choices of the workloads and for the times of the restarts.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use PostgreSQL instead of SQLite.
    #[arg(long)]
    postgres: bool,
    /// Also write the report, with all samples, to this file.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("soak") {
        return Ok(ExitCode::SUCCESS);
    }

    let options = Options::parse();
    let create = |path: &PathBuf| {
        std::fs::File::create(path).with_context(|| format!("cannot create {}", path.display()))
    };
    let json = options.json.as_ref().map(create).transpose()?;

    let report = soak(&options)?;
    report.print();
    if let Some(file) = json {
        serde_json::to_writer(std::io::BufWriter::new(file), &report)?;
    }
    Ok(if report.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn soak(options: &Options) -> Result<Report> {
    let backend = if options.postgres {
        Backend::Postgres
    } else {
        Backend::Sqlite
    };
    let mut rng = Rng::with_seed(options.seed);
    let mut rig = Rig::start(backend.storage());
    let run = Arc::new(Run::new(rig.addrs));
    run.log(rig.describe());
    workloads::start(&run, &mut rig.steady_server().operator(), &mut rng);

    let mut resources = Resources::default();
    let mut restarts = Vec::new();
    let interval = Duration::from_secs(options.restart_seconds);
    let mut next_restart = Instant::now() + interval;
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    while Instant::now() < end {
        std::thread::sleep(SAMPLE_INTERVAL);
        resources.sample(&rig);
        run.report_losses();

        if Instant::now() >= next_restart {
            // Each of the two servers is stopped in both ways, in turn.
            let stop = [Stop::Graceful, Stop::Kill][restarts.len() / 2 % 2];
            rig.restart(1 + restarts.len() % 2, stop, &run);
            restarts.push(stop);
            next_restart += interval.mul_f64(0.8 + 0.4 * rng.f64());
        }
    }

    run.stop_producers();
    run.log("waiting for the outstanding deliveries");
    wait::within(ledger::DEADLINE + 2 * SAMPLE_INTERVAL, || {
        run.report_losses();
        run.ledger.is_settled().then_some(())
    });
    rig.stop(&run);
    Ok(Report::new(options, &run, &restarts, resources))
}
