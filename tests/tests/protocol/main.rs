//! End-to-end tests of the native protocol against a `hubbubd` process.

#![allow(clippy::unwrap_used)] // a panic is a test failure

mod access;
mod clients;
mod commands;
mod encodings;
mod events;
mod json;
mod messaging;
mod names;
mod server;
mod services;
