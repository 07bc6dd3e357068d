//! `hubbub` without a subcommand: a person at a terminal, or a script that pipes in the same commands.
//! `line.rs` parses a line, using the hub's table of commands and the one in `local.rs`; `session.rs` runs
//! it, and `inbox.rs` collects what arrives. There are three shells around them: `full/` uses the whole
//! screen, `plain.rs` and `piped.rs` work line by line (`wording.rs`).

mod full;
mod history;
mod inbox;
mod line;
mod local;
mod piped;
mod plain;
mod reply;
mod session;
#[cfg(test)]
mod tests;
mod wording;

use crate::connect::Globals;
use crate::exit::{Exit, Failure};
use clap::Args;
use std::io::IsTerminal;
use std::path::PathBuf;

/// Options of the terminal.
#[derive(Debug, Args)]
pub struct TerminalArgs {
    /// Subscribe to this channel at the start; repeatable
    #[arg(long, short = 'j', value_name = "CHANNEL")]
    pub join: Vec<String>,
    /// Talk line by line, without taking the whole screen
    #[arg(long)]
    pub plain: bool,
    /// The configuration file of the full-screen terminal [default: $XDG_CONFIG_HOME/hubbub/terminal.toml
    /// or ~/.config/hubbub/terminal.toml]
    #[arg(long, value_name = "PATH", env = "HUBBUB_TERMINAL_CONFIG", hide_env_values = true)]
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
