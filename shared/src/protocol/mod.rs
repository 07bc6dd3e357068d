//! The native protocol: commands, replies, events, errors, limits and ACL rules.

pub mod access;
mod argument;
pub mod command;
pub mod conversation;
pub mod delivery;
pub mod error;
pub mod event;
pub mod feedback;
pub mod help;
pub mod limits;
pub mod oncall;
pub mod people;
pub mod question;
pub mod reply;
pub mod report;
pub mod security;
pub mod spec;
pub mod uptime;
