//! The Hubbub server as a library: the binary `hubbubd` is a thin shell around [`app::run`], and
//! the benchmarks reach its parts from here. Not an interface for other programs.

#![allow(rustdoc::private_intra_doc_links)] // whoever reads these documents reads the code

pub mod access;
pub mod app;
pub mod certificates;
pub mod cluster;
pub mod config;
pub mod control;
pub mod data_dir;
pub mod engine;
pub mod files;
pub mod groups;
pub mod logging;
pub mod net;
pub mod operations;
pub mod protocols;
pub mod reload;
pub mod retention;
mod rt;
mod scheduler;
pub mod services;
mod start;
pub mod store;
pub mod supervisor;
pub mod systemd;
pub mod translate;
pub mod upgrade;
pub mod watch;
