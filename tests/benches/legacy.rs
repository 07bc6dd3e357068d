//! Repeats the original benchmarks of the legacy systems against `hubbubd`, and prints the results
//! next to the historical ones.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench legacy -- [OPTIONS]
//! ```
//!
//! `blob`, `points` and `persistent` are the legacy systems' protocols. The historical results were
//! measured years ago, on other machines. As in the original benchmark, each `blob` client's time
//! includes starting its process. The `points` benchmark also measures a simple blocking server in
//! the same run, for comparison.

use anyhow::{Context, Result, ensure};
use clap::Parser;
use hubbub_tests::hub::{self, Hub};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::wait;
use serde_json::Value;
use std::io::Write;
use std::net::TcpStream;
use std::process::ExitCode;

/// Repeat the benchmarks of the legacy systems.
#[derive(Parser)]
#[command(
    name = "legacy",
    bin_name = "cargo bench -p hubbub-benches --bench legacy --"
)]
struct Options {
    /// Number of runs of each benchmark; the median and the worst are reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Run only the benchmarks whose name contains this text.
    #[arg(long, default_value = "")]
    only: String,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A `hubbub` command and the metrics to report from its JSON output.
struct Benchmark {
    name: &'static str,
    /// The legacy listener to connect to. Empty for the native client port.
    protocol: &'static str,
    command: &'static [&'static str],
    /// Whether the hub's worker pool is saturated during the run.
    saturated: bool,
    metrics: &'static [Metric],
}

/// A reported value, with its JSON pointer into the output and the historical result.
struct Metric {
    name: &'static str,
    pointer: &'static str,
    unit: &'static str,
    historical: &'static str,
}

const fn metric(
    name: &'static str,
    pointer: &'static str,
    unit: &'static str,
    historical: &'static str,
) -> Metric {
    Metric {
        name,
        pointer,
        unit,
        historical,
    }
}

const BENCHMARKS: &[Benchmark] = &[
    Benchmark {
        name: "10 concurrent blob clients, four requests each",
        protocol: "blob",
        command: &["blob", "busy", "--clients", "10", "--processes"],
        saturated: false,
        metrics: &[
            metric(
                "total time",
                "/seconds",
                "s",
                "24.059 initially, 0.059 optimized",
            ),
            metric("request latency, p99", "/request_us/p99", "µs", ""),
            metric("failed", "/failed", "", "0"),
        ],
    },
    Benchmark {
        name: "100 concurrent blob clients",
        protocol: "blob",
        command: &["blob", "busy", "--clients", "100", "--processes"],
        saturated: false,
        metrics: &[
            metric("total time", "/seconds", "s", ""),
            metric("requests per second", "/requests_per_s", "", ""),
            metric("request latency, p99", "/request_us/p99", "µs", ""),
            metric("failed", "/failed", "", "0"),
        ],
    },
    Benchmark {
        name: "10,000 concurrent points clients",
        protocol: "points",
        command: &["points", "--clients", "10000", "--at-once", "10000"],
        saturated: false,
        metrics: &[
            metric("served by the hub", "/listener/served", "", ""),
            metric("total time", "/listener/seconds", "s", ""),
            metric("client latency, p99", "/listener/delay_us/p99", "µs", ""),
            metric("served by the blocking server", "/blocking/served", "", ""),
            metric("total time", "/blocking/seconds", "s", ""),
            metric("client latency, p99", "/blocking/delay_us/p99", "µs", ""),
        ],
    },
    Benchmark {
        name: "small requests on an open connection",
        protocol: "",
        command: &["persistent", "bench"],
        saturated: false,
        metrics: &[
            metric("requests per second", "/requests_per_s", "", ""),
            metric("p50", "/answered_us/p50", "µs", ""),
            metric("p99", "/answered_us/p99", "µs", ""),
            metric("max", "/answered_us/max", "µs", ""),
            metric(
                "requests of 40 ms or more",
                "/at_least_40_ms",
                "",
                "all (delayed ACKs)",
            ),
        ],
    },
    Benchmark {
        name: "small requests with a saturated worker pool",
        protocol: "",
        command: &["persistent", "bench"],
        saturated: true,
        metrics: &[
            metric("requests per second", "/requests_per_s", "", ""),
            metric("p50", "/answered_us/p50", "µs", ""),
            metric("p99", "/answered_us/p99", "µs", ""),
            metric("max", "/answered_us/max", "µs", ""),
        ],
    },
];

/// The number of clients that saturate the worker pool. Each requests the largest Fibonacci number
/// that the service allows, which takes tens of milliseconds.
const ATTACKERS: usize = 4;
const REQUESTS_PER_ATTACKER: usize = 300;

fn main() -> ExitCode {
    if !hubbub_benches::is_requested("legacy") {
        return ExitCode::SUCCESS;
    }
    match measure(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("legacy: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn measure(options: &Options) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    let listeners = [
        "--legacy",
        "blob=127.0.0.1:0",
        "--legacy",
        "points=127.0.0.1:0",
    ];
    let hub = hub::builder()
        .args(listeners)
        .try_start()
        .map_err(anyhow::Error::msg)?;

    println!("{:<34}{:>14}{:>14}  historical", "", "median", "worst");
    for benchmark in BENCHMARKS
        .iter()
        .filter(|benchmark| benchmark.name.contains(&options.only))
    {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push(benchmark.run(&hub)?);
            wait::until("the hub to be idle", || {
                (hub.stat("requests_open") == 0).then_some(())
            });
        }
        println!(
            "{}: hubbub legacy {}",
            benchmark.name,
            benchmark.command.join(" ")
        );
        for metric in benchmark.metrics {
            metric.print(&rounds)?;
        }
    }
    println!(
        "typed messages compared with plain JSON: \
         cargo bench -p hubbub-benches --bench typed_message"
    );
    Ok(())
}

impl Benchmark {
    fn run(&self, hub: &Hub) -> Result<Value> {
        let addr = if self.protocol.is_empty() {
            hub.addr()
        } else {
            hub.legacy_addr(self.protocol)
        };
        let _attackers = if self.saturated {
            saturate(hub)?
        } else {
            Vec::new()
        };
        let mut command = hubbub_command();
        command
            .arg("legacy")
            .args(self.command)
            .args(["--json", "--at", &addr.to_string()]);
        let output = command.output().context("failed to run hubbub")?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let last = stdout.lines().last().unwrap_or_default();
        serde_json::from_str(last).with_context(|| {
            format!(
                "hubbub legacy {}: {}",
                self.command.join(" "),
                String::from_utf8_lossy(&output.stderr)
            )
        })
    }
}

/// Saturates the worker pool until the returned connections are dropped.
fn saturate(hub: &Hub) -> Result<Vec<TcpStream>> {
    let request = "{\"op\":\"request\",\"id\":1,\"service\":\"fibonacci\",\
                   \"data\":1000000,\"timeout_ms\":600000}\n";
    let mut attackers = Vec::new();
    for _ in 0..ATTACKERS {
        let mut attacker = TcpStream::connect(hub.addr())?;
        attacker.write_all(request.repeat(REQUESTS_PER_ATTACKER).as_bytes())?;
        attackers.push(attacker);
    }
    let is_saturated = || {
        (hub.stat("requests_open") > (ATTACKERS * REQUESTS_PER_ATTACKER / 2) as u64).then_some(())
    };
    wait::until("the worker pool to be saturated", is_saturated);
    Ok(attackers)
}

impl Metric {
    fn print(&self, rounds: &[Value]) -> Result<()> {
        let value = |round: &Value| round.pointer(self.pointer).and_then(Value::as_f64);
        let values: Option<Vec<f64>> = rounds.iter().map(value).collect();
        let mut values =
            values.with_context(|| format!("no number at {} in {}", self.pointer, rounds[0]))?;
        values.sort_unstable_by(f64::total_cmp);

        let Metric {
            name,
            unit,
            historical,
            ..
        } = self;
        let higher_is_better = name.contains("per second") || name.starts_with("served");
        let worst = if higher_is_better {
            values.first()
        } else {
            values.last()
        }
        .copied()
        .unwrap_or(f64::NAN);
        let show = |value: f64| match *unit {
            "s" => format!("{value:.3} s"),
            "" => format!("{value:.0}"),
            unit => format!("{value:.0} {unit}"),
        };
        println!(
            "  {name:<32}{:>14}{:>14}  {historical}",
            show(values[values.len() / 2]),
            show(worst)
        );
        Ok(())
    }
}
