//! Loss and duplicate detection for a benchmark subscriber.

use super::stamp::Stamp;

/// One subscriber's counts of the messages from each publisher.
#[derive(Debug, Default)]
pub(super) struct Tally {
    publishers: Vec<PublisherTally>,
    /// The index of the publisher that sent the previous message. It likely sent the next one too.
    last_publisher: usize,
    /// The number of messages received in order.
    pub received: u64,
    /// The number of duplicate or out-of-order messages.
    pub repeated: u64,
    /// The number of messages from clients outside the benchmark.
    pub unrelated: u64,
}

#[derive(Debug)]
struct PublisherTally {
    name: String,
    /// The number of messages that the publisher will send.
    total: u64,
    /// The next expected message number.
    next: u64,
}

impl Tally {
    /// Creates a tally from each publisher's name and the number of messages that it will send.
    pub(super) fn new(publishers: impl IntoIterator<Item = (String, u64)>) -> Self {
        let publishers = publishers.into_iter();
        let publishers = publishers
            .map(|(name, total)| PublisherTally {
                name,
                total,
                next: 0,
            })
            .collect();
        Tally {
            publishers,
            ..Tally::default()
        }
    }

    /// Records a message. If it belongs to the benchmark and is in order, returns its publisher's
    /// index and next expected message number.
    pub(super) fn record(&mut self, from: &str, stamp: Option<Stamp>) -> Option<(usize, u64)> {
        let is_sender = |index: &usize| self.publishers.get(*index).is_some_and(|p| p.name == from);
        let index = Some(self.last_publisher)
            .filter(is_sender)
            .or_else(|| self.publishers.iter().position(|p| p.name == from));
        let Some((index, number)) = index.zip(stamp.map(|stamp| stamp.number)) else {
            self.unrelated += 1;
            return None;
        };
        self.last_publisher = index;

        let publisher = &mut self.publishers[index];
        if number < publisher.next {
            self.repeated += 1;
            return None;
        }
        publisher.next = number + 1;
        self.received += 1;
        Some((index, publisher.next))
    }

    /// Returns `true` if the last message of every publisher has arrived.
    pub(super) fn is_complete(&self) -> bool {
        self.publishers.iter().all(|p| p.next >= p.total)
    }

    /// Returns the number of messages not received, including those that may still arrive.
    pub(super) fn missing(&self) -> u64 {
        let total: u64 = self.publishers.iter().map(|p| p.total).sum();
        total.saturating_sub(self.received)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn stamp(number: u64) -> Option<Stamp> {
        Some(Stamp {
            at: Duration::ZERO,
            number,
        })
    }

    #[test]
    fn distinguishes_gaps_duplicates_and_unrelated_messages() {
        let mut tally = Tally::new([("a".to_owned(), 3), ("b".to_owned(), 2)]);
        assert_eq!(tally.record("a", stamp(0)), Some((0, 1)));
        assert_eq!(tally.record("b", stamp(0)), Some((1, 1)));
        assert_eq!(
            tally.record("a", stamp(2)),
            Some((0, 3)),
            "message 1 is skipped"
        );
        assert_eq!(
            tally.record("a", stamp(1)),
            None,
            "message 1 is out of order"
        );
        assert_eq!(tally.record("b", stamp(0)), None);
        assert_eq!(tally.record("c", stamp(1)), None);
        assert_eq!(tally.record("b", None), None);
        assert!(!tally.is_complete());
        assert_eq!(tally.record("b", stamp(1)), Some((1, 2)));
        assert!(tally.is_complete());
        assert_eq!(
            (
                tally.received,
                tally.repeated,
                tally.unrelated,
                tally.missing()
            ),
            (4, 2, 2, 1)
        );
    }
}
