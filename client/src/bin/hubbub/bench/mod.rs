//! `hubbub bench`: measures your own hub, with messages and requests like your own. It measures what
//! clients see, this process included: on a machine that is busy with both, the hub alone is faster than
//! the figures. Here is the table of its kinds; what they share is in `run.rs`.

mod account;
mod hearing;
mod publishing;
pub mod report;
mod requesting;
pub mod run;
mod schedule;
mod stamp;
mod subscribing;
mod window;

use crate::connect::Globals;
use crate::exit::Failure;
use clap::{Args, Subcommand};

/// Measure a hub: messages a second, and how long they take
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub bench pub test --subs 1              throughput with one subscriber
  hubbub bench pub test --subs 4 --rate 10k   latency at this rate
  hubbub bench pub test --ack --pubs 8        latency of acknowledged messages
  hubbub bench sub 'test.>' --msgs 1M         receive what others publish
  hubbub bench request echo --callers 4 --in-flight 16

The benchmark's clients need processor time too: run them on another machine to measure the server alone. The \
exit code is 1 if a message was lost.")]
pub struct BenchArgs {
    #[command(subcommand)]
    kind: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    Pub(publishing::PubArgs),
    Sub(subscribing::SubArgs),
    Request(requesting::RequestArgs),
}

/// `hubbub bench`
pub async fn run(globals: &Globals, args: BenchArgs) -> Result<(), Failure> {
    match args.kind {
        BenchCommand::Pub(args) => publishing::run(globals, args).await,
        BenchCommand::Sub(args) => subscribing::run(globals, args).await,
        BenchCommand::Request(args) => requesting::run(globals, args).await,
    }
}
