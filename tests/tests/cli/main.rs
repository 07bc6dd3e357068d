//! End-to-end tests of the `hubbub` command: its subcommands, text and JSON output, exit codes and
//! line mode.

#![allow(clippy::unwrap_used)]

mod accounts;
mod bench;
mod interactive;
mod legacy;
mod publish;
mod queries;
mod reconnect;
mod resume;
mod scenarios;
mod schedules;
mod serve;
mod subscribe;
mod usage;

// The exit codes of `hubbub`.
const EXIT_REJECTED: i32 = 1;
const EXIT_USAGE: i32 = 2;
const EXIT_NO_CONNECTION: i32 = 3;
const EXIT_TIMEOUT: i32 = 4;
const EXIT_SIGINT: i32 = 130;
