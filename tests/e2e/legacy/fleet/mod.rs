//! The legacy `fleet` protocol for disk benchmarks: its coordinator, client and demo.

pub(crate) mod client;
pub(crate) mod coordinator;
pub(crate) mod demo;
