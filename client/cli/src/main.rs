//! The `hubbub` command-line client.

mod channel_args;
mod cli;
mod commands;
mod spec_args;
mod text_args;

use hubbub_workspace_hack as _;
use std::process::ExitCode;

fn main() -> ExitCode {
    let exit = match async_io::block_on(cli::run()) {
        Ok(exit) => exit,
        Err(failure) => {
            if !failure.message.is_empty() {
                hubbub_console::output::print_error(&failure.message);
            }
            failure.exit
        }
    };
    ExitCode::from(exit as u8)
}
