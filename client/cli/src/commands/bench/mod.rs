//! `hubbub bench`: throughput and latency benchmarks.
//!
//! The results are measured at the clients, so they include the overhead of this process.

mod common;
mod publish;
mod receiver;
mod report;
mod request;
mod schedule;
mod stamp;
mod subscribe;
mod tally;
mod window;

use clap::{Args, Subcommand};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;

/// Measure throughput and latency
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub bench pub test --subs 1              throughput with one subscriber
  hubbub bench pub test --subs 4 --rate 10k   latency at this rate
  hubbub bench pub test --ack --pubs 8        latency of acknowledged messages
  hubbub bench sub 'test.>' --msgs 1M         receive from other publishers
  hubbub bench request echo --callers 4 --in-flight 16

The benchmark clients use CPU time too, so run them on another machine to measure the server alone. Exits with 1 \
if any message is lost.")]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    kind: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    Pub(publish::BenchPubArgs),
    Sub(subscribe::BenchSubArgs),
    Request(request::BenchRequestArgs),
}

/// Runs `hubbub bench`.
pub(crate) async fn run(globals: &Globals, args: BenchArgs) -> Result<(), Failure> {
    match args.kind {
        BenchCommand::Pub(args) => publish::run(globals, args).await,
        BenchCommand::Sub(args) => subscribe::run(globals, args).await,
        BenchCommand::Request(args) => request::run(globals, args).await,
    }
}
