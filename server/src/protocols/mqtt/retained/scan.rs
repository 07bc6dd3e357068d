//! Incremental delivery of retained messages to a new subscription.
//!
//! A scan advances only as fast as the client receives, and reads each message from the cache when
//! it is sent. The session defers live messages until all of its scans are complete.

use super::{RetainedMessage, RetainedStore};
use crate::protocols::mqtt::codec::message::{Delivery, MessageAttributes};
use crate::protocols::mqtt::filter::{ParsedFilter, TopicFilter};
use crate::protocols::mqtt::queue::QueueEntry;
use crate::protocols::mqtt::session::{MESSAGE_COST, Session};
use hubbub_hub::TurnContext;
use std::sync::Arc;

/// A cursor over the retained messages that a subscription has yet to receive.
pub(crate) struct RetainedScan {
    pub filter: TopicFilter,
    parsed: ParsedFilter,
    /// The inclusive lower bound of the remaining channels.
    cursor: String,
    /// The message at `cursor`, while the scan waits to find out whether the subscription receives
    /// it as a live message instead.
    unsettled: Option<Arc<RetainedMessage>>,
}

/// The result of [`RetainedScan::step`].
pub(crate) enum ScanStep {
    /// There may be more messages.
    More,
    /// The next message may also be on its way as a live message. Call [`RetainedStore::catch_up`],
    /// then step again.
    NeedsCatchUp,
    /// The scan is complete.
    Done,
}

impl RetainedScan {
    /// Starts a scan. Returns `None` if the subscription has no retained messages pending.
    pub(crate) fn new(filter: TopicFilter) -> Option<RetainedScan> {
        let parsed = filter.retained_pending.then(|| filter.parse())?.ok()?;
        let literal_prefix = parsed
            .pattern
            .as_str()
            .split('.')
            .take_while(|level| !matches!(*level, "*" | ">"));
        Some(RetainedScan {
            cursor: literal_prefix.collect::<Vec<_>>().join("."),
            filter,
            parsed,
            unsettled: None,
        })
    }

    /// Examines the next message, and sends it if it matches.
    pub(crate) fn step(
        &mut self,
        retained: &RetainedStore,
        session: &Session,
        turn: &mut TurnContext,
    ) -> ScanStep {
        let Some((channel, mut message)) = retained.first_from(&self.cursor) else {
            return ScanStep::Done;
        };
        let awaited = self.unsettled.take().filter(|_| *channel == *self.cursor);
        let number = self.filter.number;
        turn.consume_budget(MESSAGE_COST / 4);
        if self
            .parsed
            .parent
            .iter()
            .chain([&self.parsed.pattern])
            .any(|pattern| session.server.access.private.matches(pattern, &channel))
            && !self.filter.excludes(&channel)
            && session.can_read(&channel)
        {
            // Check `is_settled` before `is_superseded`. In the other order, the live message could
            // arrive between the two checks and be sent twice.
            let is_settled = retained.is_settled(&message);
            let mut state = session.state.lock();
            let should_send = !state.is_superseded(number, &channel);
            if should_send && !is_settled {
                let Some(awaited) = awaited else {
                    self.cursor = channel.to_string();
                    self.unsettled = Some(message);
                    return ScanStep::NeedsCatchUp;
                };
                // The cached message was replaced during the wait. Send the old one, because its
                // replacement will follow as a live message.
                message = awaited;
            }

            if should_send && message.expires_ms > turn.now.unix_ms {
                turn.consume_budget(MESSAGE_COST + message.content.byte_len());
                let id = (
                    session
                        .server
                        .hub
                        .channels
                        .history
                        .next_id(turn.now.unix_ms, 1),
                    number,
                );
                let delivery = self.filter.delivery(&MessageAttributes::from_headers(
                    message.content.headers.as_json(),
                ));
                let entry = QueueEntry::new(
                    id,
                    Delivery {
                        retain: true,
                        ..delivery
                    },
                );
                session.deliver_now(&mut state, entry, &channel, &message.content.item(), turn);
            }
        }

        let pattern = &self.parsed.pattern;
        let Some(cursor) = pattern
            .has_wildcards()
            .then(|| seek(pattern.as_str(), &channel))
            .flatten()
        else {
            return ScanStep::Done;
        };
        self.cursor = cursor;
        ScanStep::More
    }
}

/// Returns a lower bound for the next channel after `channel` that `pattern` can match, or `None`
/// if there is none. A pattern such as `a.>` is taken to match `a` as well.
///
/// This is a skip scan: it jumps over the subtrees that a trie traversal would not enter.
fn seek(pattern: &str, channel: &str) -> Option<String> {
    // `/` is the ASCII successor of `.`.
    let after_subtree = |prefix: &str| prefix.strip_suffix('.').map(|parent| format!("{parent}/"));

    let (mut pattern_levels, mut start) = (pattern.split('.'), 0);
    for level in channel.split('.') {
        let (prefix, rest) = channel.split_at(start);
        match pattern_levels.next() {
            None => return after_subtree(prefix),
            Some(">") => break,
            Some(literal) if literal == "*" || literal == level => start += level.len() + 1,
            Some(literal) => {
                let candidates = [literal.to_owned(), format!("{literal}.")];
                let next = candidates
                    .into_iter()
                    .find(|candidate| rest < candidate.as_str());
                return next
                    .map(|next| format!("{prefix}{next}"))
                    .or_else(|| after_subtree(prefix));
            }
        }
    }
    Some(format!("{channel}\0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::names::Pattern;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn visited<'a>(pattern: &str, channels: &'a BTreeSet<String>) -> Vec<&'a String> {
        let next = |channel: &&'a String| channels.range(seek(pattern, channel)?..).next();
        std::iter::successors(channels.first(), next).collect()
    }

    #[test]
    fn seek_skips_subtrees_that_cannot_match() {
        let channels = (0..5_000)
            .map(|n| format!("kind{}.device{n}.config", n % 5))
            .collect();
        assert!(visited("*.device77.>", &channels).len() <= 3 * 5);
    }

    proptest! {
        #[test]
        fn seek_visits_every_match(
            pattern in r"((a|b|a-|ab|\*)\.){0,3}(a|b|a-|ab|\*|>)",
            channels in prop::collection::btree_set(r"((a|b|a-|ab)\.){0,3}(a|b|a-|ab)", 0..60),
        ) {
            let parsed = Pattern::parse(&pattern).expect("valid pattern");
            let parent = pattern
                .strip_suffix(".>")
                .map(|parent| Pattern::parse(parent).expect("valid pattern"));
            let matches = |channel: &&String| {
                parent.iter().chain([&parsed]).any(|candidate| candidate.matches(channel))
            };
            let found: Vec<_> = visited(&pattern, &channels).into_iter().filter(matches).collect();
            prop_assert_eq!(found, channels.iter().filter(matches).collect::<Vec<_>>());
        }
    }
}
