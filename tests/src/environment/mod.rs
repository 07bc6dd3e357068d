//! Test environments: clocks, networks, file systems and PostgreSQL servers.

pub(crate) mod clock;
pub mod storage;
pub mod network;
pub(crate) mod closed_port;
pub mod postgres;

