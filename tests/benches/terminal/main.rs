//! Benchmarks the terminal UI: startup time, message and keystroke latency, and behavior under a
//! flood.
//!
//! ```text
//! cargo bench -p hubbub-tests --bench terminal -- [OPTIONS]
//! ```
//!
//! `hubbub` runs in a pseudo-terminal, and a measurement ends when the text appears on the emulated
//! screen. Every result therefore includes the time to read and parse the output. The `cat` rows
//! show that overhead alone; high values there mean that the machine was busy.
//!
//! The parser runs on its own thread, at tens of megabytes per second. With fewer than four cores,
//! a flood also measures contention between the hub, the publisher, the parser and `hubbub`.

mod arrival;
mod baseline;
mod flood;
mod keys;
mod publisher;
mod start;
mod table;

use anyhow::{Error, Result, ensure};
use clap::Parser;
use hubbub_tests::Terminal;
use hubbub_tests::hub::{self, Hub};
use std::process::ExitCode;
use std::time::Duration;
use table::Table;

const CHANNEL: &str = "rapids";
/// The server's name, which appears on the screen once the client is connected.
const SERVER: &str = "quayside";
/// The terminal's size approximates a window that fills half of a large display.
const ROWS: u16 = 50;
const COLUMNS: u16 = 120;
/// How long to wait for text to appear on the screen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Benchmark the terminal UI.
#[derive(Parser)]
#[command(
    name = "terminal",
    bin_name = "cargo bench -p hubbub-tests --bench terminal --"
)]
struct Options {
    /// Number of times to repeat each measurement.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Flood rate, in 100-byte messages per second.
    #[arg(long, default_value_t = 50_000)]
    rate: u32,
    /// Flood duration in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of messages and keystrokes timed per round.
    #[arg(long, default_value_t = 300)]
    samples: usize,
    /// Measure the line-oriented mode instead of the full-screen UI.
    #[arg(long)]
    plain: bool,
    /// Run only the benchmarks whose name contains this text: start, arrival, keys, flood.
    #[arg(long, default_value = "")]
    only: String,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Starts `hubbub` in a terminal with [`CHANNEL`] open.
    fn terminal(&self, hub: &Hub) -> Terminal {
        let plain = self.plain.then_some("--plain");
        let args = ["--name", "reader", "--join", CHANNEL]
            .into_iter()
            .chain(plain);
        Terminal::builder()
            .hub(hub)
            .args(args)
            .size(ROWS, COLUMNS)
            .discard_output()
            .start()
    }
}

fn main() -> ExitCode {
    if !hubbub_tests::bench::is_requested("terminal") {
        return ExitCode::SUCCESS;
    }
    match measure(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("terminal: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// A benchmark's name and function.
type Benchmark = (&'static str, fn(&Options, &Hub, &mut Table) -> Result<()>);

const BENCHMARKS: &[Benchmark] = &[
    ("start", start::measure),
    ("arrival", arrival::measure),
    ("keys", keys::measure),
    ("flood", flood::measure),
];

fn measure(options: &Options) -> Result<()> {
    ensure!(
        options.rounds > 0 && options.samples > 0,
        "--rounds and --samples must be at least 1"
    );
    ensure!(
        options.seconds > 2,
        "--seconds must be at least 3, because memory growth is measured after the first 2"
    );

    let mut table = Table::default();
    for round in 0..options.rounds {
        for (name, benchmark) in BENCHMARKS
            .iter()
            .filter(|(name, _)| name.contains(&options.only))
        {
            eprintln!("round {} of {}: {name}", round + 1, options.rounds);
            // A fresh hub keeps the benchmarks independent.
            let hub = hub::builder()
                .name(SERVER)
                .try_start()
                .map_err(Error::msg)?;
            benchmark(options, &hub, &mut table)?;
        }
    }
    table.print();
    Ok(())
}

/// Returns `Some` if `text` appears anywhere on the screen.
fn find_text(screen: &vt100::Screen, text: &str) -> Option<()> {
    let (_, columns) = screen.size();
    screen
        .rows(0, columns)
        .any(|row| row.contains(text))
        .then_some(())
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// A deterministic sequence of pseudo-random pauses.
struct Pauses(std::vec::IntoIter<u8>);

impl Pauses {
    fn new(count: usize) -> Pauses {
        Pauses(hubbub_tests::noise(7, count).into_iter())
    }

    /// Sleeps for a pseudo-random fraction of `max`.
    fn pause(&mut self, max: Duration) {
        let fraction = self.0.next().unwrap_or(128);
        std::thread::sleep(max * u32::from(fraction) / 256);
    }
}
