//! Test environments: clocks, networks, file systems and PostgreSQL servers.

pub(crate) mod clock;
pub(crate) mod closed_port;
pub mod network;
pub mod postgres;
pub mod receiver;
pub mod storage;
