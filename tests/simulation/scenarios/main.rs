//! The rules of durable state and timers, tested under virtual time.

#![allow(clippy::unwrap_used)]

mod access;
mod attachments;
mod channels;
mod credentials;
mod direct;
mod disk_shares;
mod fixture;
mod history;
mod logins;
mod mail;
mod mqtt;
mod paging;
mod queues;
mod random;
mod retention;
mod saved;
mod schedules;
mod sso;
mod texts;
mod upgrade;
mod warnings;
mod watch;
mod zones;
