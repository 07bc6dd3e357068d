//! End-to-end tests of the full-screen terminal UI in a pseudo-terminal.

#![allow(clippy::unwrap_used)]

mod attacks;
mod chat;
mod config;
mod failover;
mod harness;
mod hostile;
mod keys;
mod layout;
mod lifecycle;
mod notifications;
mod support;

// The exit codes of `hubbub`.
const EXIT_REJECTED: i32 = 1;
const EXIT_USAGE: i32 = 2;
const EXIT_NO_CONNECTION: i32 = 3;
