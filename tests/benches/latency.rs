//! Measures how long each worst-case workload delays other clients.
//!
//! One uninvolved *bystander* client per protocol pings the hub during the workload, and its worst
//! latency is reported. The last rows show how long a critical alert takes to page during a flood of
//! connections that never log in. Run the benchmark on an idle machine, with
//! `cargo bench -p hubbub-benches --bench latency`.

use clap::Parser;
use hubbub_tests::flood::Victim;
use hubbub_tests::workloads::{Clock, Protocol};
use std::process::ExitCode;
use std::time::Duration;

/// The longest that a critical alert may take to page during a flood.
const PAGE_LIMIT: Duration = Duration::from_secs(5);
/// The pause between alerts, which keeps their pages from being bundled as a storm.
const PAGE_INTERVAL: Duration = Duration::from_secs(3);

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
    if !hubbub_benches::is_requested("latency") {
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

    for addresses in [1, 1_000] {
        let name = format!("strangers: a flood of every listener from {addresses} addresses");
        if name.contains(&args.filter) {
            let (worst, connections) = page_during_flood(addresses);
            measured += 1;
            failed += usize::from(worst > PAGE_LIMIT);
            println!(
                "{:>24}{:8.1}{:8}  {}  {name}, {connections} connections",
                "worst page",
                worst.as_secs_f64() * 1e3,
                PAGE_LIMIT.as_millis(),
                if worst > PAGE_LIMIT { "FAIL" } else { "ok  " }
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

/// Returns the worst time from opening an alert to its page, and the number of hostile connections.
fn page_during_flood(addresses: u32) -> (Duration, usize) {
    let victim = Victim::start();
    victim.flood(addresses, || {
        let times = (0..10).map(|number| {
            std::thread::sleep(PAGE_INTERVAL);
            victim.page(&format!("disk{number}"))
        });
        times.max().unwrap_or_default()
    })
}
