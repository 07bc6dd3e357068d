//! End-to-end tests of the `hubbub` command: its subcommands, text and JSON output, exit codes and
//! line mode.

#![allow(clippy::unwrap_used)]

mod accounts;
mod asking;
mod drawing;
mod legacy_blob;
mod legacy_points;
mod listening;
mod measuring;
mod plain;
mod publishing;
mod reconnecting;
mod resuming;
mod scheduling;
mod script;
mod serving;
mod trial;
mod usage;
