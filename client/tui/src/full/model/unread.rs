//! The read marker and the unread counts of a conversation.
//!
//! The hub counts the stored messages up to some id. The client adds the live messages after that
//! id, and subtracts the messages that the user reads.

use super::conversation::Conversation;
use super::entry::{ChatMessage, id_after, id_before};
use super::updates::Summary;
use hubbub_client::MessageId;
use hubbub_client::conversation::ConversationInfo;
use std::collections::VecDeque;

/// Maximum length of [`ReadState::live`]. It needs to cover only the messages that arrive during
/// one round trip to the hub.
const MAX_LIVE_MESSAGES: usize = 1_000;

/// A conversation's read marker, and the state from which its unread counts are computed.
#[derive(Debug, Default)]
pub(crate) struct ReadState {
    /// The read marker: messages with a greater id are unread.
    pub marker: Option<MessageId>,
    /// Whether the hub has supplied the first marker, and no live message has arrived since.
    pub is_provisional: bool,
    /// The greatest id that is known to exist.
    pub newest: Option<MessageId>,
    /// The id up to which the hub has counted.
    counted: Option<MessageId>,
    /// The id of each recent unread live message, and whether it is a mention. A direct message
    /// that the hub does not store has no id.
    live: VecDeque<(Option<MessageId>, bool)>,
}

impl ReadState {
    /// Returns `true` if the hub has counted the conversation, but not as far as `id`.
    pub(super) fn is_uncounted(&self, id: MessageId) -> bool {
        self.counted.is_some_and(|counted| counted < id)
    }
}

impl Conversation {
    /// Returns `true` if `message` is after the read marker, and of a kind that counts as unread.
    pub(crate) fn is_unread(&self, message: &ChatMessage) -> bool {
        // In a channel the user's own messages count, because scripts can share the user's name.
        let is_sent_direct = message.own && self.kind.user().is_some();
        let is_new = message.id.is_none() || message.id > self.read.marker;
        is_new && !is_sent_direct && !message.deleted && !message.is_reading
    }

    /// Starts counting at the first live message of a channel that was just joined without an
    /// account. The hub sets the initial marker to its newest message, which may be `id` or a later
    /// one. The marker is then moved back to just before `id`.
    pub(crate) fn start_at_first_message(&mut self, id: Option<MessageId>) {
        let read = &mut self.read;
        let was_overtaken = std::mem::take(&mut read.is_provisional) && id <= read.marker;
        if read.marker.is_none() || was_overtaken && id.is_some() {
            read.marker = id.map(id_before);
            read.counted = None;
        }
    }

    /// Adds an unread live message to the counts, unless the hub has already counted it.
    pub(super) fn count_live(&mut self, message: &ChatMessage) {
        if message.id.is_some() && message.id <= self.read.counted {
            return;
        }
        self.unread += 1;
        self.mentions += u64::from(message.mention);
        if self.read.live.len() == MAX_LIVE_MESSAGES {
            self.read.live.pop_front();
        }
        self.read.live.push_back((message.id, message.mention));
    }

    /// Takes a message that is not displayed out of the counts, if it is in them.
    pub(super) fn uncount(&mut self, message: &Summary) {
        let read = &mut self.read;
        let id = Some(message.id);
        let live = read.live.iter().rposition(|(other, _)| *other == id);
        let was_live = live.and_then(|index| read.live.remove(index)).is_some();
        if was_live || message.is_counted(read.marker, read.counted) {
            self.unread = self.unread.saturating_sub(1);
            self.mentions = self.mentions.saturating_sub(u64::from(message.mention));
        }
    }

    /// Replaces the counts with those that the hub has computed for the marker `counted_from`.
    /// Returns `false`, and keeps the counts, if the marker has moved since.
    pub(crate) fn set_counts(&mut self, info: &ConversationInfo, counted_from: MessageId) -> bool {
        self.read.newest = self.read.newest.max(info.last);
        let (mut unread, mut mentions) = if self.read.marker >= info.last {
            (0, 0)
        } else if self.read.marker == Some(counted_from) {
            (info.unread, info.mentions)
        } else {
            return false;
        };

        for hidden in self.updates.counted(counted_from, info.last) {
            unread = unread.saturating_sub(1);
            mentions = mentions.saturating_sub(u64::from(hidden.mention));
        }

        self.read.counted = info.last;
        self.forget_live(info.last.max(self.read.marker));
        let live = &self.read.live;
        self.unread = unread + live.len() as u64;
        self.mentions = mentions + live.iter().filter(|(_, mention)| *mention).count() as u64;
        true
    }

    /// Marks everything as read. Messages received so far will not be counted as skipped.
    pub(crate) fn mark_read(&mut self) {
        if self.unread > 0 {
            for message in self.scrollback.messages_mut() {
                message.unread = false;
            }
        }
        self.read.marker = self.read.marker.max(self.read.newest);
        self.read.live.clear();
        self.unread = 0;
        self.mentions = 0;
        self.undrawn = 0;
    }

    /// Marks the messages up to and including the scrollback's entry at `index` as read.
    pub(crate) fn mark_read_through(&mut self, index: usize) {
        let entries = self.scrollback.iter_mut().take(index + 1);
        for message in entries.filter_map(|entry| entry.message_mut()) {
            self.read.marker = self.read.marker.max(message.id);
            if std::mem::take(&mut message.unread) {
                self.unread = self.unread.saturating_sub(1);
                self.mentions = self.mentions.saturating_sub(u64::from(message.mention));
            }
        }
        self.forget_live(self.read.marker);
    }

    /// Advances the read marker to `id`. The counts must be fetched again afterward.
    pub(crate) fn advance_marker(&mut self, id: MessageId) {
        if self.read.marker >= Some(id) {
            return;
        }
        self.read.marker = Some(id);
        for message in self.scrollback.messages_mut() {
            message.unread &= message.id.is_none_or(|own_id| own_id > id);
        }
    }

    /// Returns `true` if the scrollback has the messages that directly follow the read marker.
    pub(crate) fn has_first_unread(&self) -> bool {
        let Some(marker) = self.read.marker else {
            return true;
        };
        let older = self.scrollback.older;
        let newer = self.scrollback.newer;
        older.is_none_or(|id| id <= id_after(marker)) && newer.is_none_or(|id| id >= marker)
    }

    fn forget_live(&mut self, up_to: Option<MessageId>) {
        self.read.live.retain(|(id, _)| id.is_none() || *id > up_to);
    }
}
