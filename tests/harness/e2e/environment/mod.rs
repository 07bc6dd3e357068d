//! Test environments: clocks, networks, file systems, a certificate authority and PostgreSQL servers.

pub mod blackbox;
pub(crate) mod clock;
pub(crate) mod closed_port;
pub mod network;
pub mod pebble;
pub mod postgres;
pub mod receiver;
pub mod relay;
pub mod storage;
