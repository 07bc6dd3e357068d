//! The state that a server holds for chat.

use super::mailbox::Mailboxes;
use super::sync::Conversations;
use hubbub_broker::quota::WindowQuota;
use hubbub_shared::duration::DAY;
use hubbub_shared::protocol::limits::{MAX_DIRECT_BYTES_PER_DAY, MAX_PEOPLE_CHANGES_PER_DAY};
use std::sync::Arc;

/// The state of conversations, direct messages and profiles.
pub(crate) struct ChatState {
    /// Flushes unsaved messages on request, and applies edits and deletions.
    pub conversations: Arc<Conversations>,
    /// Delivers offline direct messages.
    pub mailboxes: Arc<Mailboxes>,
    /// Limits the bytes of direct messages that each non-admin account stores per day.
    pub direct_quota: WindowQuota,
    /// Limits the daily changes that each account makes to its profile, password and private channels.
    pub people_quota: WindowQuota,
}

impl ChatState {
    pub(crate) fn new(conversations: Arc<Conversations>) -> ChatState {
        ChatState {
            conversations,
            mailboxes: Arc::default(),
            direct_quota: WindowQuota::new(MAX_DIRECT_BYTES_PER_DAY, DAY),
            people_quota: WindowQuota::new(MAX_PEOPLE_CHANGES_PER_DAY, DAY),
        }
    }
}
