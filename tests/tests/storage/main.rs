//! Tests of durability across restarts, crashes and storage failures, with real processes and
//! databases.

#![allow(clippy::unwrap_used)]

mod queues;
mod history;
mod access;
mod attachments;
mod conformance;
mod backup;
mod full_disk;
mod mqtt;
mod shared_database;
