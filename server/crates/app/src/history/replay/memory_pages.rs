//! Pagination of this server's in-memory messages, for replay.
//!
//! A page of the cache usually reaches further than the page of the database that it is merged with,
//! so it is reused for as many pages as possible.

use crate::history::cache_scan::{CacheScan, PAGE_MESSAGES};
use crate::history::page::HistoryPage;
use hubbub_broker::quota::memory;
use hubbub_broker::{Broker, TurnContext};
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::names::Pattern;

/// The maximum number of channels that one scan merges. Freeing its state takes a few milliseconds.
const MAX_CHANNELS: usize = 200_000;

/// A cursor over the messages in memory.
#[derive(Default)]
pub(crate) struct MemoryPages {
    scan: Option<CacheScan>,
    /// Whether the scan has yielded in the middle of a page.
    is_scanning: bool,
    /// The last page of the scan.
    collected: HistoryPage,
    /// `collected` contains every message up to this time, which is a value of the hybrid logical
    /// clock (HLC) in message ids.
    scanned_until: Hlc,
    /// The HLC value after which the previously returned page started.
    last_page_start: Hlc,
}

impl MemoryPages {
    /// Returns the next page after `hlc`, or `None` if the turn has used up its budget. In that
    /// case, call this again with the same arguments.
    ///
    /// If the page's `until` is `None`, it is the last page. It then includes every message that
    /// was published before the page was first requested.
    pub(crate) fn page_after(
        &mut self,
        patterns: &[Pattern],
        hlc: Hlc,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> Option<HistoryPage> {
        let is_advancing = self.last_page_start < hlc;
        let is_reused = !self.is_scanning && is_advancing && hlc < self.scanned_until;
        if !is_reused {
            if !self.is_scanning {
                self.scan.take_if(|scan| !is_advancing || hlc >= scan.end());
            }
            let scan = self.scan.get_or_insert_with(|| {
                CacheScan::new(patterns.to_vec(), hlc, MAX_CHANNELS, broker, turn)
            });

            self.is_scanning = true;
            self.collected = scan.next_page(hlc, broker, turn)?;
            self.is_scanning = false;
            self.collected
                .truncate(usize::MAX, memory::fair_share() / 2);
            let until = self.collected.until.map_or(Hlc::MAX, |until| until.hlc);
            self.scanned_until = until.min(scan.end());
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
        let mut page = HistoryPage {
            messages: messages.iter().take(PAGE_MESSAGES + 1).cloned().collect(),
            ..HistoryPage::default()
        };
        page.truncate(PAGE_MESSAGES, usize::MAX);
        let rest = HistoryPage {
            until,
            evicted: std::mem::take(&mut self.collected.evicted),
            ..HistoryPage::default()
        };
        Some(HistoryPage::merge([page, rest]))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_broker::{DeliveryScope, Item, Now, Publisher};
    use hubbub_shared::encoding::Payload;
    use hubbub_shared::protocol::limits::Limits;

    fn broker() -> Broker {
        Broker::new(
            "alpha",
            "alpha-1",
            Limits::default(),
            Default::default(),
            Vec::new(),
        )
    }

    /// Publishes `count` messages of `size` bytes to `channels` channels in turn. Returns their ids.
    fn publish(
        broker: &Broker,
        now: Now,
        count: usize,
        channels: usize,
        size: usize,
    ) -> Vec<MessageId> {
        let text = "x".repeat(size);
        let items = [Item::new(Payload::Text(&text))];
        let publisher = Publisher::named("ann", DeliveryScope::Cluster);
        let publish_one = |n| {
            let manager = &broker.channels;
            let mut turn = TurnContext::new(now);
            let channel = manager.open(&format!("c.{}", n % channels), now).unwrap();
            let outcome = manager.publish(&channel, &publisher, &items, "alpha-1", &mut turn);
            outcome.unwrap().outcome.first_id
        };
        (0..count).map(publish_one).collect()
    }

    /// Returns the ids of all messages after `hlc`, and the work that reading them was charged.
    fn replay(broker: &Broker, mut hlc: Hlc) -> (Vec<MessageId>, usize) {
        let patterns = [Pattern::parse("c.>").unwrap()];
        let mut pages = MemoryPages::default();
        let mut ids = Vec::new();
        let mut work = 0;
        loop {
            let mut turn = TurnContext::new(Now::read());
            let page = pages.page_after(&patterns, hlc, broker, &mut turn);
            work += turn.work();
            let Some(page) = page else { continue };
            ids.extend(page.messages.iter().filter_map(|message| message.id));
            let Some(until) = page.until else {
                return (ids, work);
            };
            hlc = until.hlc;
        }
    }

    #[test]
    fn replay_skips_silent_channels() {
        let work = |silent| {
            let broker = broker();
            let mut now = Now::read();
            publish(&broker, now, silent, silent, 1);
            now.wall = now.wall.add_ms(60_000);
            let published = publish(&broker, now, 10, 10, 1);
            let (replayed, work) = replay(&broker, published[0].hlc - 1);
            assert_eq!(replayed, published);
            work
        };
        assert!(work(20_000) < 2 * work(2_000));
    }

    #[test]
    fn message_published_during_a_scan_overtakes_no_other() {
        let broker = broker();
        let patterns = [Pattern::parse("c.>").unwrap()];
        let mut published = publish(&broker, Now::read(), 1, 1, 1);
        let mut pages = MemoryPages::default();
        let mut turn = TurnContext::new(Now::read());
        turn.consume_budget(usize::MAX);
        assert!(
            pages
                .page_after(&patterns, Hlc::ZERO, &broker, &mut turn)
                .is_none()
        );

        // The second of these goes to a new channel, and the third to the old one.
        published.extend(publish(&broker, Now::read(), 3, 2, 1));
        let mut turn = TurnContext::new(Now::read());
        let page = pages
            .page_after(&patterns, Hlc::ZERO, &broker, &mut turn)
            .unwrap();
        let ids: Vec<_> = page.messages.iter().filter_map(|m| m.id).collect();
        assert!(!ids.is_empty() && published.starts_with(&ids), "{ids:?}");
    }

    #[test]
    fn later_pages_read_only_their_own_channels() {
        let broker = broker();
        let count = 40_000;
        let size = 500;
        let published = publish(&broker, Now::read(), count, count / 2, size);

        let (replayed, work) = replay(&broker, Hlc::ZERO);
        assert_eq!(replayed, published);
        // Converting a message is charged its size. Reading every channel for every page would more
        // than double the total.
        assert!(work / count < 3 * size, "{}", work / count);
    }
}
