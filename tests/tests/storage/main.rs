//! Tests of durability across restarts, crashes and storage failures, with real processes and
//! databases.

#![cfg_attr(not(feature = "system"), allow(dead_code, unused_imports))]
#![allow(clippy::unwrap_used)]

mod access;
mod attachments;
mod backup;
mod conformance;
#[cfg(feature = "system")]
mod full_disk;
mod history;
mod mqtt;
mod queues;
mod schema;
mod shared_database;
mod sqlite_failures;
mod staging;
