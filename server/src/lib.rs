//! The Hubbub server. The `hubbubd` binary is a thin wrapper around [`app::run`].
//!
//! This library exists for the binary, tests and benchmarks, and is not a stable API.

#![allow(rustdoc::private_intra_doc_links)] // these docs are for contributors

mod alerts;
pub mod app;
pub mod auth;
pub mod cluster;
pub mod config;
pub mod control;
pub mod delivery;
pub mod engine;
pub mod files;
mod groups;
pub mod logging;
pub mod net;
pub mod operations;
pub mod protocols;
mod rt;
pub mod services;
pub mod store;
pub mod supervisor;
mod translate;
mod upgrade;
