//! A record of processed messages, from which a later process can resume.

use crate::client::since::Since;
use crate::client::subscription::Subscription;
use crate::events::Gap;
use crate::session::gaps::SeqTracker;
use hubbub_shared::message::TRANSIENT_SEQ;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::event::Message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of (channel, origin) pairs that are retained. The least recently active pairs are
/// evicted, and duplicates and gaps are no longer detected for them.
const MAX_ORIGINS: usize = 1000;
/// The number of new pairs between two evictions.
const EVICTION_INTERVAL: usize = 256;

/// The messages of a subscription that a program has processed. Serialize it, and pass it to
/// [`Client::resume`](crate::Client::resume) after a restart.
///
/// Unlike a [`Cursor`](crate::Cursor), it also knows which earlier messages are still missing.
/// Record messages and gaps in the order in which the subscription yields them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Progress {
    /// The point after the newest message.
    pub(crate) since: Since,
    /// The point before which nothing is missing, except what `channels` lists. It defaults to
    /// `since`, which is all that the checkpoints of version 0.5 have.
    horizon: Option<Since>,
    #[serde(default)]
    pub(crate) channels: BTreeMap<String, SeqTracker>,
    /// The number of pairs that this process has added.
    #[serde(skip)]
    added: usize,
}

impl Progress {
    /// Creates the progress of a subscription that starts at `since`.
    pub fn new(since: impl Into<Since>) -> Progress {
        Progress {
            since: since.into().to_absolute(),
            horizon: None,
            channels: BTreeMap::new(),
            added: 0,
        }
    }

    /// Records that `message` has been processed.
    pub fn record(&mut self, message: &Message) {
        self.horizon = Some(self.horizon());
        if let Some(id) = message.id {
            self.since = self.since.advance(id);
        }
        if message.seq == TRANSIENT_SEQ {
            return;
        }

        let tracker = match self.channels.get_mut(&message.channel) {
            Some(tracker) => tracker,
            None => self.channels.entry(message.channel.clone()).or_default(),
        };
        let is_new_origin = tracker.last_seq(&message.origin).is_none();
        tracker.record_late(message);
        if is_new_origin {
            if self.added.is_multiple_of(EVICTION_INTERVAL) {
                self.evict();
            }
            self.added += 1;
        }
    }

    /// Records that `gap` has been reported, so that it is not reported again.
    pub fn record_gap(&mut self, gap: &Gap) {
        if let Some(tracker) = self.channels.get_mut(&gap.channel) {
            tracker.record_loss(&gap.origin, gap.missed);
        }
    }

    /// Shortens the part of the history that [`Client::resume`](crate::Client::resume) searches for
    /// missed messages. Call it only when everything that `subscription` has yielded is recorded.
    ///
    /// Returns `false`, and has no effect, if the subscription has yet to yield stored messages.
    pub fn catch_up(&mut self, subscription: &Subscription) -> bool {
        let Some(horizon) = subscription.horizon() else {
            return false;
        };
        self.advance_horizon(horizon);
        true
    }

    pub(crate) fn horizon(&self) -> Since {
        self.horizon.unwrap_or(self.since)
    }

    fn advance_horizon(&mut self, to: Since) {
        if let Some(cursor) = to.cursor()
            && self.horizon().precedes(cursor.id)
        {
            self.horizon = Some(cursor.id.into());
        }
    }

    /// Evicts all but the [`MAX_ORIGINS`] most recently active pairs.
    fn evict(&mut self) {
        let trackers = self.channels.values();
        let mut ids: Vec<MessageId> = trackers.flat_map(SeqTracker::last_ids).collect();
        ids.sort_unstable();
        let Some(&newest_evicted) = ids.iter().nth_back(MAX_ORIGINS) else {
            return;
        };

        self.channels.retain(|_, tracker| {
            tracker.evict_until(newest_evicted);
            tracker.len() > 0
        });
        // The evicted messages would otherwise appear to have been missed.
        self.advance_horizon(newest_evicted.into());
    }
}
