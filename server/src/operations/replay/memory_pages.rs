//! Pagination of this server's in-memory messages, for replay.
//!
//! Scanning is expensive, because it visits every channel that matches a pattern. The result of one
//! scan is therefore reused for as many pages as possible.

use crate::cluster::rpc::lists::{self, Listing, PAGE_MESSAGES};
use crate::services::{Page, Services};
use hubbub_hub::quota::memory;
use hubbub_hub::{Hub, TurnContext};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;

/// A cursor over the messages in memory.
#[derive(Default)]
pub(crate) struct MemoryPages {
    /// The scan in progress.
    listing: Option<Listing<Page>>,
    /// The result of the last scan.
    collected: Page,
    /// `collected` contains every message up to this time, which is a value of the hybrid logical
    /// clock (HLC) in message ids.
    scanned_until: u64,
    /// The HLC value after which the previously returned page started.
    last_page_start: u64,
}

impl MemoryPages {
    /// Returns the next page after `hlc`, or `None` if the turn (one scheduling slice of a
    /// connection) has used up its budget. In that case, call this again with the same arguments.
    ///
    /// If the page's `until` is `None`, it is the last page. It then includes every message that
    /// was published before the page was first requested.
    pub(crate) fn page_after(
        &mut self,
        patterns: &[Pattern],
        hlc: u64,
        hub: &Hub,
        services: &Services,
        turn: &mut TurnContext,
    ) -> Option<Page> {
        let is_reused =
            self.listing.is_none() && self.last_page_start < hlc && hlc < self.scanned_until;
        if !is_reused {
            let listing = self.listing.get_or_insert_with(|| {
                self.scanned_until = hub.channels.history.next_id(turn.now.unix_ms, 1).hlc;
                lists::messages_after(patterns.to_vec(), hlc)
            });
            self.collected = listing(hub, services, turn)?.unwrap_or_default();
            self.collected
                .truncate(usize::MAX, memory::fair_share() / 2);
            self.scanned_until = self.collected.until.map_or(self.scanned_until, |until| {
                self.scanned_until.min(until.hlc)
            });
            self.listing = None;
        }
        self.last_page_start = hlc;

        let messages = &mut self.collected.messages;
        messages
            .drain(..messages.partition_point(|message| message.id.is_none_or(|id| id.hlc <= hlc)));
        let scan_end = MessageId {
            hlc: self.scanned_until,
            server: u16::MAX,
        };
        let until = if is_reused {
            Some(scan_end)
        } else {
            self.collected.until
        };
        let mut page = Page {
            messages: messages.iter().take(PAGE_MESSAGES + 1).cloned().collect(),
            ..Page::default()
        };
        page.truncate(PAGE_MESSAGES, usize::MAX);
        Some(Page::merge([
            page,
            Page {
                until,
                evicted: std::mem::take(&mut self.collected.evicted),
                ..Page::default()
            },
        ]))
    }
}
