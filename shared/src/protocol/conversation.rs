//! The replies to the commands for conversations, and the changes that the hub announces to an
//! account's devices.

use crate::message::id::MessageId;
use crate::rfc3339::{OptionalRfc3339, Rfc3339};
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The messages of a conversation that notify its reader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NotifyLevel {
    /// Every message.
    All,
    /// Mentions, direct messages, and messages of priority 4 and 5. An open client also notifies of
    /// alerts.
    #[default]
    Mentions,
    /// None. Escalation policies still page the account.
    Muted,
}

impl NotifyLevel {
    /// The names of the levels, as used in commands and replies.
    pub const NAMES: [&'static str; 3] = ["all", "mentions", "muted"];
    /// What a command gives in place of a level, to restore the one from before `muted`.
    pub const UNMUTED: &'static str = "unmuted";

    /// Returns the level's name.
    pub fn as_str(self) -> &'static str {
        NotifyLevel::NAMES[self as usize]
    }

    /// Returns the level with this name.
    pub fn parse(name: &str) -> Option<NotifyLevel> {
        [NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Muted]
            .into_iter()
            .find(|level| level.as_str() == name)
    }
}

/// A channel, pattern or direct conversation that a person follows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConversationInfo {
    /// The channel or pattern. Direct conversations are channels that start with `$dm`.
    pub channel: String,
    /// For a direct conversation, the account of the other participant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<String>,
    /// Whether only the channel's members and admins can read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// The notification level.
    pub notify: NotifyLevel,
    /// The read marker. Messages with a greater id are unread.
    pub read: MessageId,
    /// The id of the newest stored message, if any. The counts include the messages up to this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<MessageId>,
    /// The number of unread messages. Deleted messages, and the direct messages that the caller has
    /// sent, are not counted.
    pub unread: u64,
    /// The number of unread messages that mention the caller. In a direct conversation, all do.
    pub mentions: u64,
    /// A number that changes whenever one of the conversation's messages is edited or deleted. After
    /// a reconnect, a client must reload its messages if the number has changed.
    pub revision: u64,
}

/// The reply to `conversations` and `conversation add`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConversationsReply {
    /// The conversations that the caller may read, sorted by channel.
    pub conversations: Vec<ConversationInfo>,
    /// The channel on which the hub announces each [`ConversationChange`] of the caller's account.
    /// Absent if the hub stores no conversations for the caller, who is anonymous, the operator, or
    /// uses a restricted token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<String>,
    /// The patterns that match all direct conversations of the caller's account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub direct: Vec<String>,
}

/// A change to one of an account's conversations: the payload of the messages on
/// [`ConversationsReply::changes`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "change", rename_all = "lowercase")]
pub enum ConversationChange {
    /// The conversation was added, or its notification level was changed.
    Updated {
        /// The channel or pattern.
        channel: String,
    },
    /// The read marker has advanced.
    Read {
        /// The channel or pattern.
        channel: String,
        /// The new read marker.
        read: MessageId,
    },
    /// The conversation was removed from the list.
    Removed {
        /// The channel or pattern.
        channel: String,
    },
    /// An escalation policy pages the account, whether or not the alert's channel is among its
    /// conversations. Clients should ring, whatever the notification level.
    Paged(PageEvent),
    /// A silence that affects one of the account's conversations was set, planned or lifted.
    Silence {
        /// The silence's channel or pattern. A pattern does not cover private channels.
        channel: String,
        /// Who has set or lifted it.
        by: String,
        /// The reason for the silence; empty if none was given.
        reason: String,
        /// When it begins or began (RFC 3339).
        #[serde(with = "Rfc3339")]
        since: Timestamp,
        /// When it ends (RFC 3339). Absent if it was lifted.
        #[serde(
            default,
            skip_serializing_if = "Option::is_none",
            with = "OptionalRfc3339"
        )]
        until: Option<Timestamp>,
    },
}

/// A page for a person's open clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PageEvent {
    /// The id of the alert's occurrence.
    pub alert_id: u64,
    /// The alert's channel.
    pub channel: String,
    /// The key that identifies the alert within its channel.
    pub key: String,
    /// The alert's title or else its text, in at most 300 bytes. A question has both, in full.
    pub summary: String,
    /// The priority, from 1 to 5.
    pub priority: u8,
    /// The possible answers, if the alert is a question.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// The number of other alerts that have paged the account at about the same time.
    pub more: u64,
    /// The ids of those other alerts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_ids: Vec<u64>,
}
