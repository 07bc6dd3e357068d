//! Tests of durability across restarts, crashes and storage failures, with real processes and
//! databases.

#![allow(clippy::unwrap_used)]

mod access;
mod attachments;
mod backup;
mod conformance;
mod full_disk;
mod history;
mod mqtt;
mod queues;
mod shared_database;
