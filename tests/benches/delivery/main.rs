//! Benchmarks routes, alerts, monitors and probes against a real `hubbubd`.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench delivery -- [OPTIONS]
//! ```
//!
//! Run it on an idle machine, where it takes about seven minutes per store. CPU time and memory are
//! those of `hubbubd` alone, without PostgreSQL.

mod destinations;
mod latency;
mod monitors;
mod probes;
mod publish;
mod storm;
mod throughput;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};
use hubbub_benches::report::Report;
use hubbub_tests::hub::Builder;
use hubbub_tests::{Backend, Hub, Storage};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Benchmark webhooks, alerts, monitors and probes. Fails if a target is missed.
#[derive(Parser)]
#[command(
    name = "delivery",
    bin_name = "cargo bench -p hubbub-benches --bench delivery --"
)]
struct Options {
    /// Run only these scenarios, comma-separated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Duration of each paced load; the other measurements scale with it. The default exceeds the
    /// 15 s after which a send to a hanging destination times out.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Messages per second in the paced part of the throughput scenario.
    #[arg(long, default_value_t = 1_200, value_parser = value_parser!(u32).range(10..=100_000))]
    rate: u32,
    /// Number of monitors.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    monitors: u32,
    /// Number of probes.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(2..=2_000))]
    probes: u32,
    /// Interval of the probes. Their scenario takes four intervals.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(15..=600))]
    probe_seconds: u64,
    /// Run everything on PostgreSQL as well as on SQLite.
    #[arg(long)]
    postgres: bool,
    /// Include an older build in the publish scenario.
    #[arg(long, value_name = "OLD_HUBBUBD")]
    before: Option<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Scenario {
    /// Webhook deliveries per second while other destinations hang.
    Throughput,
    /// The time from a publish or an alert to its webhook, at light load.
    Latency,
    /// The pages that one person gets during a storm of warnings.
    Storm,
    /// The cost of idle monitors, and of all of them missing their deadline; false alarms after
    /// downtime.
    Monitors,
    /// The cost of HTTPS probes beside blackbox_exporter, which tests/system/install installs; their
    /// lateness while half of the targets hang.
    Probes,
    /// The cost of publishing to channels without routes and monitors.
    Publish,
}

fn main() -> ExitCode {
    if !hubbub_benches::is_requested("delivery") {
        return ExitCode::SUCCESS;
    }

    let options = Options::parse();
    let mut report = Report::default();
    run(&options, Backend::Sqlite, &mut report);
    if options.postgres {
        run(&options, Backend::Postgres, &mut report);
    }
    report.finish()
}

fn run(options: &Options, backend: Backend, report: &mut Report) {
    for scenario in Scenario::value_variants() {
        if !options.only.is_empty() && !options.only.contains(scenario) {
            continue;
        }
        let measure = match scenario {
            Scenario::Throughput => throughput::measure,
            Scenario::Latency => latency::measure,
            Scenario::Storm => storm::measure,
            Scenario::Monitors => monitors::measure,
            Scenario::Probes => probes::measure,
            Scenario::Publish => publish::measure,
        };
        if let Err(error) = measure(options, backend, report) {
            report.fail(&error);
        }
    }
}

/// A hub with its own empty database.
struct Server {
    hub: Hub,
    _storage: Storage,
}

impl Server {
    fn start(backend: Backend) -> Result<Server> {
        Server::start_with(backend, |builder| builder)
    }

    fn start_with(backend: Backend, configure: impl FnOnce(Builder) -> Builder) -> Result<Server> {
        let storage = backend.storage();
        let hub = configure(storage.hub()).try_start();
        Ok(Server {
            hub: hub.map_err(anyhow::Error::msg)?,
            _storage: storage,
        })
    }
}

fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}
