//! Compares `hubbubd` with nats-server (also with JetStream), redis-server, mosquitto, nchan, and a
//! minimal relay that approximates the kernel's limit.
//!
//! ```text
//! cargo bench -p hubbub-tests --bench peers -- [OPTIONS]
//! ```
//!
//! In this benchmark, a *peer* is one of the server programs being compared.
//!
//! A single-threaded load generator sends raw protocol bytes, without client libraries. Each run
//! starts a fresh server on core 0, and the generator runs on core 1. Each round runs every server
//! once, and the table shows medians. See `README.md` for the method.

mod count;
mod net;
mod peers;
mod relay;
mod report;
mod scenarios;
mod script;
mod server;
mod svg;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use peers::{BASELINES, PEERS, Peer};
use report::{Outcome, Report, RunInfo};
use scenarios::{SCENARIOS, Scenario};
use server::Deployment;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Run the same scenarios against hubbubd, nats-server, redis-server and mosquitto, and compare the
/// results.
#[derive(Parser)]
#[command(
    name = "peers",
    bin_name = "cargo bench -p hubbub-tests --bench peers --"
)]
struct Options {
    /// Run only these scenarios (comma-separated; see --list). A trailing * matches a prefix.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    rows: Vec<String>,
    /// Run only these servers, with the same syntax as --rows.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    peers: Vec<String>,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each run in seconds. CPU time has a resolution of 10 ms, so values below 1 are
    /// imprecise.
    #[arg(long, default_value_t = 2.0, value_parser = parse_seconds)]
    seconds: f64,
    /// Another build of hubbubd to measure in the same rounds, for comparison.
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Smoke test: one round of 0.3 s, without the slow scenarios.
    #[arg(long)]
    quick: bool,
    /// List the scenarios and servers, then exit.
    #[arg(long)]
    list: bool,
    /// Write all results to this JSON file.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Plot throughput and CPU time against the number of subscribers and channels.
    #[arg(long, value_name = "PATH")]
    svg: Option<PathBuf>,
    /// Run as the minimal relay (internal).
    #[arg(long, hide = true, value_name = "PORT")]
    relay_port: Option<u16>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text
        .parse()
        .map_err(|_| "expected a number of seconds, such as 2 or 0.5".to_owned())?;
    if (0.05..=600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("must be between 0.05 and 600 seconds".into())
    }
}

fn main() -> ExitCode {
    // `cargo test --all-targets` also runs benchmarks, but without `--bench` and with libtest's
    // options.
    if !std::env::args().any(|arg| arg == "--bench" || arg == "--relay-port") {
        println!("peers: run with cargo bench -p hubbub-tests --bench peers");
        return ExitCode::SUCCESS;
    }
    let options = Options::parse();
    let result = match options.relay_port {
        Some(port) => relay::run(port).map(|()| true),
        None if options.list => {
            list();
            Ok(true)
        }
        None => compare(options),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("peers: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn list() {
    println!("scenarios:");
    for scenario in SCENARIOS {
        let titles: Vec<_> = scenario.rows.iter().map(|row| row.title).collect();
        println!("  {:<14} {}", scenario.key, titles.join("; "));
    }
    println!("servers:");
    for peer in PEERS {
        println!("  {:<14} {}", peer.key, peer.title);
    }
}

/// Runs the selected scenarios and prints the report. Returns `false` if any run failed.
fn compare(mut options: Options) -> Result<bool> {
    if options.quick {
        (options.rounds, options.seconds) = (1, 0.3);
    }
    let mut scenarios = select("scenario", SCENARIOS, |s| s.key, &options.rows)?;
    if options.quick && options.rows.is_empty() {
        scenarios.retain(|scenario| !scenario.slow);
    }
    ensure!(
        server::has_two_cores(),
        "cores 0 and 1 are required, for the servers and the load generator"
    );
    server::raise_file_limit(
        scenarios
            .iter()
            .map(|s| s.max_open_files(options.seconds))
            .max()
            .unwrap_or(0),
    )?;

    let mut available = Vec::new();
    let mut missing = Vec::new();
    for peer in select("server", PEERS, |p| p.key, &options.peers)? {
        if !scenarios
            .iter()
            .any(|scenario| peer.features.contains(&scenario.needs))
        {
            continue;
        }
        match server::find(peer) {
            Ok(program) => available.push((peer, program)),
            Err(error) => missing.push(format!("{}: {error}", peer.title)),
        }
    }
    if let Some(program) = &options.before {
        // Add the `--before` build once for each hub configuration that is being measured.
        let is_selected = |peer: &&Peer| {
            let is_same = |p: &Peer| {
                std::ptr::addr_eq(p.protocol, peer.protocol) && p.features == peer.features
            };
            available.iter().any(|(p, _)| is_same(p))
        };
        let before: Vec<_> = BASELINES
            .iter()
            .filter(is_selected)
            .map(|peer| (peer, program.clone()))
            .collect();
        available.extend(before);
    }

    for line in &missing {
        eprintln!("missing: {line}");
    }
    ensure!(!available.is_empty(), "no servers to measure");
    server::pin(server::LOAD_CORE)?;

    let versions = available
        .iter()
        .map(|(p, program)| (p.key, server::version(p, program)))
        .collect();
    let run_info = RunInfo::collect(options.rounds, options.seconds, versions, missing);
    let mut report = Report::new(
        run_info,
        &scenarios,
        &available.iter().map(|(p, _)| *p).collect::<Vec<_>>(),
    );

    let background_load = server::BackgroundLoad::start()?;
    for round in 0..options.rounds {
        for scenario in &scenarios {
            for offset in 0..available.len() {
                // Rotate the order of the servers in each round.
                let index = (offset + round as usize) % available.len();
                let (peer, program) = &available[index];
                eprint!(
                    "\r\x1b[Kround {} of {}: {} {}",
                    round + 1,
                    options.rounds,
                    scenario.key,
                    peer.key
                );
                let outcome = measure(scenario, peer, program, options.seconds);
                if let Outcome::Failed(error) = &outcome {
                    eprintln!("\r\x1b[K{} {}: {error}", scenario.key, peer.key);
                }
                report.add(scenario, peer, outcome);
            }
        }
    }

    eprint!("\r\x1b[K");
    report.run_info.background_load = background_load.utilization()?;
    print!("{}", report.table());
    if let Some(path) = &options.json {
        std::fs::write(path, report.json()?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = &options.svg {
        std::fs::write(path, svg::plot(&report))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(!report.has_failures())
}

fn measure(scenario: &Scenario, peer: &Peer, program: &Path, seconds: f64) -> Outcome {
    if !peer.features.contains(&scenario.needs) {
        return Outcome::Unsupported;
    }
    let deployment = match Deployment::start(peer, program, scenario.needs) {
        Ok(deployment) => deployment,
        Err(error) => return Outcome::Failed(format!("{error:#}")),
    };
    match scenario.run(&deployment, peer.protocol, seconds) {
        Ok(Some(samples)) => Outcome::Measured(samples),
        Ok(None) => Outcome::Unsupported,
        Err(error) => Outcome::Failed(format!("{error:#}; {}", deployment.log_tail())),
    }
}

/// Returns the items of `table` that match `names`, or all items if `names` is empty.
fn select<T>(
    kind: &str,
    table: &'static [T],
    key: fn(&T) -> &str,
    names: &[String],
) -> Result<Vec<&'static T>> {
    let is_match = |name: &String, item: &T| match name.strip_suffix('*') {
        Some(prefix) => key(item).starts_with(prefix),
        None => key(item) == name,
    };
    if let Some(name) = names
        .iter()
        .find(|name| !table.iter().any(|item| is_match(name, item)))
    {
        bail!("unknown {kind} {name}; see --list");
    }
    Ok(table
        .iter()
        .filter(|item| names.is_empty() || names.iter().any(|name| is_match(name, item)))
        .collect())
}
