//! `hubbub drain`: graceful server shutdown.

use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::units::parse_duration;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::{Value, json};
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
    let client = globals.connect_as_admin().await?;
    let confirmation = format!(
        "{} is draining\n",
        escape_text(&client.server_info().server)
    );
    let params = args.deadline.map_or(
        json!({}),
        |d| json!({ "deadline_ms": d.as_millis() as u64 }),
    );
    globals
        .run_command_on(client, "drain", params, |_: &Value, out| {
            out.text(&confirmation)
        })
        .await
}
