//! Tests of durability across restarts, crashes and storage failures, with real processes and
//! databases.

#![allow(clippy::unwrap_used)]

mod access;
mod attachments;
mod conformance;
mod copies;
mod cursors;
mod disk;
mod exports;
mod groups;
mod history;
mod kept;
mod mqtt;
mod restart;
mod retention;
mod schedules;
mod shared;
mod timers;
