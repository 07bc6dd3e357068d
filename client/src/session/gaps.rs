//! Detects gaps and duplicates from sequence numbers.
//!
//! Sequence numbers are consecutive per channel and *origin*. The origin is the source that
//! assigned the number: the database for durable messages, otherwise a server process.

use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Seq, TRANSIENT_SEQ};
use hubbub_shared::names::direct::is_direct_channel;
use hubbub_shared::names::{HUB_ALERTS, is_inbox, is_system_channel};
use hubbub_shared::protocol::event::Message;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The maximum number of origins tracked per channel. The least recently seen origin is evicted
/// first. The limit is higher than the number of servers in any cluster, because each server
/// restart creates a new origin.
const MAX_ORIGINS: usize = 64;

/// The relation of a message to the earlier messages from its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SeqStatus {
    /// The message is the next in sequence, the first from its origin, or belongs in a [`Hole`].
    /// Transient messages, which have no sequence number, are always in order.
    InOrder,
    /// Preceding messages are missing, and have been recorded as a [`Hole`].
    Hole,
    /// This many preceding messages are lost for good.
    Gap(u64),
    /// The message was already received.
    Duplicate,
}

/// The messages received on one channel.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct SeqTracker {
    /// The most recently seen origin comes first.
    origins: Vec<Received>,
    /// The greatest ID received from an origin that has been evicted since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evicted: Option<MessageId>,
}

/// The messages received from one origin: those in `seqs`, except for the `holes`.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Received {
    origin: Box<str>,
    /// The lowest and the highest sequence number.
    seqs: (Seq, Seq),
    /// The ID of the message with the highest sequence number.
    last_id: Option<MessageId>,
    /// In ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    holes: Vec<Hole>,
}

/// Consecutive messages that were not received, but that the history may have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hole {
    seqs: Range<Seq>,
    /// The ID of the message before the hole.
    pub(crate) after: MessageId,
    /// Whether a read of the history has started since the hole was found.
    #[serde(skip)]
    is_searched: bool,
}

impl Hole {
    fn new(seqs: Range<Seq>, after: MessageId) -> Hole {
        Hole {
            seqs,
            after,
            is_searched: false,
        }
    }

    /// Returns the number of missing messages.
    pub(crate) fn len(&self) -> u64 {
        self.seqs.end.distance_from(self.seqs.start)
    }
}

impl SeqTracker {
    /// Records a message and classifies it. The first message from an origin sets the baseline.
    /// Skipped messages become a hole only if `backfills` is set.
    ///
    /// Durable messages are deduplicated by their position in the database's commit order. Their
    /// sequence numbers are not reliable, because they repeat after the database is restored from a
    /// backup.
    pub(crate) fn record(&mut self, message: &Message, backfills: bool) -> SeqStatus {
        if message.seq == TRANSIENT_SEQ {
            return SeqStatus::InOrder;
        }
        let Some(index) = self.index_of(&message.origin) else {
            self.truncate(MAX_ORIGINS - 1);
            let received = Received {
                origin: message.origin.as_str().into(),
                seqs: (message.seq, message.seq),
                last_id: message.id,
                holes: Vec::new(),
            };
            self.origins.insert(0, received);
            return SeqStatus::InOrder;
        };
        // Messages arrive in batches from one origin, so it is usually at the front already.
        self.origins[..=index].rotate_right(1);
        self.origins[0].record(message, backfills)
    }

    /// Like [`Self::record`], but also accepts a message that precedes the baseline of its origin.
    pub(crate) fn record_late(&mut self, message: &Message) -> SeqStatus {
        if let Some(index) = self.index_of(&message.origin)
            && let Some(id) = message.id
            && message.seq < self.origins[index].seqs.0
            && is_backfilled(message)
        {
            return self.origins[index].prepend(message.seq, id);
        }
        self.record(message, /* backfills */ true)
    }

    /// Records that the first `count` missing messages of `origin` are lost for good.
    pub(crate) fn record_loss(&mut self, origin: &str, mut count: u64) {
        let Some(index) = self.index_of(origin) else {
            return;
        };
        let received = &mut self.origins[index];
        while count > 0 && !received.holes.is_empty() {
            count = count.saturating_sub(received.holes.remove(0).len());
        }
        // The rest follows the last recorded message.
        received.seqs.1 = received.seqs.1.saturating_add(count);
    }

    /// Returns `true` if `message` may have been received from an origin that has been evicted.
    pub(crate) fn may_have_evicted(&self, message: &Message) -> bool {
        message.id <= self.evicted && self.index_of(&message.origin).is_none()
    }

    /// Returns the sequence number of the last message recorded from `origin`.
    pub(crate) fn last_seq(&self, origin: &str) -> Option<Seq> {
        Some(self.origins[self.index_of(origin)?].seqs.1)
    }

    /// Returns the ID of the last message from each origin.
    pub(crate) fn last_ids(&self) -> impl Iterator<Item = MessageId> {
        self.origins.iter().filter_map(|received| received.last_id)
    }

    /// Returns the holes of all origins.
    pub(crate) fn holes(&self) -> impl Iterator<Item = &Hole> {
        self.origins.iter().flat_map(|received| &received.holes)
    }

    /// Marks all holes as searched, and returns the ID after which the earliest one starts.
    pub(crate) fn search_holes(&mut self) -> Option<MessageId> {
        for received in &mut self.origins {
            for hole in &mut received.holes {
                hole.is_searched = true;
            }
        }
        self.holes().map(|hole| hole.after).min()
    }

    /// Removes the searched holes, and returns them with their origins.
    pub(crate) fn take_searched_holes(&mut self) -> Vec<(String, Hole)> {
        let mut taken = Vec::new();
        for Received { origin, holes, .. } in &mut self.origins {
            let holes = holes.extract_if(.., |hole| hole.is_searched);
            taken.extend(holes.map(|hole| (origin.to_string(), hole)));
        }
        taken
    }

    /// Returns the number of tracked origins.
    pub(crate) fn len(&self) -> usize {
        self.origins.len()
    }

    /// Evicts all origins except the most recently seen.
    pub(crate) fn retain_latest(&mut self) {
        self.truncate(1);
        self.origins.shrink_to_fit();
    }

    /// Evicts the origins that have sent nothing after the ID `id`.
    pub(crate) fn evict_until(&mut self, id: MessageId) {
        self.origins.retain(|received| received.last_id > Some(id));
    }

    fn truncate(&mut self, len: usize) {
        for received in self.origins.drain(len.min(self.origins.len())..) {
            self.evicted = self.evicted.max(received.last_id);
        }
    }

    fn index_of(&self, origin: &str) -> Option<usize> {
        let mut origins = self.origins.iter();
        origins.position(|received| *received.origin == *origin)
    }
}

impl Received {
    fn record(&mut self, message: &Message, backfills: bool) -> SeqStatus {
        let position = |id: Option<MessageId>| id?.position();
        let is_old = match (position(self.last_id), position(message.id)) {
            (Some(last_position), Some(position)) => position <= last_position,
            _ => message.seq <= self.seqs.1,
        };
        if is_old {
            return self.fill(message);
        }

        let seqs = self.seqs.1.saturating_add(1)..message.seq;
        let previous_id = std::mem::replace(&mut self.last_id, message.id);
        self.seqs.1 = message.seq;
        if seqs.is_empty() {
            return SeqStatus::InOrder;
        }
        match previous_id {
            Some(after) if backfills && is_backfilled(message) => {
                self.holes.push(Hole::new(seqs, after));
                SeqStatus::Hole
            }
            _ => SeqStatus::Gap(seqs.end - seqs.start),
        }
    }

    /// Removes `message` from its hole. A message that is in none is a duplicate.
    fn fill(&mut self, message: &Message) -> SeqStatus {
        let mut holes = self.holes.iter();
        let index = holes.position(|hole| hole.seqs.contains(&message.seq));
        let (Some(index), Some(id)) = (index, message.id) else {
            return SeqStatus::Duplicate;
        };

        let hole = &self.holes[index];
        let below = Hole {
            seqs: hole.seqs.start..message.seq,
            ..*hole
        };
        let above = Hole {
            seqs: message.seq + 1..hole.seqs.end,
            after: id,
            ..*hole
        };
        let remaining = [below, above].into_iter().filter(|hole| hole.len() > 0);
        self.holes.splice(index..=index, remaining);
        SeqStatus::InOrder
    }

    /// Moves the baseline back to the message `seq`.
    fn prepend(&mut self, seq: Seq, id: MessageId) -> SeqStatus {
        let seqs = seq + 1..self.seqs.0;
        self.seqs.0 = seq;
        if seqs.is_empty() {
            return SeqStatus::InOrder;
        }
        self.holes.insert(0, Hole::new(seqs, id));
        SeqStatus::Hole
    }
}

/// Returns `true` if `message` is of the kind that the client fetches from the history if it was
/// missed. The servers themselves fetch the durable messages that they have missed.
pub(crate) fn is_backfilled(message: &Message) -> bool {
    let is_non_durable = message.id.is_some_and(|id| id.position().is_none());
    let is_stored = message.seq != TRANSIENT_SEQ && !is_inbox(&message.channel);
    // Unlike other system events, an alert about the hub is published by only one server.
    let is_shared = message.channel == HUB_ALERTS || !is_system_event(message);
    is_non_durable && is_stored && is_shared
}

/// Returns `true` for an event on a `$…` channel. Each server publishes these independently, so
/// sequence numbers cannot deduplicate them. Direct conversations are sequenced like other channels.
pub(crate) fn is_system_event(message: &Message) -> bool {
    is_system_channel(&message.channel)
        && !is_direct_channel(&message.channel)
        && message.seq != TRANSIENT_SEQ
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::SeqStatus::{Duplicate, Gap, InOrder};
    use super::*;
    use hubbub_shared::message::id::Hlc;

    fn message(origin: &str, seq: u64) -> Message {
        let hlc = Hlc::new(seq);
        let message = serde_json::json!({
            "channel": "ops", "from": "bob", "seq": seq, "origin": origin, "at": "T",
            "id": MessageId { hlc, server: 1 }, "data": 1,
        });
        serde_json::from_value(message).unwrap()
    }

    fn record(tracker: &mut SeqTracker, origin: &str, seq: u64) -> SeqStatus {
        tracker.record(&message(origin, seq), /* backfills */ false)
    }

    #[test]
    fn first_message_sets_baseline_and_gaps_are_counted() {
        let mut tracker = SeqTracker::default();
        assert_eq!(
            [5, 6, 9, 9, 7, 10].map(|seq| record(&mut tracker, "a-1", seq)),
            [InOrder, InOrder, Gap(2), Duplicate, Duplicate, InOrder]
        );
    }

    #[test]
    fn late_messages_are_accepted_once() {
        let mut tracker = SeqTracker::default();
        let hole = SeqStatus::Hole;
        assert_eq!(
            [5, 9, 7, 7, 3, 3, 4].map(|seq| tracker.record_late(&message("a-1", seq))),
            [InOrder, hole, InOrder, Duplicate, hole, Duplicate, InOrder]
        );
        let missing: Vec<_> = tracker.holes().map(|hole| hole.seqs.clone()).collect();
        assert_eq!(missing, [6, 8].map(|seq| Seq::new(seq)..Seq::new(seq + 1)));
    }

    #[test]
    fn transient_messages_are_neither_duplicates_nor_gaps() {
        let mut tracker = SeqTracker::default();
        assert_eq!(
            [0, 5, 0, 0, 6].map(|seq| record(&mut tracker, "a-1", seq)),
            [InOrder; 5]
        );
    }

    #[test]
    fn origins_are_tracked_independently() {
        let mut tracker = SeqTracker::default();
        assert_eq!(record(&mut tracker, "a-1", 7), InOrder);
        assert_eq!(record(&mut tracker, "b-1", 1), InOrder);
        assert_eq!(record(&mut tracker, "a-1", 8), InOrder);
        assert_eq!(record(&mut tracker, "b-1", 3), Gap(1));
        assert_eq!(record(&mut tracker, "a-2", 1), InOrder);
    }

    #[test]
    fn least_recently_seen_origin_is_evicted() {
        let mut tracker = SeqTracker::default();
        for n in 0..MAX_ORIGINS {
            record(&mut tracker, &n.to_string(), 1);
        }
        record(&mut tracker, "0", 2);
        record(&mut tracker, "one more", 1);
        assert_eq!(tracker.len(), MAX_ORIGINS);
        assert_eq!(record(&mut tracker, "0", 4), Gap(1), "seen recently");
        assert!(tracker.may_have_evicted(&message("1", 1)));
        assert_eq!(record(&mut tracker, "1", 9), InOrder, "evicted");
    }
}
