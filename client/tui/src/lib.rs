//! The terminal client, started by `hubbub` without a subcommand.
//!
//! Three front ends share one command parser and `ChatSession`: a full-screen interface (`full`),
//! a line editor (`plain`) and a non-interactive mode for scripts (`piped`).

mod account;
mod alerts;
mod format;
mod full;
mod history;
mod job_control;
mod local_commands;
mod parser;
mod piped;
mod plain;
mod reply;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod upload;

use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use std::io::IsTerminal;
use std::path::PathBuf;

/// Command-line options of the terminal client.
#[derive(Debug, Args)]
pub struct TerminalArgs {
    /// Subscribe to this channel on startup (repeatable)
    #[arg(long, short = 'j', value_name = "CHANNEL")]
    pub join: Vec<String>,
    /// Use the line-based interface
    #[arg(long)]
    pub plain: bool,
    /// Configuration file for the full-screen interface [default:
    /// $XDG_CONFIG_HOME/hubbub/terminal.toml or ~/.config/hubbub/terminal.toml]
    #[arg(
        long,
        value_name = "PATH",
        env = "HUBBUB_TERMINAL_CONFIG",
        hide_env_values = true
    )]
    #[arg(hide_short_help = true)]
    pub config: Option<PathBuf>,
}

/// Runs until the user quits or the input ends.
pub async fn run(globals: &Globals, args: TerminalArgs) -> Result<Exit, Failure> {
    let is_interactive = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    match (is_interactive, args.plain || globals.json) {
        (false, _) => piped::run(globals, &args.join).await,
        (true, true) => plain::run(globals, &args.join).await,
        (true, false) => full::run(globals, &args.join, args.config.as_deref()).await,
    }
}
