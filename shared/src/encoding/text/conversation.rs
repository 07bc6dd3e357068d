//! The text form of the list of conversations.

use super::rows::{RowWriter, pluralize};
use crate::protocol::conversation::{ConversationsReply, NotifyLevel};

pub(super) fn conversations(list: &ConversationsReply, rows: &mut RowWriter<'_>) -> String {
    for conversation in &list.conversations {
        let mut row = match &conversation.with {
            Some(name) => format!("@{name} ({})", conversation.channel),
            None => conversation.channel.clone(),
        };
        row += &format!(": {} unread", conversation.unread);
        if conversation.mentions > 0 && conversation.with.is_none() {
            row += &format!(", {}", pluralize(conversation.mentions, "mention"));
        }
        if conversation.notify != NotifyLevel::default() {
            row += &format!(", notify={}", conversation.notify.as_str());
        }
        rows.row(&row);
    }
    pluralize(list.conversations.len(), "conversation")
}
