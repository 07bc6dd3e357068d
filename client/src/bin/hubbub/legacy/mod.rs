//! `hubbub legacy`: clients of the older systems whose protocols the server still speaks. Here is the table of the
//! commands. `hubbub blob` and the others without `legacy` come from the same table, for old scripts.

mod blob;
mod connection;
mod fleet;
mod hubbubd;
mod persistent;
mod points;

use crate::connect::Globals;
use crate::exit::{Exit, Failure};
use clap::Subcommand;

/// One variant a protocol.
#[derive(Debug, Subcommand)]
pub enum LegacyCommand {
    Blob(blob::BlobArgs),
    Fleet(fleet::FleetArgs),
    Persistent(persistent::PersistentArgs),
    Points(points::PointsArgs),
}

/// `hubbub legacy`
pub async fn run(globals: &Globals, command: LegacyCommand) -> Result<Exit, Failure> {
    match command {
        LegacyCommand::Blob(args) => return blob::run(globals, args).await,
        LegacyCommand::Fleet(args) => fleet::run(globals, args).await,
        LegacyCommand::Persistent(args) => persistent::run(globals, args).await,
        LegacyCommand::Points(args) => points::run(globals, args).await,
    }?;
    Ok(Exit::Success)
}
