//! A record of processed messages, from which a later process can resume.

use crate::client::since::Since;
use crate::events::Gap;
use crate::session::backfill::Backfill;
use crate::session::gaps::SeqTracker;
use hubbub_shared::message::TRANSIENT_SEQ;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::event::Message;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of (channel, origin) pairs that are retained. The least recently active pairs are
/// evicted, and duplicates and gaps are no longer detected for them.
const MAX_ORIGINS: usize = 1000;
/// The number of new pairs between two evictions.
const EVICTION_INTERVAL: usize = 256;

/// The messages of a subscription that a program has processed. Serialize it, and pass it to
/// [`Client::resume`](crate::Client::resume) after a restart.
///
/// Unlike a [`Cursor`], it also knows which earlier messages are still missing.
/// Record messages and gaps in the order in which the subscription yields them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Progress {
    /// The point after the newest message.
    pub(crate) since: Since,
    /// The point before which nothing is missing, except what `channels` lists. It defaults to
    /// `since`, which is all that the checkpoints of version 0.5 have.
    horizon: Option<Since>,
    /// The point from which `channels` lists all processed messages. It defaults to `horizon`.
    floor: Option<Since>,
    /// The patterns that `horizon` applies to, once they are known.
    patterns: Option<BTreeSet<String>>,
    #[serde(default)]
    pub(crate) channels: BTreeMap<String, SeqTracker>,
    /// The number of pairs that this process has added.
    #[serde(skip)]
    added: usize,
}

/// The state of a subscription that has yielded every stored message.
#[derive(Debug)]
pub(crate) struct Settled {
    pub patterns: BTreeSet<String>,
    /// The point from which the subscription has a record of its messages.
    pub floor: Since,
    /// The point before which nothing is missing.
    pub horizon: Since,
    /// The greatest ID that the subscription has reached.
    pub latest: MessageId,
}

impl Progress {
    /// Creates the progress of a subscription that starts at `since`.
    pub fn new(since: impl Into<Since>) -> Progress {
        Progress {
            since: since.into().to_absolute(),
            horizon: None,
            floor: None,
            patterns: None,
            channels: BTreeMap::new(),
            added: 0,
        }
    }

    /// Returns the point after the newest message.
    pub fn since(&self) -> Since {
        self.since
    }

    /// Records that `message` has been processed.
    pub fn record(&mut self, message: &Message) {
        self.fix_defaults();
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

    /// Implements [`Progress::catch_up`].
    pub(crate) fn settle(&mut self, settled: Settled) {
        self.fix_defaults();
        self.floor = Some(later(self.floor(), settled.floor));
        self.horizon = Some(later(self.horizon(), settled.horizon));
        self.patterns = Some(settled.patterns);
        // Otherwise, the replay of a quiet channel would warn of the same crash in every run.
        if let Some(cursor) = self.since.cursor() {
            let id = cursor.id.max(settled.latest);
            self.since = Cursor { id, ..cursor }.into();
        }
    }

    /// Returns the state in which a subscription to `patterns` resumes its search for missed messages.
    pub(crate) fn to_backfill(&self, patterns: &[Pattern]) -> Backfill {
        let is_new = |pattern: &Pattern| {
            let known = self.patterns.as_ref();
            known.is_some_and(|known| !known.contains(&pattern.to_string()))
        };
        // All earlier messages of a new pattern would appear to have been missed.
        if patterns.iter().any(is_new) {
            return Backfill::new(self.since);
        }
        Backfill::resume(self.floor(), self.horizon())
    }

    fn horizon(&self) -> Since {
        self.horizon.unwrap_or(self.since)
    }

    fn floor(&self) -> Since {
        self.floor.unwrap_or(self.horizon())
    }

    /// Keeps the horizon and the floor from following `since`. Call this before that advances.
    fn fix_defaults(&mut self) {
        self.floor = Some(self.floor());
        self.horizon = Some(self.horizon());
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
        self.floor = Some(later(self.floor(), newest_evicted.into()));
        self.horizon = Some(later(self.horizon(), newest_evicted.into()));
    }
}

/// Returns `candidate` if it is a message ID after `current`, and otherwise `current`.
fn later(current: Since, candidate: Since) -> Since {
    match candidate.cursor() {
        Some(cursor) if current.precedes(cursor.id) => cursor.id.into(),
        _ => current,
    }
}
