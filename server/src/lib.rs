//! The Hubbub server. The `hubbubd` binary is a thin wrapper around [`app::run`].
//!
//! This library exists for the binary, tests and benchmarks, and is not a stable API.

pub mod app;
pub mod config;
pub mod control;
pub mod protocols;
