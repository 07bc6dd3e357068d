//! Pages of a conversation's history, and how they are merged into its scrollback.

use super::conversation::Conversation;
use super::entry::{ChatMessage, id_after};
use super::scroll_position::ScrollPosition;
use super::scrollback::{Evict, Scrollback};
use hubbub_client::MessageId;

/// Maximum number of live messages that are held back while a page is being loaded.
const MAX_HELD_MESSAGES: usize = 1_000;

/// A range of a conversation's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageSpec {
    /// The newest messages.
    Latest,
    /// The first messages after an id, and a few before them for context.
    Around(MessageId),
    /// The last messages before an id.
    Before(MessageId),
    /// The first messages after an id.
    After(MessageId),
}

/// The cursors of the adjacent pages of history, if there are any.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PageBounds {
    /// The id before which there are older messages.
    pub older: Option<MessageId>,
    /// The id after which there are newer messages.
    pub newer: Option<MessageId>,
    /// Whether older messages existed, but are no longer retained.
    pub expired: bool,
}

/// The progress of loading a conversation's history.
#[derive(Debug, Default)]
pub(crate) struct Paging {
    /// Whether the first page has been loaded.
    pub loaded: bool,
    /// The page that is being loaded, and the serial number of its request.
    pub loading: Option<(PageSpec, u64)>,
    /// The live messages received while a [`PageSpec::After`] is being loaded. If that page turns
    /// out to be the last, they follow it.
    held: Option<Scrollback>,
}

impl Paging {
    /// Keeps a live message that cannot be appended yet, if it may be needed.
    pub(super) fn hold(&mut self, timestamp: i64, message: ChatMessage) {
        if matches!(self.loading, Some((PageSpec::After(_), _))) {
            let new = || Scrollback::new(MAX_HELD_MESSAGES);
            let held = self.held.get_or_insert_with(new);
            held.push_live(timestamp, message);
        }
    }

    /// Discards the page that is being loaded.
    pub(crate) fn cancel(&mut self) {
        self.loading = None;
        self.held = None;
    }
}

impl Conversation {
    /// Drops the stored messages, so that they are loaded again when the conversation is shown.
    pub(crate) fn unload(&mut self) {
        self.scrollback.drop_stored();
        self.scroll = ScrollPosition::Newest;
        self.paging = Paging::default();
    }

    /// Merges the `messages` of `page`, with their timestamps, into the scrollback.
    pub(crate) fn merge_page(
        &mut self,
        page: PageSpec,
        mut messages: Vec<(i64, ChatMessage)>,
        bounds: PageBounds,
    ) {
        let held = self.paging.held.take();
        self.paging.loading = None;
        self.paging.loaded = true;

        let mut evict = Evict::Oldest;
        match page {
            PageSpec::Before(_) => {
                self.scrollback.older = bounds.older;
                evict = Evict::Newest;
            }
            PageSpec::After(_) => {
                // Keep the view in place, instead of following to the end of the page.
                let last = self.scrollback.iter().rev().find(|e| e.message().is_some());
                if let Some(id) = last.map(|e| e.id)
                    && self.scroll.is_following()
                {
                    self.scroll = ScrollPosition::Anchored { id, rows_below: 0 };
                }
                self.scrollback.newer = bounds.newer;
                if let Some(held) = held
                    && bounds.newer.is_none()
                {
                    let copies = held
                        .iter()
                        .filter_map(|entry| Some((entry.timestamp, entry.message()?.clone())));
                    messages.extend(copies);
                }
            }
            PageSpec::Latest | PageSpec::Around(_) => {
                if bounds.newer.is_some() {
                    // The live messages received so far are not adjacent to the page.
                    self.scrollback.drop_stored();
                    evict = Evict::Newest;
                }
                let first = self.scrollback.first_message_id();
                self.scrollback.older = bounds.older.map(|id| first.map_or(id, |own| own.min(id)));
                self.scrollback.newer = bounds.newer;
            }
        }

        for (_, message) in &mut messages {
            message.unread = self.read.marker.is_some() && self.is_unread(message);
            self.read.newest = self.read.newest.max(message.id);
        }
        // With the newest first, no message is replaced after it has passed.
        messages.sort_by_key(|(_, message)| std::cmp::Reverse(message.id));
        messages.retain(|(timestamp, message)| self.supersede(*timestamp, message));
        messages.reverse();
        self.scrollback.merge_history(messages, evict);
        self.close_gaps();
    }

    /// Records that the page being loaded is unavailable. Scrolling toward it requests it again.
    pub(crate) fn fail_page(&mut self) {
        self.paging.cancel();
        if !std::mem::replace(&mut self.paging.loaded, true) {
            let first = self.scrollback.first_message_id();
            self.scrollback.older = first.or(self.read.newest.map(id_after));
        }
    }
}
