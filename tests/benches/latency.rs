//! Measures how long each worst-case workload delays other clients.
//!
//! One uninvolved *bystander* client per protocol pings the hub during the workload, and its worst
//! latency is reported. Run the benchmark on an idle machine, with
//! `cargo bench -p hubbub-tests --bench latency`.

use clap::Parser;
use hubbub_tests::workloads::{Clock, Protocol};
use std::process::ExitCode;

/// Measures the ping latency of other clients during each workload. Fails if a ping exceeds its
/// limit.
#[derive(Parser)]
struct Args {
    /// Runs only the workloads whose name contains this text, such as "mqtt:"
    #[arg(default_value = "")]
    filter: String,
    /// Multiplies the limits, for a debug build or a slow machine
    #[arg(long, default_value_t = 1)]
    scale: u32,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    if !hubbub_tests::bench::is_requested("latency") {
        return ExitCode::SUCCESS;
    }

    let args = Args::parse();
    let columns = Protocol::ALL
        .map(|protocol| format!("{:>8}", protocol.name()))
        .concat();
    println!("Worst ping in ms, by the bystander's protocol\n{columns}   limit");

    let mut measured = 0;
    let mut failed = 0;
    for protocol in Protocol::ALL {
        for workload in protocol.workloads() {
            let name = format!("{}: {}", protocol.name(), workload.name);
            if !name.contains(&args.filter) {
                continue;
            }

            let worst = workload.measure(Clock::Wall);
            let limit = workload.limit * args.scale;
            let exceeds_limit = worst.iter().any(|latency| *latency > limit);
            measured += 1;
            failed += usize::from(exceeds_limit);

            let columns = worst
                .map(|latency| format!("{:8.1}", latency.as_secs_f64() * 1e3))
                .concat();
            println!(
                "{columns}{:8}  {}  {name}",
                limit.as_millis(),
                if exceeds_limit { "FAIL" } else { "ok  " }
            );
        }
    }

    println!("{failed} of {measured} matching workloads exceeded their limit");
    if measured > 0 && failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
