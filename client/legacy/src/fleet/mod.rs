//! `hubbub legacy fleet`: a test client, a demo and reports for the legacy fleet protocol.
//!
//! The protocol coordinates a disk write test. Several clients write files and report their
//! progress to a coordinator, which is part of the server.

mod abort;
mod client;
mod demo;
mod monitor;
mod plan;
mod reports;
mod wire;
mod work_dir;
mod writer;
mod writer_process;

use super::connection::at_help;
use abort::Abort;
use clap::{Args, Subcommand};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_shared::legacy::FLEET;

/// Run test clients that write files, and print the reports of their runs
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy fleet client --runtime 15 --chunk-size 10 --file-size 50
  hubbub legacy fleet demo                    a coordinator and three clients
  hubbub sub 'fleet.>'                        all events, live
  hubbub legacy fleet report                  the last run's report
  hubbub legacy fleet runs

The coordinator is part of the server: hubbubd --legacy fleet. Five clients run concurrently and the rest \
wait in a queue. A run ends when all of its clients have disconnected.")]
pub struct FleetArgs {
    #[arg(long, global = true, value_name = "ADDR", help = at_help(&FLEET))]
    at: Option<String>,
    #[command(subcommand)]
    command: FleetCommand,
}

#[derive(Debug, Subcommand)]
enum FleetCommand {
    Client(client::ClientArgs),
    Demo(demo::DemoArgs),
    Report(reports::ReportArgs),
    Runs(reports::RunsArgs),
    #[command(hide = true)]
    Writer(writer::WriterArgs),
}

/// Runs `hubbub legacy fleet`.
pub(super) async fn run(globals: &Globals, args: FleetArgs) -> Result<(), Failure> {
    let hint = match args.command {
        FleetCommand::Demo(_) => Some("fleet demo starts its own coordinator"),
        FleetCommand::Report(_) | FleetCommand::Runs(_) => {
            Some("fleet report and fleet runs use --server")
        }
        FleetCommand::Client(_) | FleetCommand::Writer(_) => None,
    };
    if let (Some(hint), Some(_)) = (hint, &args.at) {
        return Err(Failure::usage(format!(
            "--at only applies to fleet client; {hint}"
        )));
    }

    match args.command {
        FleetCommand::Client(client_args) => {
            client::run(globals, args.at.as_deref(), client_args).await
        }
        FleetCommand::Demo(args) => demo::run(globals, args).await,
        FleetCommand::Report(args) => return reports::report(globals, args).await,
        FleetCommand::Runs(args) => return reports::runs(globals, args).await,
        FleetCommand::Writer(args) => return writer::run(&args),
    }
    .map_err(Abort::into_failure)
}
