//! The state of one conversation, including its scrollback, unread counts and draft.

use super::entry::{ChatMessage, EntryKind};
use super::scroll_position::ScrollPosition;
use super::scrollback::Scrollback;
use crate::full::input::draft::Draft;
use crate::parser::Target;
use hubbub_shared::names::Pattern;

/// The name of the conversation that displays the hub's notices. It cannot collide with a channel
/// or user name.
pub(crate) const HUB_NAME: &str = "(hub)";
/// The name of the conversation shared by all anonymous senders.
const ANONYMOUS_NAME: &str = "(anonymous)";

/// The other party of a conversation: the hub, a channel or other users.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConversationKind {
    /// The hub itself: notices, service requests and command output.
    Hub,
    /// A channel, or all channels that match a pattern.
    Channel(Pattern),
    /// Direct messages with one user.
    Direct(String),
    /// Direct messages from all senders with a generated name, such as scripts.
    Anonymous,
}

/// A subscriber of a channel.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    /// The lowercase name. It is the first field, so that the derived `Ord` sorts by it.
    sort_key: String,
    pub name: String,
    /// The server that the subscriber is connected to.
    pub server: String,
}

impl Member {
    pub(crate) fn new(name: &str, server: &str) -> Self {
        Member {
            sort_key: name.to_lowercase(),
            name: name.to_owned(),
            server: server.to_owned(),
        }
    }
}

/// The state of one entry in the conversation list.
#[derive(Debug)]
pub(crate) struct Conversation {
    pub kind: ConversationKind,
    pub scrollback: Scrollback,
    pub scroll: ScrollPosition,
    /// The number of unread messages.
    pub unread: u64,
    /// The number of unread messages that mention the user. Every direct message counts as a
    /// mention.
    pub mentions: u64,
    pub muted: bool,
    pub topic: String,
    /// The channel's subscribers, sorted by name.
    pub members: Vec<Member>,
    /// When `members` was last requested, in Unix milliseconds.
    pub members_polled_at: i64,
    /// When `topic` was last requested, in Unix milliseconds.
    pub topic_polled_at: i64,
    pub draft: Draft,
    /// The ID of the newest entry when the user last switched away.
    pub last_read: Option<u64>,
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
            scroll: ScrollPosition::Newest,
            unread: 0,
            mentions: 0,
            muted: false,
            topic: String::new(),
            members: Vec::new(),
            members_polled_at: 0,
            topic_polled_at: 0,
            draft: Draft::default(),
            last_read: None,
            skipped: 0,
            undrawn: 0,
            server: None,
            pinned: false,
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
            _ => self.name().to_owned(),
        }
    }

    /// Returns the channel name, or `None` if the conversation is not for exactly one channel.
    pub(crate) fn channel(&self) -> Option<String> {
        match &self.kind {
            ConversationKind::Channel(pattern) => pattern
                .to_channel()
                .map(|channel| channel.as_str().to_owned()),
            _ => None,
        }
    }

    /// Returns the recipient of text typed in this conversation.
    pub(crate) fn target(&self) -> Option<Target> {
        match &self.kind {
            ConversationKind::Hub | ConversationKind::Anonymous => None,
            ConversationKind::Channel(_) => self.channel().map(Target::Channel),
            // Include the other user's server if it is known. Given only a name, the hub searches
            // our own server first, and might find a different user there.
            ConversationKind::Direct(name) => Some(Target::User(match &self.server {
                Some(server) if !name.contains('@') => format!("{name}@{server}"),
                _ => name.clone(),
            })),
        }
    }

    /// Appends a message, counting it as unread unless `is_visible`.
    pub(crate) fn push_message(&mut self, timestamp: i64, message: ChatMessage, is_visible: bool) {
        let (own, mention) = (message.own, message.mention);
        if !self.scrollback.push_live(timestamp, message) {
            return;
        }
        self.undrawn += 1;
        if !is_visible && !own {
            self.unread += 1;
            self.mentions += u64::from(mention);
        }
    }

    pub(crate) fn push_notice(&mut self, timestamp: i64, text: impl Into<Box<str>>) {
        self.scrollback
            .push(timestamp, EntryKind::Notice(text.into()));
    }

    /// Appends a marker for missing messages.
    pub(crate) fn push_gap(&mut self, timestamp: i64, text: String) {
        self.scrollback.push(timestamp, EntryKind::Gap(text.into()));
    }

    /// Resets the unread counts. Messages received so far will not be counted as skipped.
    pub(crate) fn mark_read(&mut self) {
        self.unread = 0;
        self.mentions = 0;
        self.undrawn = 0;
    }

    /// Records the read position when the user switches to another conversation.
    pub(crate) fn deactivate(&mut self) {
        self.last_read = self.scrollback.last().map(|entry| entry.id);
        self.skipped = 0;
    }

    /// Scrolls to the newest message and marks everything as read.
    pub(crate) fn scroll_to_newest(&mut self) {
        self.scroll = ScrollPosition::Newest;
        self.skipped = 0;
        self.mark_read();
    }

    /// Clears the scrollback.
    pub(crate) fn clear(&mut self) {
        self.scrollback.clear();
        self.scroll_to_newest();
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
