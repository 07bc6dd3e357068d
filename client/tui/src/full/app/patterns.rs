//! Loads the unread messages of a wildcard conversation. The hub cannot page through a pattern, so
//! they are replayed all at once.

use super::{App, UiEffect};
use crate::full::model::conversation::Conversation;
use crate::full::model::entry::id_before;
use crate::full::model::paging::{PageBounds, PageSpec};
use hubbub_client::{Message, MessageId};
use hubbub_shared::encoding::text::pluralize;
use std::collections::HashSet;

/// Maximum number of unread messages that are replayed.
const MAX_REPLAY: usize = 2_000;

impl App {
    /// Requests the replay for the active wildcard conversation. If it needs none, or has too many
    /// unread messages, marks it as loaded instead.
    pub(super) fn replay_active(&mut self) {
        let now = self.now;
        let limit = self.replay_limit();
        self.page_serial += 1;
        let serial = self.page_serial;
        let c = self.active_mut();
        let Some(pattern) = c.wildcard().cloned() else {
            return;
        };

        let missing = c.unloaded_unread();
        let marker = if c.unread > 0 { c.read.marker } else { None };
        // A conversation that was unloaded long ago may have received any number of messages since.
        let is_recent = c.scrollback.older.is_none() && c.scrollback.len() <= limit;
        let mut starts = Vec::new();
        if is_recent {
            starts.extend(c.paging.replay_from);
        }
        if missing > 0 {
            starts.extend(marker);
        }

        match starts.into_iter().min() {
            Some(since) if c.unread <= limit as u64 => {
                (c.paging.loaded, c.paging.replay_from) = (false, Some(since));
                c.paging.loading =
                    Some((marker.map_or(PageSpec::Latest, PageSpec::Around), serial));
                self.emit(UiEffect::Replay {
                    pattern,
                    since,
                    serial,
                });
            }
            _ => {
                c.paging.loaded = true;
                report_omitted(c, now);
            }
        }
    }

    /// Applies the result of the [`UiEffect::Replay`] with this `serial`.
    pub(crate) fn handle_replayed(&mut self, serial: u64, result: Result<Vec<Message>, String>) {
        // New messages were not counted while the subscription was being replaced, even if the
        // replay has failed or was canceled.
        for c in &mut self.conversations {
            c.sync.stale |= c.wildcard().is_some() && c.synced_channel().is_some();
        }

        let Some((index, page)) = self.find_loading(serial) else {
            return;
        };
        let mut messages = match result {
            Ok(messages) => messages,
            Err(reason) => return self.handle_page_failed(serial, Some(&reason)),
        };
        messages.retain(|message| !self.is_private(&message.channel));

        // Amendments were not received either, so only the replayed copies are current. The replay
        // lacks transient messages, and those that another subscription has received meanwhile.
        let c = &mut self.conversations[index];
        let since = c.paging.replay_from.take();
        let ids: HashSet<MessageId> = messages.iter().filter_map(|message| message.id).collect();
        c.scrollback
            .drop_messages(|id| Some(id) <= since || ids.contains(&id));
        self.apply_page(index, page, messages, PageBounds::default());
        report_omitted(&mut self.conversations[index], self.now);
    }

    /// Drops the stored messages of the conversation at `index`, so that they are fetched again
    /// when it is shown.
    pub(super) fn reload(&mut self, index: usize) {
        let limit = self.replay_limit();
        let c = &mut self.conversations[index];
        let newest = c.scrollback.iter().rev().filter_map(|e| e.message_id());
        let first = newest.take(limit).min().map(id_before);
        let replay_from = match c.paging.replay_from {
            Some(id) if !c.paging.loaded && c.scrollback.len() <= limit => Some(id),
            _ => first,
        };
        c.unload();
        c.paging.replay_from = replay_from;
    }

    /// Returns `true` if `channel` is known to be private. Wildcards never match such a channel.
    pub(super) fn is_private(&self, channel: &str) -> bool {
        let mut all = self.conversations.iter();
        all.any(|c| c.private && c.name() == channel)
    }

    fn replay_limit(&self) -> usize {
        MAX_REPLAY.min(self.config.scrollback / 2)
    }
}

/// Adds a marker for the unread messages that are not loaded, which lets the read marker pass them.
fn report_omitted(conversation: &mut Conversation, now: i64) {
    let omitted = conversation.unloaded_unread();
    conversation.read.omitted = omitted;
    if omitted > 0 {
        let text = format!(
            "{} not shown; /join a single channel to read its history",
            pluralize(omitted, "earlier unread message")
        );
        conversation.scrollback.push_front_gap(now, &text);
    }
}
