//! Compares `hubbubd` with nats-server, Redis, Mosquitto, ntfy, Nchan, PostgreSQL on its own, and a
//! minimal relay that approximates the kernel's limit.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench peers -- [OPTIONS]
//! ```
//!
//! In this benchmark, a *peer* is one of the server programs being compared.
//!
//! A single-threaded load generator sends raw protocol bytes, without client libraries. Each run
//! starts a fresh server on core 0, and the generator runs on core 1. Each round runs every server
//! once, and the table shows medians. See `README.md` for the method.

mod relay;
mod report;
mod scenarios;
mod script;
#[cfg(test)]
mod tests;

use crate::peers::{PEERS, Peer, Role};
use crate::server;
use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use report::{Report, RunInfo};
use scenarios::Scenario;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

/// Run the same scenarios against hubbubd and other servers, and compare the results.
#[derive(Parser)]
#[command(
    name = "peers",
    bin_name = "cargo bench -p hubbub-benches --bench peers --"
)]
struct Options {
    /// Run only these scenarios (comma-separated; see --list). A trailing * matches a prefix.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    rows: Vec<String>,
    /// Run only the scenarios that have a target, and fail if one is missed. The floods are compared
    /// with --before, which takes no part in the others.
    #[arg(long, conflicts_with_all = ["peers", "page"])]
    targets: bool,
    /// Run these servers instead of each scenario's usual ones, with the same syntax as --rows.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    peers: Vec<String>,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each run in seconds; runs with a target take twice as long, and durable runs six
    /// times. CPU time has a resolution of 10 ms, so values below 1 are imprecise.
    #[arg(long, default_value_t = 1.5, value_parser = parse_seconds)]
    seconds: f64,
    /// Another build of hubbubd to measure in the same rounds, for comparison.
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Smoke test: one round of 0.3 s.
    #[arg(long)]
    quick: bool,
    /// List the scenarios and servers, then exit.
    #[arg(long)]
    list: bool,
    /// Write all results to this JSON file.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Rewrite the generated sections of this results page, and its chart.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["rows", "peers", "before"])]
    page: Option<PathBuf>,
    /// Read the results from a file that --json wrote, instead of measuring.
    #[arg(
        long,
        value_name = "PATH",
        conflicts_with_all = ["rows", "peers", "rounds", "seconds", "before", "quick", "json"]
    )]
    from_json: Option<PathBuf>,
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

/// Runs the benchmark with the options of the command line.
pub fn main() -> ExitCode {
    let is_relay = std::env::args().any(|arg| arg == "--relay-port");
    if !is_relay && !crate::is_requested("peers") {
        return ExitCode::SUCCESS;
    }
    let options = Options::parse();
    match run(options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("peers: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Does what the options ask for. Returns `false` if a run failed, or `--targets` found a miss.
fn run(mut options: Options) -> Result<bool> {
    if let Some(port) = options.relay_port {
        return relay::run(port).map(|()| true);
    }
    let file_limit = server::raise_file_limit()?;
    let scenarios = scenarios::all(scenarios::max_clients(file_limit));
    if options.list {
        list(&scenarios);
        return Ok(true);
    }

    // Cargo starts a benchmark in its package's directory. Paths are relative to the workspace.
    if let Some(package) = std::env::var_os("CARGO_MANIFEST_DIR") {
        std::env::set_current_dir(Path::new(&package).join("../.."))?;
    }
    if options.quick {
        (options.rounds, options.seconds) = (1, 0.3);
    }

    if let Some(path) = &options.page {
        report::check_page(path)?;
    }

    let report = match &options.from_json {
        Some(path) => std::fs::read_to_string(path)
            .map_err(Into::into)
            .and_then(|text| Report::from_json(&text))
            .with_context(|| format!("cannot read {}", path.display()))?,
        None => compare(&options, &scenarios, file_limit)?,
    };
    print!("{}", report::text(&report));
    if let Some(path) = &options.json {
        std::fs::write(path, serde_json::to_string_pretty(&report)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = &options.page {
        report::write_page(path, &report)?;
    }
    Ok(!report.has_failures() && (!options.targets || report.meets_targets()))
}

fn list(scenarios: &[Scenario]) {
    for suite in scenarios.chunk_by(|a, b| a.suite.title == b.suite.title) {
        println!(
            "{} ({}):",
            suite[0].suite.title,
            suite[0].suite.peers.join(", ")
        );
        for scenario in suite {
            let note = if scenario.is_optional {
                " (only with --rows)"
            } else {
                ""
            };
            println!("  {:<18} {}{note}", scenario.key, scenario.title);
        }
    }
    println!("Servers:");
    for peer in PEERS {
        println!("  {:<22} {}", peer.key, peer.title);
    }
}

/// Runs the selected scenarios in alternating rounds.
fn compare(options: &Options, scenarios: &[Scenario], file_limit: u64) -> Result<Report> {
    let mut scenarios = select("scenario", scenarios, |s| s.key, &options.rows)?;
    if options.targets {
        scenarios.retain(|scenario| scenario.target.is_some());
    } else if options.rows.is_empty() {
        scenarios.retain(|scenario| !scenario.is_optional);
    }
    ensure!(
        server::has_two_cores(),
        "cores 0 and 1 are required, for the servers and the load generator"
    );
    for scenario in &scenarios {
        let needed = scenario.max_open_files(options.seconds);
        ensure!(
            needed <= file_limit,
            "{} needs {needed} open files, and {file_limit} are allowed: raise `ulimit -Hn`",
            scenario.key
        );
    }

    let mut report = Report::new(RunInfo::collect(options.rounds, options.seconds));
    let participants = find_participants(options, &scenarios, &mut report.run)?;
    for line in &report.run.missing {
        eprintln!("missing: {line}");
    }
    ensure!(
        participants.iter().any(|servers| !servers.is_empty()),
        "no servers to measure"
    );
    server::pin(server::LOAD_CORE)?;

    let start = Instant::now();
    let background_load = server::BackgroundLoad::start()?;
    for round in 0..options.rounds {
        for (scenario, servers) in scenarios.iter().zip(&participants) {
            // Rotate the order of the servers in each round.
            for (peer, program) in servers
                .iter()
                .cycle()
                .skip(round as usize)
                .take(servers.len())
            {
                let run = format!("{} {}", scenario.key, peer.key);
                eprint!("\r\x1b[Kround {} of {}: {run}", round + 1, options.rounds);
                let outcome = scenario.run(peer, program, options.seconds);
                if let Err(error) = &outcome {
                    eprintln!("\r\x1b[K{run}: {error:#}");
                }
                report.add(scenario, peer, &outcome);
            }
        }
    }

    eprint!("\r\x1b[K");
    report.run.background_load = background_load.utilization()?;
    report.run.elapsed_seconds = start.elapsed().as_secs();
    Ok(report)
}

/// Returns the installed servers that take part in each scenario, with their executables. Records
/// their versions, and the missing servers, in `run`.
fn find_participants(
    options: &Options,
    scenarios: &[&Scenario],
    run: &mut RunInfo,
) -> Result<Vec<Vec<(Peer, PathBuf)>>> {
    let mut participants = vec![Vec::new(); scenarios.len()];
    for peer in select("server", PEERS, |p| p.key, &options.peers)? {
        let takes_part = |scenario: &&Scenario| {
            let is_selected = !options.peers.is_empty() || scenario.includes(peer);
            is_selected && scenario.supports(peer)
        };
        if !scenarios.iter().any(takes_part) {
            continue;
        }
        let program = match server::find(peer) {
            Ok(program) => program,
            Err(error) => {
                run.missing.push(format!("{}: {error}", peer.title));
                continue;
            }
        };
        if peer.role != Role::Kernel {
            let version = server::version(peer, &program);
            run.versions.insert(peer.program.to_owned(), version);
        }

        let before = options.before.as_ref().filter(|_| peer.is_hub());
        for (scenario, servers) in scenarios.iter().zip(&mut participants) {
            if !takes_part(scenario) {
                continue;
            }
            servers.push((*peer, program.clone()));

            if let Some(before) = before {
                let baseline = peer.as_baseline();
                let target = scenario.target.as_ref();
                if !options.targets || target.is_some_and(|target| target.peer == baseline.key) {
                    servers.push((baseline, before.clone()));
                }
            }
        }
    }
    Ok(participants)
}

/// Returns the items of `table` that match `names`, or all items if `names` is empty.
fn select<'a, T>(
    kind: &str,
    table: &'a [T],
    key: fn(&T) -> &str,
    names: &[String],
) -> Result<Vec<&'a T>> {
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
