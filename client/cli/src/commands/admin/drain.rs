//! `hubbub drain`: graceful server shutdown.

use crate::commands::runner::{Runner, TokenUse};
use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::units::parse_duration;
use hubbub_shared::Op;
use serde_json::json;
use std::time::Duration;

/// Disconnect all clients gracefully and stop the server
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub drain
  hubbub drain --deadline 30s
  hubbub drain --data-dir /var/lib/hubbub

Requires admin privileges. The user who runs the server needs no login on that machine, because hubbub reads the \
operator token from the server's data directory.")]
pub(crate) struct DrainArgs {
    /// Disconnect any remaining clients after this time
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    deadline: Option<Duration>,
}

/// Runs `hubbub drain`.
pub(crate) async fn run(globals: &Globals, args: DrainArgs) -> Result<(), Failure> {
    // If the default server has already stopped, do not stop another one in its place.
    let globals = Globals {
        is_server_explicit: true,
        ..globals.clone()
    };
    let hub = Runner::connect(&globals, TokenUse::Admin).await?;
    let params = json!({ "deadline_ms": args.deadline.map(|time| time.as_millis() as u64) });
    hub.confirm(Op::Drain, params).await
}
