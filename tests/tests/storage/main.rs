//! What survives: restarts, killed servers, and the disk's bad days. Against real processes and files.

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
