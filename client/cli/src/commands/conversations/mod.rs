//! Subcommands that read and change stored messages.

pub(crate) mod amend;
pub(crate) mod history;
pub(crate) mod search;
pub(crate) mod unread;
