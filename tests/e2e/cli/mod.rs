//! End-to-end tests of the `hubbub` command: its subcommands, text and JSON output, exit codes and
//! line mode.

mod accounts;
mod alert_storms;
mod alerts;
mod bench;
mod channel_args;
mod config;
mod conversations;
mod credentials;
mod interactive;
mod legacy;
mod oncall;
mod publish;
mod queries;
mod questions;
mod reconnect;
mod resume;
mod run;
mod scenarios;
mod schedules;
mod serve;
mod shutdown;
mod subscribe;
mod updates;
mod usage;

use hubbub_tests::exit::{
    EXIT_DECLINED, EXIT_DIFFERS, EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_SIGINT, EXIT_TIMEOUT,
    EXIT_USAGE,
};
