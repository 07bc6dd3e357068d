//! End-to-end tests of the full-screen terminal UI in a pseudo-terminal.

mod attack_corpus;
mod chat;
mod config;
mod conversations;
mod escape_injection;
mod failover;
mod harness;
mod keys;
mod layout;
mod lifecycle;
mod notifications;
mod support;

use hubbub_tests::exit::{EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_USAGE};
