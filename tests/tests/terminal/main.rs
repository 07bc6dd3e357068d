//! End-to-end tests of the full-screen terminal UI in a pseudo-terminal.

#![allow(clippy::unwrap_used)]

mod attacks;
mod failover;
mod config;
mod lifecycle;
mod harness;
mod hostile;
mod keys;
mod layout;
mod notifications;
mod support;
mod chat;
