//! Pages through the messages that this server has in memory, for a replay.
//!
//! Collecting them visits every channel that a pattern covers, so one collection serves as many pages as it can.

use crate::cluster::lists::{self, Listing, PAGE};
use crate::services::{Page, Services};
use hubbub_hub::{memory, Batch, Hub};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;

/// A cursor over the messages in memory.
#[derive(Default)]
pub struct MemoryPages {
    /// The collection in progress.
    listing: Option<Listing<Page>>,
    /// The last collection.
    collected: Page,
    /// The place up to which it is complete.
    until: u64,
    /// The place after which the last page started.
    after: u64,
}

impl MemoryPages {
    /// Returns the first messages after a place, or `None` if the batch became long: call it again with the same arguments.
    ///
    /// A page without `until` includes everything that was published before the first call for it.
    pub fn after(
        &mut self,
        patterns: &[Pattern],
        place: u64,
        hub: &Hub,
        services: &Services,
        batch: &mut Batch,
    ) -> Option<Page> {
        let is_reused = self.listing.is_none() && self.after < place && place < self.until;
        if !is_reused {
            let listing = self.listing.get_or_insert_with(|| {
                self.until = hub.channels.history.next_id(batch.now.unix_ms, 1).place;
                lists::after(patterns.to_vec(), place)
            });
            self.collected = listing(hub, services, batch)?.unwrap_or_default();
            self.collected.cut(usize::MAX, memory::share() / 2);
            self.until = self.collected.until.map_or(self.until, |until| self.until.min(until.place));
            self.listing = None;
        }
        self.after = place;

        let messages = &mut self.collected.messages;
        messages.drain(..messages.partition_point(|message| message.id.is_none_or(|id| id.place <= place)));
        let complete = MessageId { place: self.until, server: u16::MAX };
        let until = if is_reused { Some(complete) } else { self.collected.until };
        let mut page =
            Page { messages: messages.iter().take(PAGE + 1).cloned().collect(), ..Page::default() };
        page.cut(PAGE, usize::MAX);
        Some(Page::join([
            page,
            Page { until, evicted: std::mem::take(&mut self.collected.evicted), ..Page::default() },
        ]))
    }
}
