//! The typed, asynchronous interface to durable state, independent of client connections.

mod acl_sync;
pub mod attachments;
pub mod channel_sync;
pub mod conversations;
pub mod group_job;
pub mod history;
mod inbox;
pub mod schedules;
mod tail;

pub use acl_sync::AclSync;
pub use inbox::Inboxes;
pub use tail::{await_commits, follow_commits};
