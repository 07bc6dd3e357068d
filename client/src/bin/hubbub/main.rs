//! The `hubbub` command-line client.

mod commands;
mod progress;
mod cli;
mod connect;
mod exit;
mod private_file;
mod known_servers;
mod legacy;
mod input;
mod credentials;
mod output;
mod local_servers;
mod prompt;
mod render;
mod style;
mod table;
mod terminal;
mod units;
mod text_args;

use std::process::ExitCode;

fn main() -> ExitCode {
    let exit = match cli::parse().and_then(|cli| async_io::block_on(cli::run(cli))) {
        Ok(exit) => exit,
        Err(failure) => {
            if !failure.message.is_empty() {
                output::print_error(&failure.message);
            }
            failure.exit
        }
    };
    ExitCode::from(exit as u8)
}
