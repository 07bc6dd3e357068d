//! One conversation: with the hub, a channel, a person, or all senders without a name. It holds the messages,
//! what is unread, and the draft. Pure.

use super::super::line::Target;
use super::draft::Draft;
use super::entry::{ChatMessage, EntryKind};
use super::place::ScrollPosition;
use super::scrollback::Scrollback;
use hubbub_shared::names::Pattern;

/// The name of the hub's conversation. No channel or person can have it.
pub const HUB_NAME: &str = "(hub)";
/// The name of the conversation with all senders without a name.
const ANONYMOUS_NAME: &str = "(anonymous)";

/// The other side of a conversation.
#[derive(Debug, Clone, PartialEq)]
pub enum ConversationKind {
    /// The hub: notices, requests, and answers to commands typed there.
    Hub,
    /// A channel, or all channels of a pattern.
    Channel(Pattern),
    /// One person.
    Direct(String),
    /// All senders without a name of their own, such as scripts.
    Anonymous,
}

/// Somebody in a channel.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The name in lower case, for sorting.
    sort_key: String,
    /// The name.
    pub name: String,
    /// The server that the person is connected to.
    pub server: String,
}

impl Member {
    /// Somebody.
    pub fn new(name: &str, server: &str) -> Self {
        Member { sort_key: name.to_lowercase(), name: name.to_owned(), server: server.to_owned() }
    }
}

/// One conversation.
#[derive(Debug)]
pub struct Conversation {
    /// What it is with.
    pub kind: ConversationKind,
    /// What was said.
    pub scrollback: Scrollback,
    /// Which part is on the screen.
    pub scroll: ScrollPosition,
    /// Messages since the user last looked.
    pub unread: u64,
    /// Those of them that mention the user. In a conversation with one person, all of them.
    pub mentions: u64,
    /// Whether it is muted.
    pub muted: bool,
    /// The channel's topic.
    pub topic: String,
    /// Who is in the channel, by name.
    pub members: Vec<Member>,
    /// When the people were last asked for.
    pub members_polled_at: i64,
    /// When the topic was last asked for.
    pub topic_polled_at: i64,
    /// The draft.
    pub draft: Draft,
    /// The last entry at the time when the user left.
    pub last_read: Option<u64>,
    /// Messages that scrolled by without ever being drawn.
    pub skipped: u64,
    /// Messages since the last draw.
    pub undrawn: u64,
    /// The server that the person is on, as far as it is known.
    pub server: Option<String>,
    /// Whether the user has written to the person. The next session opens it again.
    pub pinned: bool,
}

impl Conversation {
    /// A new one that keeps this many lines.
    pub fn new(kind: ConversationKind, max_entries: usize) -> Self {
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

    /// What it is called in the list.
    pub fn name(&self) -> &str {
        match &self.kind {
            ConversationKind::Hub => HUB_NAME,
            ConversationKind::Channel(pattern) => pattern.as_str(),
            ConversationKind::Direct(name) => name,
            ConversationKind::Anonymous => ANONYMOUS_NAME,
        }
    }

    /// A unique name: a person and a channel may have the same one.
    pub fn label(&self) -> String {
        match &self.kind {
            ConversationKind::Direct(name) => format!("@{name}"),
            _ => self.name().to_owned(),
        }
    }

    /// The channel, if it is a single one.
    pub fn channel(&self) -> Option<String> {
        match &self.kind {
            ConversationKind::Channel(pattern) => pattern.to_channel().map(|channel| channel.as_str().to_owned()),
            _ => None,
        }
    }

    /// Where plain lines go.
    pub fn target(&self) -> Option<Target> {
        match &self.kind {
            ConversationKind::Hub | ConversationKind::Anonymous => None,
            ConversationKind::Channel(_) => self.channel().map(Target::Channel),
            // Replies go to the server that the person wrote from. A bare name would first mean somebody on
            // this server.
            ConversationKind::Direct(name) => Some(Target::User(match &self.server {
                Some(server) if !name.contains('@') => format!("{name}@{server}"),
                _ => name.clone(),
            })),
        }
    }

    /// Adds a message. `seen`: whether the user is looking at it.
    pub fn push_message(&mut self, timestamp: i64, message: ChatMessage, is_visible: bool) {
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

    /// Adds a notice.
    pub fn push_notice(&mut self, timestamp: i64, text: impl Into<Box<str>>) {
        self.scrollback.push(timestamp, EntryKind::Notice(text.into()));
    }

    /// Adds a line about something that is missing here.
    pub fn push_gap(&mut self, timestamp: i64, text: String) {
        self.scrollback.push(timestamp, EntryKind::Gap(text.into()));
    }

    /// The user looks at it: nothing is unread, and earlier messages do not count as skipped.
    pub fn mark_read(&mut self) {
        self.unread = 0;
        self.mentions = 0;
        self.undrawn = 0;
    }

    /// The user leaves: later messages are new.
    pub fn deactivate(&mut self) {
        self.last_read = self.scrollback.last().map(|entry| entry.id);
        self.skipped = 0;
    }

    /// Goes to the newest message.
    pub fn scroll_to_newest(&mut self) {
        self.scroll = ScrollPosition::Newest;
        self.skipped = 0;
        self.mark_read();
    }

    /// Clears the messages.
    pub fn clear(&mut self) {
        self.scrollback.clear();
        self.scroll_to_newest();
    }

    /// Counts the messages that were never drawn, after a draw that showed this many.
    pub fn record_frame(&mut self, visible: usize) {
        let undrawn = std::mem::take(&mut self.undrawn);
        if self.scroll.is_following() {
            self.skipped += undrawn.saturating_sub(visible as u64);
        }
    }
}

impl ConversationKind {
    /// The person's name.
    pub fn user(&self) -> Option<&str> {
        match self {
            ConversationKind::Direct(name) => Some(name),
            _ => None,
        }
    }
}
