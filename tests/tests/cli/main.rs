//! End-to-end tests of the `hubbub` command: its subcommands, text and JSON output, exit codes and
//! line mode.

#![allow(clippy::unwrap_used)]

mod interactive;
mod legacy;
mod accounts;
mod queries;
mod subscribe;
mod bench;
mod publish;
mod reconnect;
mod resume;
mod schedules;
mod serve;
mod scenarios;
mod usage;
