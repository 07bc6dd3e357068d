//! Tests of durability across restarts, crashes and storage failures, with real processes and
//! databases.

mod access;
mod attachments;
mod backup;
mod conformance;
mod full_disk;
mod history;
mod migration;
mod mqtt;
mod queues;
mod root;
mod schema;
mod shared_database;
mod size_limits;
mod sqlite_failures;
mod staging;
mod upgrade;
