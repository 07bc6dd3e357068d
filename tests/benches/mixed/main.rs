//! Runs one mixed workload against Hubbub, and against ntfy, Mosquitto and Alertmanager together.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench mixed -- [OPTIONS]
//! ```
//!
//! Run it on an idle machine, with `TMPDIR` on a disk. `docs/internals/component-benchmarks.md`
//! describes the workload.

mod clients;
mod generator;
mod servers;
mod workload;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum, value_parser};
use generator::{Generator, Samples};
use hubbub_benches::report::{mebibytes, quantile};
use hubbub_benches::server::{self, LOAD_CORE, SERVER_CORE};
use servers::{Servers, Stack, Usage};
use std::net::TcpListener;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use workload::Kind;

/// The limit on the 99th percentile of each of the [`LIMITED_KINDS`].
const LIMIT_MS: f64 = 100.0;
const LIMITED_KINDS: [Kind; 3] = [Kind::Chat, Kind::Sensor, Kind::Page];
/// The 99th percentile of the generator's lag above which a miss is not attributed to the servers.
const MAX_LAG_MS: f64 = LIMIT_MS / 10.0;
/// Long enough for every sensor to publish, and for its channel to be stored.
const WARM_UP: Duration = Duration::from_secs(15);
/// Enough for all connections, although the hub grants one account only half of its descriptors.
const MIN_DESCRIPTORS: u64 = 16_384;
/// How often the search for the limit halves the interval that it has found by doubling.
const BISECTIONS: usize = 2;

/// Measure latency and resource usage under a mixed workload. Fails if a message or page is lost.
#[derive(Parser)]
#[command(
    name = "mixed",
    bin_name = "cargo bench -p hubbub-benches --bench mixed --"
)]
struct Options {
    /// The servers to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "sqlite,postgres,peers")]
    stacks: Vec<Stack>,
    /// Duration of each measurement, which follows a warm-up of 15 s.
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Multiply all rates. The number of clients stays the same.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    multiple: u32,
    /// Raise the multiple until a run fails, or the p99 of chat, sensors or pages exceeds 100 ms
    /// in two runs in a row.
    #[arg(long)]
    find_limit: bool,
    /// Perform only these operations, comma-separated. All clients still connect.
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    only: Vec<Kind>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Returns the kinds of operation to perform.
    fn kinds(&self) -> &[Kind] {
        if self.only.is_empty() {
            Kind::value_variants()
        } else {
            &self.only
        }
    }
}

/// The result of one run.
struct Outcome {
    /// Whether a message was lost, a request rejected or a client disconnected.
    has_failed: bool,
    /// Why the run does not meet the limit, or `None` if it does.
    miss: Option<String>,
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("mixed") {
        return Ok(ExitCode::SUCCESS);
    }

    let options = Options::parse();
    ensure!(server::has_two_cores(), "the benchmark needs cores 0 and 1");
    ensure!(
        !options.find_limit || LIMITED_KINDS.iter().any(|k| options.kinds().contains(k)),
        "--find-limit needs chat, sensors or pages"
    );
    let descriptors = server::raise_file_limit()?;
    ensure!(
        descriptors >= MIN_DESCRIPTORS,
        "the limit on file descriptors is {descriptors}, but must be at least {MIN_DESCRIPTORS}"
    );

    server::require_disk()?;
    for &stack in &options.stacks {
        println!("{stack:?}: {}", stack.versions()?.join(", "));
    }

    let mut has_failed = false;
    for &stack in &options.stacks {
        if options.find_limit {
            has_failed |= find_limit(&options, stack)?;
        } else {
            has_failed |= measure(&options, stack, options.multiple)?.has_failed;
        }
    }
    Ok(ExitCode::from(u8::from(has_failed)))
}

/// Doubles the multiple until the servers miss the limit, and then bisects. A failure counts as a
/// miss, because overload causes timeouts. Returns `true` if a run has failed.
fn find_limit(options: &Options, stack: Stack) -> Result<bool> {
    let mut has_failed = false;
    // One stall of the disk or the machine can cause a miss at any load, but excuses no failure.
    let mut confirmed_miss = |multiple| {
        let mut outcome = measure(options, stack, multiple)?;
        if outcome.miss.is_some() && !outcome.has_failed {
            outcome = measure(options, stack, multiple)?;
        }
        has_failed |= outcome.has_failed;
        anyhow::Ok(outcome.miss)
    };

    let mut met = None;
    let mut missed = options.multiple;
    let mut reason = loop {
        if let Some(reason) = confirmed_miss(missed)? {
            break reason;
        }
        met = Some(missed);
        missed *= 2;
    };
    let Some(mut met) = met else {
        println!("\n{stack:?} already misses {LIMIT_MS} ms at {missed} ×: {reason}");
        return Ok(has_failed);
    };

    for _ in 0..BISECTIONS {
        let middle = met.midpoint(missed);
        if middle == met {
            break;
        }
        match confirmed_miss(middle)? {
            Some(miss) => (missed, reason) = (middle, miss),
            None => met = middle,
        }
    }
    println!("\n{stack:?} meets {LIMIT_MS} ms at {met} ×, and misses it at {missed} ×: {reason}");
    Ok(has_failed)
}

/// Runs the workload against new servers, and prints the results.
fn measure(options: &Options, stack: Stack, multiple: u32) -> Result<Outcome> {
    println!("\n{stack:?} at {multiple} × for {} s", options.seconds);
    let webhook = TcpListener::bind("127.0.0.1:0")?;
    // A child inherits the CPU affinity of the thread that spawns it.
    server::pin(SERVER_CORE)?;
    let servers = Servers::start(stack, &format!("http://{}/page", webhook.local_addr()?))?;
    server::pin(LOAD_CORE)?;
    let mut generator = Generator::connect(&servers, webhook, options.kinds())?;

    let mut result = generator.run(multiple.into(), WARM_UP);
    if result.is_ok() {
        generator.samples = Samples::default();
        let usage = servers.processes.iter().map(|(_, p)| Usage::read(*p));
        let before = usage.collect::<Result<Vec<_>>>()?;
        let start = Instant::now();
        result = generator.run(multiple.into(), Duration::from_secs(options.seconds));
        if result.is_ok() {
            print_usage(&servers, &before, start.elapsed())?;
        }
    }

    let mut misses = Vec::new();
    let Samples {
        latencies_ms,
        lags_ms,
    } = &mut generator.samples;
    print_row("Latency in ms", ["samples", "median", "p99", "maximum"]);
    for (kind, samples_ms) in latencies_ms {
        let p99_ms = print_quantiles(&format!("{kind:?}"), samples_ms);
        if LIMITED_KINDS.contains(kind) && p99_ms > LIMIT_MS {
            misses.push(format!("{kind:?} has a p99 of {p99_ms:.0} ms"));
        }
    }
    let lag_ms = print_quantiles("Generator's lag", lags_ms);

    if let Err(error) = &result {
        misses.push(format!("FAILED: {error:#}"));
    }
    if !misses.is_empty() && lag_ms > MAX_LAG_MS {
        misses.push(format!(
            "the generator lagged by {lag_ms:.0} ms, so this may be its limit and not the servers'"
        ));
    }
    let miss = (!misses.is_empty()).then(|| misses.join("; "));
    if let Some(miss) = &miss {
        println!("  {miss}");
    }
    Ok(Outcome {
        has_failed: result.is_err(),
        miss,
    })
}

/// Prints what each server has used since `before` was read, and the total.
fn print_usage(servers: &Servers, before: &[Usage], elapsed: Duration) -> Result<()> {
    let seconds = elapsed.as_secs_f64();
    let mut total = [0.0; 3];
    print_row("Server", ["CPU, %", "memory, MiB", "writes, kB/s"]);
    for ((name, process), before) in servers.processes.iter().zip(before) {
        let after = Usage::read(*process)?;
        let row = [
            (after.cpu_s - before.cpu_s) / seconds * 100.0,
            mebibytes(after.memory_bytes),
            after.written_bytes.saturating_sub(before.written_bytes) as f64 / seconds / 1e3,
        ];
        total = std::array::from_fn(|column| total[column] + row[column]);
        print_row(name, row.map(|value| format!("{value:.1}")));
    }
    if before.len() > 1 {
        print_row("Total", total.map(|value| format!("{value:.1}")));
    }
    Ok(())
}

/// Prints a row of the table of latencies, and returns its 99th percentile.
fn print_quantiles(title: &str, samples_ms: &mut [f64]) -> f64 {
    let quantiles = [0.5, 0.99, 1.0].map(|q| quantile(samples_ms, q));
    let [median, p99, max] = quantiles.map(|ms| format!("{ms:.2}"));
    print_row(title, [samples_ms.len().to_string(), median, p99, max]);
    quantiles[1]
}

fn print_row<const N: usize>(title: &str, cells: [impl std::fmt::Display; N]) {
    let cells = cells.map(|cell| format!("{cell:>14}"));
    println!("  {title:<18}{}", cells.concat());
}
