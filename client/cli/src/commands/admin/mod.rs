//! Subcommands for operators and admins.

pub(crate) mod access;
pub(crate) mod accounts;
pub(crate) mod drain;
pub(crate) mod mqtt;
pub(crate) mod security;
