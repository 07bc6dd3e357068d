//! Finds gaps: remembers the last `seq` of each origin of one channel. It does no I/O.

use hubbub_shared::message::TRANSIENT_SEQ;

/// How many origins are remembered per channel. Beyond that, the one that was silent for longest is forgotten. A
/// guess: more servers than a cluster has, and a restarted server is a new origin.
const MAX_ORIGINS: usize = 64;

/// What a `seq` says about the messages before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    /// It is the next one, the first of its origin, or transient.
    Next,
    /// So many messages before it are missing.
    After(u64),
    /// It was received before.
    Again,
}

/// The origins of one channel, the latest one first.
#[derive(Debug, Default)]
pub(crate) struct Origins(Vec<(Box<str>, Last)>);

/// The `seq` of the last message of an origin, and its position if it is durable.
type Last = (u64, Option<u64>);

impl Origins {
    /// Records a message. The first one of an origin sets the start.
    ///
    /// A durable message is recognised by its `position`, because `seq` repeats after the database is restored from a backup.
    pub(crate) fn see(&mut self, origin: &str, seq: u64, position: Option<u64>) -> Seen {
        if seq == TRANSIENT_SEQ {
            return Seen::Next;
        }
        let Some(at) = self.0.iter().position(|(known, _)| **known == *origin) else {
            self.0.truncate(MAX_ORIGINS - 1);
            self.0.insert(0, (origin.into(), (seq, position)));
            return Seen::Next;
        };
        // Messages come in runs from one origin, so it is usually in front already.
        self.0[..=at].rotate_right(1);
        let last = &mut self.0[0].1;
        if last.1.zip(position).map_or(seq <= last.0, |(last, position)| position <= last) {
            return Seen::Again;
        }
        let missed = seq.saturating_sub(last.0 + 1);
        *last = (seq, position);
        if missed == 0 {
            Seen::Next
        } else {
            Seen::After(missed)
        }
    }

    /// How many origins are remembered.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Forgets all origins but the latest.
    pub(crate) fn keep_last(&mut self) {
        self.0.truncate(1);
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_message_sets_the_start_and_gaps_are_counted() {
        let mut origins = Origins::default();
        let seen: Vec<_> = [5, 6, 9, 9, 7, 10].iter().map(|seq| origins.see("a-1", *seq, None)).collect();
        assert_eq!(seen, [Seen::Next, Seen::Next, Seen::After(2), Seen::Again, Seen::Again, Seen::Next]);
    }

    #[test]
    fn transient_messages_are_neither_repeats_nor_gaps() {
        let mut origins = Origins::default();
        assert_eq!([0, 5, 0, 0, 6].map(|seq| origins.see("a-1", seq, None)), [Seen::Next; 5]);
    }

    #[test]
    fn each_origin_has_its_own_count() {
        let mut origins = Origins::default();
        assert_eq!(origins.see("a-1", 7, None), Seen::Next);
        assert_eq!(origins.see("b-1", 1, None), Seen::Next);
        assert_eq!(origins.see("a-1", 8, None), Seen::Next);
        assert_eq!(origins.see("b-1", 3, None), Seen::After(1));
        assert_eq!(origins.see("a-2", 1, None), Seen::Next);
    }

    #[test]
    fn the_table_is_bounded_and_forgets_silent_origins_first() {
        let mut origins = Origins::default();
        for n in 0..MAX_ORIGINS {
            origins.see(&n.to_string(), 1, None);
        }
        origins.see("0", 2, None);
        origins.see("one more", 1, None);
        assert_eq!(origins.0.len(), MAX_ORIGINS);
        assert_eq!(origins.see("0", 4, None), Seen::After(1), "seen recently");
        assert_eq!(origins.see("1", 9, None), Seen::Next, "forgotten");
    }
}
