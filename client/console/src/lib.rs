//! Support code shared by the `hubbub` command, its terminal UI and its legacy clients: connection
//! options, saved credentials, exit codes, progress bars and output formatting.
//!
//! This crate is internal. Programs that connect to a hub use `hubbub-client`.

pub mod connect;
pub mod credentials;
pub mod exit;
pub mod input;
pub mod known_servers;
pub mod latency;
pub mod link;
pub mod local_servers;
pub mod operator;
pub mod output;
pub mod ping;
pub mod private_file;
pub mod progress;
pub mod prompt;
pub mod qr;
pub mod render;
pub mod style;
pub mod table;
pub mod units;
