//! Measures how many bytes a lightly loaded server writes to disk, which is what wears out an SD
//! card.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench disk -- [OPTIONS]
//! ```
//!
//! All workloads run at the same time, in real time, each against a server of its own. Other
//! programs do not affect the results. `TMPDIR` must be on a disk.

mod broker;
mod workload;

use anyhow::{Context, Result, ensure};
use broker::{Broker, Kind};
use clap::{Parser, ValueEnum, value_parser};
use serde::Serialize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};
use workload::{Generator, Workload};

/// The number of messages that are published in advance, so that each new one displaces an old one.
const PREFILL_MESSAGES: usize = workload::TOPICS * broker::HISTORY_MESSAGES;
/// A server counts as settled once it has written nothing for this long.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// How many times to wait for that, before measuring regardless.
const SETTLE_ATTEMPTS: usize = 5;
/// How long writes still count after the last message. The hub flushes within 2 s, and syncs within 5.
const DEFERRED_TIME: Duration = Duration::from_secs(8);
/// The shortest run that includes all periodic writes.
const FULL_RUN_MINUTES: u64 = 180;

/// Measure the bytes written to disk per message. Fails if Hubbub on SQLite misses a target.
#[derive(Parser)]
#[command(
    name = "disk",
    bin_name = "cargo bench -p hubbub-benches --bench disk --"
)]
struct Options {
    /// Run only these workloads, comma-separated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<Workload>,
    /// Duration of the measurement. Hubbub merges its staged messages every 40 minutes and writes
    /// a checkpoint about every 90, so a shorter run misstates its writes.
    #[arg(long, default_value_t = FULL_RUN_MINUTES, value_parser = value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// Also measure the write-ahead log of Hubbub on PostgreSQL.
    #[arg(long)]
    postgres: bool,
    /// Also measure this older build of hubbubd. With QoS 0, the target is to write at most 10 % more.
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Write the results as JSON.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The result of one workload on one server.
#[derive(Serialize)]
struct Measurement {
    workload: Workload,
    server: Kind,
    seconds: u64,
    messages: u64,
    bytes: u64,
    bytes_per_message: Option<u64>,
    bytes_per_day: u64,
    /// The limit on `bytes_per_message`. `None` if the server has no target, or the run was too short.
    target_bytes: Option<u64>,
    meets_target: Option<bool>,
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("disk") {
        return Ok(ExitCode::SUCCESS);
    }

    let options = Options::parse();
    let mut kinds = vec![Kind::Hubbub];
    if options.postgres {
        kinds.push(Kind::HubbubPostgres);
    }
    if options.before.is_some() {
        kinds.push(Kind::Before);
    }
    if broker::is_mosquitto_installed() {
        kinds.push(Kind::Mosquitto);
    } else {
        println!("Mosquitto is not installed, so it is skipped.");
    }
    if broker::is_ntfy_installed() {
        kinds.push(Kind::Ntfy);
    } else {
        println!("ntfy is not installed, so it is skipped.");
    }

    println!("Measuring for {} min after a warm-up.", options.minutes);
    let duration = Duration::from_secs(options.minutes * 60);
    let threads: Vec<_> = Workload::value_variants()
        .iter()
        .filter(|workload| options.only.is_empty() || options.only.contains(workload))
        .flat_map(|&workload| kinds.iter().map(move |&kind| (workload, kind)))
        .filter(|&(workload, kind)| kind.supports(workload))
        .map(|(workload, kind)| {
            let before = options.before.clone();
            thread::spawn(move || {
                let broker = Broker::start(kind, workload, before.as_deref())?;
                measure(&broker, workload, kind, duration)
            })
        })
        .collect();
    // Join all threads before returning an error, so that all servers are stopped.
    let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
    let mut measurements = results
        .into_iter()
        .map(|result| result.ok().context("a measurement panicked")?)
        .collect::<Result<Vec<_>>>()?;

    let is_full_run = options.minutes >= FULL_RUN_MINUTES;
    check_targets(&mut measurements, is_full_run);
    print_table(&measurements);
    if !is_full_run {
        println!("This run is too short to include all merges and checkpoints.");
    }
    if let Some(path) = &options.json {
        std::fs::write(path, serde_json::to_string_pretty(&measurements)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let has_missed = measurements.iter().any(|m| m.meets_target == Some(false));
    Ok(ExitCode::from(u8::from(has_missed)))
}

fn measure(
    broker: &Broker,
    workload: Workload,
    kind: Kind,
    duration: Duration,
) -> Result<Measurement> {
    let mut client = broker.connect(workload);
    let mut generator = Generator::new(workload);
    let prefill = match workload {
        Workload::Idle | Workload::Images => 0,
        Workload::Json | Workload::Text => PREFILL_MESSAGES,
        Workload::Qos0 | Workload::Qos1 | Workload::Post => workload::SENSORS,
    };
    for _ in 0..prefill {
        generator.publish(&mut client);
    }
    client.sync();
    drop(client);

    let mut before = broker.bytes_written()?;
    for _ in 0..SETTLE_ATTEMPTS {
        thread::sleep(SETTLE_TIME);
        if std::mem::replace(&mut before, broker.bytes_written()?) == before {
            break;
        }
    }
    ensure!(
        before > 0 || kind != Kind::Hubbub,
        "no writes were counted; set TMPDIR to a directory on disk"
    );

    // An HTTP connection would not have survived the pause.
    let mut client = broker.connect(workload);
    let start = Instant::now();
    let seconds = duration.as_secs();
    let messages = workload.rate() * seconds;
    let mut sent_bytes = 0;
    for n in 0..messages {
        sleep_until(start + duration.mul_f64(n as f64 / messages as f64));
        sent_bytes += generator.publish(&mut client) as u64;
    }
    client.sync();
    sleep_until(start + duration + DEFERRED_TIME);

    let bytes = broker.bytes_written()? - before;
    ensure!(
        bytes >= sent_bytes / 2 || kind != Kind::Hubbub,
        "only {bytes} bytes were written for {sent_bytes} bytes of messages"
    );
    Ok(Measurement {
        workload,
        server: kind,
        seconds,
        messages,
        bytes,
        bytes_per_message: bytes.checked_div(messages),
        bytes_per_day: bytes * 86_400 / seconds,
        target_bytes: None,
        meets_target: None,
    })
}

/// Compares the results of Hubbub on SQLite with their targets. A short run checks only the
/// workloads that measure saving.
fn check_targets(measurements: &mut [Measurement], is_full_run: bool) {
    for results in measurements.chunk_by_mut(|a, b| a.workload == b.workload) {
        let before = results.iter().find(|result| result.server == Kind::Before);
        let before = before.and_then(|result| result.bytes_per_message);
        for result in results {
            if result.server == Kind::Hubbub && (is_full_run || result.workload.measures_saving()) {
                result.target_bytes = result.workload.target_bytes(before);
                result.meets_target = result
                    .target_bytes
                    .map(|target| result.bytes <= target * result.messages);
            }
        }
    }
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

fn print_table(measurements: &[Measurement]) {
    println!(
        "\n{:<42}{:<26}{:>14}{:>10}",
        "Workload", "Server", "Bytes/message", "MB/day"
    );
    for measurement in measurements {
        let verdict = match measurement.meets_target.zip(measurement.target_bytes) {
            Some((true, target)) => format!("  ok (target: at most {target})"),
            Some((false, target)) => format!("  FAIL (target: at most {target})"),
            None => String::new(),
        };
        println!(
            "{:<42}{:<26}{:>14}{:>10.1}{verdict}",
            measurement.workload.title(),
            measurement.server.title(),
            measurement
                .bytes_per_message
                .map_or("-".to_owned(), |bytes| bytes.to_string()),
            measurement.bytes_per_day as f64 / 1e6,
        );
    }
    println!("\nMosquitto keeps no history, and saves retained messages only every 30 minutes.");
}
