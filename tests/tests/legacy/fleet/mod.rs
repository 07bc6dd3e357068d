//! The fleet protocol: its coordinator, test client and demo.

pub(crate) mod client;
pub(crate) mod coordinator;
pub(crate) mod demo;
