//! The end-to-end suites.
//!
//! They share one executable because Cargo runs executables one at a time, and the slowest test of
//! each would leave the machine idle.

#![allow(clippy::unwrap_used)]
// Some helpers serve only system tests. Clippy runs with the feature, and finds the unused ones.
#![cfg_attr(not(feature = "system"), allow(dead_code, unused_imports))]

mod brokers;
mod cli;
mod cluster;
mod conversations;
mod delivery;
mod docs;
mod faults;
mod hostile;
mod http;
mod http_clients;
mod jobs;
mod legacy;
#[cfg(feature = "system")]
mod mail;
#[cfg(feature = "system")]
mod paging;
#[cfg(feature = "system")]
mod postgres;
mod protocol;
mod safety;
mod startup;
mod storage;
mod systemd;
mod terminal;
mod tls;
