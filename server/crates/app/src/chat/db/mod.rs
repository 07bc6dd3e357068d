//! The tables of conversations and offline messages.

pub(crate) mod conversations;
pub mod mailboxes;
pub(crate) mod unread;
