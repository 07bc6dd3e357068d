//! The tables of conversations and offline messages.

pub(crate) mod conversations;
pub mod mailboxes;
mod replaced;
pub(crate) mod unread;
