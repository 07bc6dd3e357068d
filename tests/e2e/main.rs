//! The end-to-end suites.
//!
//! They share one executable because Cargo runs executables one at a time, and the slowest test of
//! each would leave the machine idle.

#![allow(clippy::unwrap_used)]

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
mod mail;
mod network;
mod paging;
mod postgres;
mod probes;
mod protocol;
mod safety;
mod startup;
mod storage;
mod systemd;
mod terminal;
mod tls;
mod uplink;
