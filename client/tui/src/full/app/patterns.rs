//! Loads the unread messages of a wildcard conversation. The hub cannot page through a pattern, so
//! they are replayed all at once.

use super::{App, Effect};
use crate::full::model::entry::id_before;
use crate::full::model::paging::{Page, PageBounds};
use hubbub_client::Message;
use hubbub_console::render::pluralize;

/// Maximum number of unread messages that are replayed.
const MAX_REPLAY: usize = 2_000;

impl App {
    /// Requests the replay for the active wildcard conversation. If it needs none, or has too many
    /// unread messages, marks it as loaded instead.
    pub(super) fn replay_active(&mut self) {
        let (now, limit) = (self.now, self.replay_limit());
        self.page_serial += 1;
        let serial = self.page_serial;
        let c = self.active_mut();
        let Some(pattern) = c.wildcard().cloned() else {
            return;
        };

        let loaded = c.scrollback.messages_mut().filter(|m| m.unread).count();
        let missing = c.unread.saturating_sub(loaded as u64);
        let marker = c.read.marker.filter(|_| c.unread > 0);
        // A conversation that was unloaded long ago may have received any number of messages since.
        let is_recent = c.scrollback.older.is_none() && c.scrollback.len() <= limit;
        let reloaded = c.paging.replay_from.filter(|_| is_recent);
        let since = reloaded.into_iter().chain(marker.filter(|_| missing > 0));

        match since.min().filter(|_| c.unread <= limit as u64) {
            Some(since) => {
                c.paging.loading = Some((marker.map_or(Page::Latest, Page::Around), serial));
                self.emit(Effect::Replay {
                    pattern,
                    since,
                    serial,
                });
            }
            None => {
                c.paging.loaded = true;
                if missing > 0 {
                    let text = format!(
                        "{} not shown; /join a single channel to read its history",
                        pluralize(missing, "earlier unread message")
                    );
                    c.scrollback.push_front_gap(now, &text);
                }
            }
        }
    }

    /// Applies the result of the [`Effect::Replay`] with this `serial`.
    pub(crate) fn handle_replayed(&mut self, serial: u64, result: Result<Vec<Message>, String>) {
        let Some((index, page)) = self.find_loading(serial) else {
            return;
        };
        let mut messages = match result {
            Ok(messages) => messages,
            Err(reason) => return self.handle_page_failed(serial, Some(&reason)),
        };
        messages.retain(|message| !self.is_private(&message.channel));

        let c = &mut self.conversations[index];
        // While the subscription was being replaced, amendments were not received and new messages
        // were not counted.
        c.scrollback.drop_stored();
        c.sync.stale = c.synced_channel().is_some();
        self.apply_page(index, page, messages, PageBounds::default());
    }

    /// Drops the stored messages of the conversation at `index`, so that they are fetched again
    /// when it is shown.
    pub(super) fn reload(&mut self, index: usize) {
        let limit = self.replay_limit();
        let c = &mut self.conversations[index];
        let newest = c.scrollback.iter().rev().filter_map(|e| e.message_id());
        let first = newest.take(limit).min().map(id_before);
        let replay_from = c.paging.replay_from.filter(|_| !c.paging.loaded);
        let replay_from = replay_from.filter(|_| c.scrollback.len() <= limit);
        c.unload();
        c.paging.replay_from = replay_from.or(first);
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
