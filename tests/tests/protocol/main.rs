//! End-to-end tests of the native protocol against a `hubbubd` process.

#![allow(clippy::unwrap_used)] // a panic is a test failure

mod access;
mod acknowledging;
mod channels;
mod clients;
mod commands;
mod computing;
mod encodings;
mod events;
mod groups;
mod json;
mod logs;
mod messages;
mod names;
mod once;
mod operator;
mod options;
mod schedules;
mod services;
