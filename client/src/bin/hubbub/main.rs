//! The `hubbub` command-line client.

mod accounts;
mod bench;
mod board;
mod cli;
mod connect;
mod docs;
mod drain;
mod exec;
mod exit;
mod facts;
mod files;
mod known;
mod legacy;
mod lines;
mod link;
mod lists;
mod login;
mod logins;
mod message;
mod mqtt;
mod output;
mod ping;
mod publish;
mod resume;
mod rights;
mod running;
mod schedules;
mod secret;
mod serve;
mod show;
mod style;
mod subscribe;
mod table;
mod template;
mod terminal;
mod transfer;
mod units;
mod words;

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
