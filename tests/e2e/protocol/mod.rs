//! End-to-end tests of the native protocol against a `hubbubd` process.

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
