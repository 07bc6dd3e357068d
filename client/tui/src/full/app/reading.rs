//! Opens a conversation at its first unread message, pages through its history, and advances its
//! read marker as messages are displayed.

use super::{App, HubQuery};
use crate::full::model::entry::{Entry, id_before, parse_timestamp};
use crate::full::model::paging::{PageBounds, PageSpec};
use hubbub_client::{Message, MessageId};

/// How long after the last input messages still become read. Marking a message as read cancels its
/// notification, so a longer time would make an absent user miss notifications. Matches
/// `server/web/core/attention.js`.
const IDLE_AFTER_MS: u64 = 30_000;

/// The number of messages in a page that is loaded by scrolling: several screens.
const PAGE_MESSAGES: usize = 200;

/// A request for a page of history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageRequest {
    /// The channel or pattern.
    pub channel: String,
    pub page: PageSpec,
    /// The maximum number of messages.
    pub limit: usize,
    /// Distinguishes the request from earlier ones, whose replies are obsolete.
    pub serial: u64,
}

/// A message to show as soon as its conversation is active.
#[derive(Debug, Clone)]
pub(super) struct Jump {
    pub channel: String,
    pub id: MessageId,
}

impl App {
    /// Positions the active conversation once its counts are known, loading messages if necessary.
    pub(super) fn open_active(&mut self) {
        let c = self.active();
        let needs_page = c.history_channel().is_some() && !c.paging.loaded;
        // Without an account or a marker, there are no earlier messages to count.
        let is_new = self.identity.account.is_none() && c.read.marker.is_none();
        let is_counted = c.sync.settled || is_new || c.synced_channel().is_none();
        if !(self.opening || needs_page) || !is_counted || c.paging.loading.is_some() {
            return;
        }

        // Do not scroll back to messages that were displayed while the counts were on their way.
        let unread = c.unread;
        if (1..=std::mem::take(&mut self.seen_while_opening)).contains(&unread) {
            self.active_mut().mark_read();
        }

        let jump = self
            .jump
            .take()
            .filter(|jump| self.active().includes(&jump.channel));
        let c = self.active();
        let page = match (&jump, c.read.marker) {
            (Some(jump), _) if c.scrollback.find_message(jump.id).is_none() || needs_page => {
                Some(PageSpec::Around(id_before(jump.id)))
            }
            (None, Some(marker)) if c.unread > 0 && (needs_page || !c.has_first_unread()) => {
                Some(PageSpec::Around(marker))
            }
            _ => needs_page.then_some(PageSpec::Latest),
        };
        if page.is_some() && self.connection.lost_at.is_some() {
            self.jump = jump;
            return;
        }

        self.opening = false;
        let index = self.active_index;
        if let Some(jump) = &jump {
            self.active_mut().highlighted = Some(jump.id);
        }
        match (page, jump) {
            (Some(PageSpec::Latest), _) if self.config.history_limit == 0 => {
                self.active_mut().paging.loaded = true;
            }
            (Some(page), _) => self.request_page(index, page),
            (None, Some(jump)) => {
                self.scroll_to(index, |entry| entry.message_id() == Some(jump.id))
            }
            (None, None) => self.show_first_unread(),
        }
    }

    /// Scrolls to the first unread message, unless the user has left the view somewhere else.
    fn show_first_unread(&mut self) {
        let index = self.active_index;
        self.place_unread_separator(index);
        if self.active().is_following() {
            self.scroll_to(index, is_unread);
            self.active_mut().undrawn = 0;
        }
        if self.active().is_following() && self.is_watching() {
            self.active_mut().mark_read();
        }
    }

    fn place_unread_separator(&mut self, index: usize) {
        let c = &mut self.conversations[index];
        if c.unread > 0 && c.has_first_unread() {
            let first = c.scrollback.iter().find(|entry| is_unread(entry));
            c.first_unread = first.map(|entry| entry.id);
        }
    }

    /// Scrolls the conversation at `index` so that its first entry that `is_target` accepts is near
    /// the top.
    fn scroll_to(&mut self, index: usize, is_target: impl Fn(&Entry) -> bool) {
        let area = self.last_frame.messages;
        let scrollback = &self.conversations[index].scrollback;
        let Some(entry) = scrollback.iter().find(|entry| is_target(entry)) else {
            return;
        };
        self.conversations[index].scroll = self.viewport(index, area).starting_at(entry.id);
    }

    /// Requests `page` for the conversation at `index`, replacing any request in flight. Has no
    /// effect if its history cannot be paged through.
    pub(super) fn request_page(&mut self, index: usize, page: PageSpec) {
        let limit = match page {
            PageSpec::Latest => self.config.history_limit as usize,
            _ => self.page_messages(),
        };
        self.page_serial += 1;
        let c = &mut self.conversations[index];
        let serial = self.page_serial;
        let Some(channel) = c.history_channel().map(str::to_owned) else {
            return;
        };

        if matches!(page, PageSpec::Latest | PageSpec::Around(_)) {
            if c.scrollback.newer.is_some() {
                c.unload();
            }
            c.paging.loaded = false;
        }
        c.paging.loading = Some((page, serial));
        self.send_query(HubQuery::History(PageRequest {
            channel,
            page,
            limit,
            serial,
        }));
    }

    /// Returns a page size at which several pages fit in the scrollback.
    fn page_messages(&self) -> usize {
        PAGE_MESSAGES.min(self.config.scrollback / 4)
    }

    /// Requests the next older or newer page if the view is near that end of the scrollback.
    pub(super) fn prefetch(&mut self, older: bool) {
        let c = self.active();
        if !c.paging.loaded || c.paging.loading.is_some() || self.connection.lost_at.is_some() {
            return;
        }

        let below = c.scroll.entries_below(&c.scrollback);
        let screen = usize::from(self.last_frame.messages.height);
        let (remaining, page) = if older {
            let above = c.scrollback.len().saturating_sub(below + screen);
            (above, c.scrollback.older.map(PageSpec::Before))
        } else {
            (below, c.scrollback.newer.map(PageSpec::After))
        };
        if let Some(page) = page
            && remaining <= self.page_messages() / 2
        {
            self.request_page(self.active_index, page);
        }
    }

    /// Returns the index of the conversation that is waiting for the request with this `serial`,
    /// and the page that it has requested.
    fn find_loading(&self, serial: u64) -> Option<(usize, PageSpec)> {
        let index = self.position(|c| c.paging.loading.is_some_and(|(_, own)| own == serial))?;
        let (page, _) = self.conversations[index].paging.loading?;
        Some((index, page))
    }

    /// Merges a page into the conversation that is waiting for it, and positions its view.
    pub(super) fn handle_page(
        &mut self,
        request: &PageRequest,
        messages: Vec<Message>,
        bounds: PageBounds,
    ) {
        let Some((index, page)) = self.find_loading(request.serial) else {
            return;
        };
        let prepare = |message: Message| {
            let timestamp = parse_timestamp(&message.at);
            (timestamp, self.prepare_message(index, message))
        };
        let messages: Vec<_> = messages.into_iter().map(prepare).collect();
        let has_updates = messages.iter().any(|(_, message)| message.series.is_some());
        self.conversations[index].merge_page(page, messages, bounds);
        if bounds.expired {
            self.conversations[index].scrollback.mark_expired(self.now);
        }

        if let PageSpec::Around(after) = page {
            self.place_unread_separator(index);
            self.scroll_to(index, |entry| entry.message_id() > Some(after));
            self.conversations[index].undrawn = 0;
        }
        // A page of messages that replace each other may leave nothing to scroll through.
        if has_updates && index == self.active_index {
            self.prefetch(matches!(page, PageSpec::Latest | PageSpec::Before(_)));
        }
    }

    /// Handles a page that the hub did not provide, for the given `reason` if it stated one.
    pub(super) fn handle_page_failed(&mut self, serial: u64, reason: Option<&str>) {
        let Some((index, page)) = self.find_loading(serial) else {
            return;
        };
        let c = &mut self.conversations[index];
        c.fail_page();
        let reason = reason.unwrap_or("no reply from the hub");
        let text = format!("history unavailable: {reason}");
        match page {
            PageSpec::Latest | PageSpec::Around(_) => c.push_gap(self.now, text),
            PageSpec::Before(_) | PageSpec::After(_) => self.flash(text),
        }
    }

    /// Returns `true` if the user presumably sees the active conversation, at the position where
    /// it is meant to be read.
    pub(super) fn is_watching(&self) -> bool {
        let is_positioned = !self.opening
            && !matches!(self.active().paging.loading, Some((PageSpec::Around(_), _)));
        self.is_present() && is_positioned
    }

    /// Returns `true` if the terminal has focus and has had input recently, unless the user is away.
    pub(super) fn is_present(&self) -> bool {
        let is_idle = self.now.abs_diff(self.last_input_at) >= IDLE_AFTER_MS;
        self.focused && self.away.is_none() && !is_idle
    }

    /// Marks the messages up to the bottom of the last frame as read. Returns `true` if the unread
    /// count has changed.
    pub(crate) fn mark_frame_read(&mut self) -> bool {
        let c = self.active();
        let unread = c.unread;
        // Seeing later messages, such as a search result, does not make the skipped ones read.
        let has_skipped = !c.has_first_unread() || (c.highlighted.is_some() && !c.is_following());
        if unread == 0 || !self.is_watching() || has_skipped {
            return false;
        }

        let bottom = self.last_frame.bottom_entry();
        if c.is_following() {
            self.active_mut().mark_read();
        } else if let Some(index) = bottom.and_then(|id| c.scrollback.index_of(id)) {
            self.active_mut().mark_read_through(index);
        }
        self.active().unread != unread
    }
}

fn is_unread(entry: &Entry) -> bool {
    entry.message().is_some_and(|message| message.unread)
}
