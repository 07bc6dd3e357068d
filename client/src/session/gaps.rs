//! Detects gaps and duplicates from sequence numbers.
//!
//! Sequence numbers are consecutive per channel and *origin*. The origin is the source that
//! assigned the number: the database for durable messages, otherwise a server process.

use hubbub_shared::message::id::Position;
use hubbub_shared::message::{Seq, TRANSIENT_SEQ};

/// The maximum number of origins tracked per channel. The least recently seen origin is evicted
/// first. The limit is higher than the number of servers in any cluster, because each server
/// restart creates a new origin.
const MAX_ORIGINS: usize = 64;

/// The relation of a message to the previous message from its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SeqStatus {
    /// The message is the next in sequence, or the first from its origin. Transient messages, which
    /// have no sequence number, are always in order.
    InOrder,
    /// This many preceding messages are missing.
    Gap(u64),
    /// The message was already received.
    Duplicate,
}

/// The last message received from each origin of one channel, most recently seen origin first.
#[derive(Debug, Default)]
pub(crate) struct SeqTracker(Vec<(Box<str>, LastSeen)>);

/// The sequence number of an origin's last message, and its position if the message is durable.
type LastSeen = (Seq, Option<Position>);

impl SeqTracker {
    /// Records a message and classifies it. The first message from an origin sets the baseline.
    ///
    /// Durable messages are deduplicated by their `position` in the database's commit order. Their
    /// sequence numbers are not reliable, because they repeat after the database is restored from a
    /// backup.
    pub(crate) fn record(
        &mut self,
        origin: &str,
        seq: Seq,
        position: Option<Position>,
    ) -> SeqStatus {
        if seq == TRANSIENT_SEQ {
            return SeqStatus::InOrder;
        }
        let Some(index) = self.0.iter().position(|(known, _)| **known == *origin) else {
            self.0.truncate(MAX_ORIGINS - 1);
            self.0.insert(0, (origin.into(), (seq, position)));
            return SeqStatus::InOrder;
        };
        // Messages arrive in batches from one origin, so it is usually at the front already.
        self.0[..=index].rotate_right(1);
        let last = &mut self.0[0].1;
        let is_duplicate = match (last.1, position) {
            (Some(last_position), Some(position)) => position <= last_position,
            _ => seq <= last.0,
        };
        if is_duplicate {
            return SeqStatus::Duplicate;
        }
        let missed = seq.distance_from(last.0 + 1);
        *last = (seq, position);
        if missed == 0 {
            SeqStatus::InOrder
        } else {
            SeqStatus::Gap(missed)
        }
    }

    /// Returns the sequence number of the last message recorded from `origin`.
    pub(crate) fn last_seq(&self, origin: &str) -> Option<Seq> {
        let (_, (seq, _)) = self.0.iter().find(|(known, _)| **known == *origin)?;
        Some(*seq)
    }

    /// Returns the number of tracked origins.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Evicts all origins except the most recently seen.
    pub(crate) fn retain_latest(&mut self) {
        self.0.truncate(1);
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_message_sets_baseline_and_gaps_are_counted() {
        let mut tracker = SeqTracker::default();
        let statuses: Vec<_> = [5, 6, 9, 9, 7, 10]
            .iter()
            .map(|seq| tracker.record("a-1", Seq::new(*seq), None))
            .collect();
        assert_eq!(
            statuses,
            [
                SeqStatus::InOrder,
                SeqStatus::InOrder,
                SeqStatus::Gap(2),
                SeqStatus::Duplicate,
                SeqStatus::Duplicate,
                SeqStatus::InOrder
            ]
        );
    }

    #[test]
    fn transient_messages_are_neither_duplicates_nor_gaps() {
        let mut tracker = SeqTracker::default();
        assert_eq!(
            [0, 5, 0, 0, 6].map(|seq| tracker.record("a-1", Seq::new(seq), None)),
            [SeqStatus::InOrder; 5]
        );
    }

    #[test]
    fn origins_are_tracked_independently() {
        let mut tracker = SeqTracker::default();
        assert_eq!(tracker.record("a-1", Seq::new(7), None), SeqStatus::InOrder);
        assert_eq!(tracker.record("b-1", Seq::new(1), None), SeqStatus::InOrder);
        assert_eq!(tracker.record("a-1", Seq::new(8), None), SeqStatus::InOrder);
        assert_eq!(tracker.record("b-1", Seq::new(3), None), SeqStatus::Gap(1));
        assert_eq!(tracker.record("a-2", Seq::new(1), None), SeqStatus::InOrder);
    }

    #[test]
    fn least_recently_seen_origin_is_evicted() {
        let mut tracker = SeqTracker::default();
        for n in 0..MAX_ORIGINS {
            tracker.record(&n.to_string(), Seq::new(1), None);
        }
        tracker.record("0", Seq::new(2), None);
        tracker.record("one more", Seq::new(1), None);
        assert_eq!(tracker.0.len(), MAX_ORIGINS);
        assert_eq!(
            tracker.record("0", Seq::new(4), None),
            SeqStatus::Gap(1),
            "seen recently"
        );
        assert_eq!(
            tracker.record("1", Seq::new(9), None),
            SeqStatus::InOrder,
            "evicted"
        );
    }
}
