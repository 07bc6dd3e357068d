//! Clients for legacy protocols.

pub mod persistent;
