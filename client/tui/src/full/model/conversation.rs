//! The state of one conversation, including its scrollback, unread counts and draft.

use super::entry::{ChatMessage, EntryKind, id_after};
use super::paging::Paging;
use super::scroll_position::ScrollPosition;
use super::scrollback::Scrollback;
use super::unread::ReadState;
use super::updates::Updates;
use crate::full::input::draft::Draft;
use crate::parser::Addressee;
use hubbub_client::MessageId;
use hubbub_client::conversation::NotifyLevel;
use hubbub_console::render::channel_label;
use hubbub_shared::names::{Pattern, display_name, is_system_channel};

/// The name of the conversation that displays the hub's notices. It cannot collide with a channel
/// or user name.
pub(crate) const HUB_NAME: &str = "(hub)";
/// The name of the conversation shared by all anonymous senders.
const ANONYMOUS_NAME: &str = "(anonymous)";

/// The symbol before the name of a private channel.
pub(crate) const PRIVATE_MARK: &str = "🔒";

/// The other party of a conversation: the hub, a channel or other users.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum ConversationKind {
    /// The hub itself: notices, service requests and command output.
    #[default]
    Hub,
    /// A channel, or all channels that match a pattern.
    Channel(Pattern),
    /// Direct messages with one user.
    Direct(String),
    /// Direct messages from all senders with a generated name, such as scripts.
    Anonymous,
}

/// A subscriber of a channel, or an account that has it among its conversations.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Participant {
    /// Whether the member is not subscribed on any device. This field and the next come first, so
    /// that the derived `Ord` sorts by them.
    pub absent: bool,
    /// The lowercase name.
    sort_key: String,
    pub name: String,
    /// The server that the subscriber is connected to; empty if the member is absent.
    pub server: String,
}

impl Participant {
    pub(crate) fn new(name: &str, server: &str) -> Self {
        Self {
            absent: server.is_empty(),
            sort_key: name.to_lowercase(),
            name: name.to_owned(),
            server: server.to_owned(),
        }
    }
}

/// The state of a conversation's synchronization with the hub.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    /// Whether the first request for its unread counts has completed or failed.
    pub settled: bool,
    /// Whether the counts must be requested again.
    pub stale: bool,
    /// Whether it is known to be among the account's conversations on the hub.
    pub listed: bool,
    /// Whether it must be added to the account's conversations, or its notification level saved.
    pub unsaved: bool,
    /// Whether the user's last choice was to unmute it, so that the hub knows the level.
    pub is_unmuted: bool,
    /// The read marker as last sent to the hub or, without an account, to the state file.
    pub saved_marker: Option<MessageId>,
    /// The time before which a marker is not sent again after a failure, in Unix milliseconds.
    pub retry_marker_at: i64,
    /// The hub's counter of edits and deletions, when the counts were last received.
    pub revision: Option<u64>,
    /// Whether amendments may have been lost since `revision` was received.
    pub may_have_missed: bool,
}

/// The state of one entry in the conversation list.
#[derive(Debug, Default)]
pub(crate) struct Conversation {
    pub kind: ConversationKind,
    pub scrollback: Scrollback,
    pub scroll: ScrollPosition,
    /// The number of unread messages.
    pub unread: u64,
    /// The number of unread messages that mention the user. Every direct message counts as a
    /// mention.
    pub mentions: u64,
    pub read: ReadState,
    pub updates: Updates,
    pub paging: Paging,
    pub sync: SyncState,
    pub notify: NotifyLevel,
    /// The level from before it was muted on this device.
    pub unmuted: NotifyLevel,
    /// Whether only the channel's members can read it.
    pub private: bool,
    /// In a direct conversation between two accounts, the channel in which the hub stores it.
    pub direct_channel: Option<String>,
    pub topic: String,
    /// The start of the channel's retained message, if it has one.
    pub retained: Option<String>,
    /// Whether `retained` may have changed since it was requested.
    pub retained_stale: bool,
    /// The channel's members, sorted by name, with the absent ones last.
    pub members: Vec<Participant>,
    /// When `members` was last requested, in Unix milliseconds.
    pub members_polled_at: i64,
    /// When `topic` was last requested, in Unix milliseconds.
    pub topic_polled_at: i64,
    pub draft: Draft,
    /// The ID of the entry that was the first unread one when the conversation was opened.
    pub first_unread: Option<u64>,
    /// The highlighted message: a search result, or the message that is being edited.
    pub highlighted: Option<MessageId>,
    /// The number of messages that scrolled past without being drawn.
    pub skipped: u64,
    /// The number of messages received since the last frame.
    pub undrawn: u64,
    /// In a direct conversation, the other user's server, if known.
    pub server: Option<String>,
    /// Whether the user opened or wrote to this direct conversation. A pinned conversation is never
    /// evicted, and the next session restores it.
    pub pinned: bool,
}

impl Conversation {
    /// Creates an empty conversation whose scrollback holds up to `max_entries` entries.
    pub(crate) fn new(kind: ConversationKind, max_entries: usize) -> Self {
        Conversation {
            kind,
            scrollback: Scrollback::new(max_entries),
            retained_stale: true,
            ..Conversation::default()
        }
    }

    /// Returns the display name.
    pub(crate) fn name(&self) -> &str {
        match &self.kind {
            ConversationKind::Hub => HUB_NAME,
            ConversationKind::Channel(pattern) => pattern.as_str(),
            ConversationKind::Direct(name) => name,
            ConversationKind::Anonymous => ANONYMOUS_NAME,
        }
    }

    /// Returns a name that is unique among the conversations. User names are prefixed with `@`,
    /// because a channel and a user can have the same name.
    pub(crate) fn label(&self) -> String {
        match &self.kind {
            ConversationKind::Direct(name) => format!("@{name}"),
            ConversationKind::Channel(pattern) => channel_label(pattern.as_str()).into_owned(),
            _ => self.name().to_owned(),
        }
    }

    /// Returns the label, preceded by a lock for a private channel. The hub's own conversations
    /// have their display names instead.
    pub(crate) fn title(&self) -> String {
        let mark = if self.private { PRIVATE_MARK } else { "" };
        match display_name(self.name()) {
            name if name != self.name() => name.to_owned(),
            _ => format!("{mark}{}", self.label()),
        }
    }

    pub(crate) fn is_muted(&self) -> bool {
        self.notify == NotifyLevel::Muted
    }

    /// Returns `true` if new messages appear at the bottom of the view as they arrive.
    pub(crate) fn is_following(&self) -> bool {
        self.scroll.is_following() && self.scrollback.newer.is_none()
    }

    /// Returns the subscribed channel or pattern, if the conversation is for one.
    pub(crate) fn pattern(&self) -> Option<&Pattern> {
        match &self.kind {
            ConversationKind::Channel(pattern) => Some(pattern),
            _ => None,
        }
    }

    /// Returns the pattern if the conversation is for one with wildcards.
    pub(crate) fn wildcard(&self) -> Option<&Pattern> {
        self.pattern().filter(|pattern| pattern.has_wildcards())
    }

    /// Returns the channel or pattern whose history can be paged through, if any.
    pub(crate) fn history_channel(&self) -> Option<&str> {
        match self.pattern() {
            Some(pattern) => Some(pattern.as_str()),
            None => self.direct_channel.as_deref(),
        }
    }

    /// Returns the channel or pattern under which the hub counts the unread messages, if it does.
    /// Only this client counts those of the hub's own event channels.
    pub(crate) fn synced_channel(&self) -> Option<&str> {
        match self.pattern() {
            Some(pattern) => Some(pattern.as_str()).filter(|name| !is_system_channel(name)),
            None => self.direct_channel.as_deref(),
        }
    }

    /// Returns `true` if the messages of `channel` belong in this conversation.
    pub(crate) fn includes(&self, channel: &str) -> bool {
        match self.pattern() {
            Some(pattern) => pattern.matches(channel),
            None => self.direct_channel.as_deref() == Some(channel),
        }
    }

    /// Returns the channel name, or `None` if the conversation is not for exactly one channel.
    pub(crate) fn channel(&self) -> Option<String> {
        Some(self.pattern()?.to_channel()?.as_str().to_owned())
    }

    /// Returns the recipient of text typed in this conversation.
    pub(crate) fn target(&self) -> Option<Addressee> {
        match &self.kind {
            ConversationKind::Hub | ConversationKind::Anonymous => None,
            ConversationKind::Channel(_) => self.channel().map(Addressee::Channel),
            // Include the other user's server if it is known. Given only a name, the hub searches
            // our own server first, and might find a different user there.
            ConversationKind::Direct(name) => Some(Addressee::User(match &self.server {
                Some(server) if !name.contains('@') && self.direct_channel.is_none() => {
                    format!("{name}@{server}")
                }
                _ => name.clone(),
            })),
        }
    }

    /// Adds a live message. It is read at once if `is_visible`, and otherwise counted.
    pub(crate) fn push_message(
        &mut self,
        timestamp: i64,
        mut message: ChatMessage,
        is_visible: bool,
    ) {
        self.read.newest = self.read.newest.max(message.id);
        self.retained_stale = true;
        let is_displayed = self.supersede(timestamp, &message);
        if is_visible {
            self.read.marker = self.read.marker.max(message.id);
        }
        if !is_displayed {
            return;
        }
        if !is_visible && self.is_unread(&message) {
            message.unread = true;
            self.count_live(&message);
        }

        if self.scrollback.newer.is_some() && message.id.is_some() {
            self.paging.hold(timestamp, message);
        } else if self.scrollback.push_live(timestamp, message) {
            self.undrawn += 1;
        }
    }

    pub(crate) fn push_notice(&mut self, timestamp: i64, text: impl Into<Box<str>>) {
        self.scrollback
            .push(timestamp, EntryKind::Notice(text.into()));
    }

    pub(crate) fn push_error(&mut self, timestamp: i64, text: &str) {
        self.scrollback
            .push(timestamp, EntryKind::Error(text.into()));
    }

    /// Appends a marker for missing messages.
    pub(crate) fn push_gap(&mut self, timestamp: i64, text: String) {
        self.scrollback.push(timestamp, EntryKind::Gap(text.into()));
    }

    /// Resets the decorations when the user switches to another conversation.
    pub(crate) fn deactivate(&mut self) {
        self.first_unread = None;
        self.highlighted = None;
        self.skipped = 0;
    }

    /// Scrolls to the newest message and marks everything as read.
    pub(crate) fn scroll_to_newest(&mut self) {
        if self.scrollback.newer.is_some() {
            self.unload();
        }
        self.scroll = ScrollPosition::Newest;
        self.skipped = 0;
        self.mark_read();
    }

    /// Clears the scrollback. Scrolling up loads the stored messages again.
    pub(crate) fn clear(&mut self) {
        self.scrollback.clear();
        self.scrollback.older = self.read.newest.map(id_after);
        self.scroll = ScrollPosition::Newest;
        self.paging.cancel();
        self.paging.loaded = true;
        self.skipped = 0;
    }

    /// Records a frame that displayed `visible` entries. New messages that did not fit are added to
    /// `skipped`.
    pub(crate) fn record_frame(&mut self, visible: usize) {
        let undrawn = std::mem::take(&mut self.undrawn);
        if self.scroll.is_following() {
            self.skipped += undrawn.saturating_sub(visible as u64);
        }
    }
}

impl ConversationKind {
    /// Returns the other user's name if this is a direct conversation.
    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            ConversationKind::Direct(name) => Some(name),
            _ => None,
        }
    }
}
