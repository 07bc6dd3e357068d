//! `hubbub legacy`: clients for the legacy protocols.

mod blob;
mod connection;
mod fleet;
mod hubbubd;
mod persistent;
mod points;

use clap::Subcommand;
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};

/// The subcommands of `hubbub legacy`, one per protocol.
#[derive(Debug, Subcommand)]
pub enum LegacyCommand {
    Blob(blob::BlobArgs),
    Fleet(fleet::FleetArgs),
    Persistent(persistent::PersistentArgs),
    Points(points::PointsArgs),
}

/// Runs `hubbub legacy`.
pub async fn run(globals: &Globals, command: LegacyCommand) -> Result<Exit, Failure> {
    match command {
        LegacyCommand::Blob(args) => return blob::run(globals, args).await,
        LegacyCommand::Fleet(args) => fleet::run(globals, args).await,
        LegacyCommand::Persistent(args) => persistent::run(globals, args).await,
        LegacyCommand::Points(args) => points::run(globals, args).await,
    }?;
    Ok(Exit::Success)
}
