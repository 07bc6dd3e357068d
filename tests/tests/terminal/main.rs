//! End-to-end tests of the full-screen terminal UI in a pseudo-terminal.

#![allow(clippy::unwrap_used)]

mod attacks;
mod cluster;
mod config;
mod ending;
mod harness;
mod hostile;
mod keys;
mod layout;
mod notifying;
mod people;
mod talking;
