//! Sends a new subscription the retained messages that it covers. There may be many, so it continues as the client takes them.
//! Each is read from the cache when it is sent. The session defers its live messages until all scans have ended.

use super::filter::{Filter, Parsed};
use super::message::{Delivery, Terms};
use super::queue::Entry;
use super::retained::{Cached, RetainedStore};
use super::session::{Session, STORED};
use hubbub_hub::Batch;
use std::sync::Arc;

/// The retained messages that a subscription has not had yet.
pub struct Scan {
    /// The subscription.
    pub filter: Filter,
    parsed: Parsed,
    /// The lower bound of the channels that are left.
    from: String,
    /// The message of the channel `from`, while the scan waits until that is settled.
    unsettled: Option<Arc<Cached>>,
}

/// The result of [`Scan::step`].
pub enum Step {
    /// There may be more messages.
    More,
    /// The live copy of the next message may be on its way. Step again after [`RetainedStore::catch_up`].
    Unsettled,
    /// There are no more.
    Done,
}

impl Scan {
    /// Starts a scan, unless the subscription lacks no retained messages.
    pub fn new(filter: Filter) -> Option<Scan> {
        let parsed = filter.lacks_retained.then(|| filter.parse())?.ok()?;
        let literal = parsed.pattern.as_str().split('.').take_while(|level| !matches!(*level, "*" | ">"));
        Some(Scan { from: literal.collect::<Vec<_>>().join("."), filter, parsed, unsettled: None })
    }

    /// Examines the next message, and sends it if it matches.
    pub fn step(&mut self, retained: &RetainedStore, session: &Session, batch: &mut Batch) -> Step {
        let Some((channel, mut message)) = retained.next(&self.from) else { return Step::Done };
        let (awaited, number) =
            (self.unsettled.take().filter(|_| *channel == *self.from), self.filter.number);
        batch.worked(STORED / 4);
        if self.parsed.parent.iter().chain([&self.parsed.pattern]).any(|it| it.matches(&channel))
            && !self.filter.excludes(&channel)
            && session.may_read(&channel)
        {
            // In this order, because the live copy may arrive in between.
            let is_settled = retained.is_settled(&message);
            let mut state = session.state.lock();
            let is_wanted = !state.is_superseded(number, &channel);
            if is_wanted && !is_settled {
                let Some(awaited) = awaited else {
                    (self.from, self.unsettled) = (channel.to_string(), Some(message));
                    return Step::Unsettled;
                };
                // It was replaced meanwhile, and the newer one follows as a live message.
                message = awaited;
            }

            if is_wanted && message.expires_ms > batch.now.unix_ms {
                batch.worked(STORED + message.draft.bytes());
                let id = (session.server.hub.channels.history.next_id(batch.now.unix_ms, 1), number);
                let delivery = self.filter.delivery(&Terms::of(message.draft.headers.as_json()));
                let entry = Entry::new(id, Delivery { retain: true, ..delivery });
                session.deliver_now(&mut state, entry, &channel, &message.draft.item(), batch);
            }
        }

        let pattern = &self.parsed.pattern;
        let Some(from) = pattern.is_wild().then(|| seek(pattern.as_str(), &channel)).flatten() else {
            return Step::Done;
        };
        self.from = from;
        Step::More
    }
}

/// Returns a lower bound of the channels after `channel` that a pattern or its parent may match, or `None` if there are none.
///
/// This is a skip scan: it leaves out the subtrees that a walk through a trie would not enter.
fn seek(pattern: &str, channel: &str) -> Option<String> {
    // The slash is the character after the dot.
    let after_subtree = |prefix: &str| prefix.strip_suffix('.').map(|parent| format!("{parent}/"));

    let (mut wanted, mut start) = (pattern.split('.'), 0);
    for level in channel.split('.') {
        let (prefix, rest) = channel.split_at(start);
        match wanted.next() {
            None => return after_subtree(prefix),
            Some(">") => break,
            Some(literal) if literal == "*" || literal == level => start += level.len() + 1,
            Some(literal) => {
                let candidates = [literal.to_owned(), format!("{literal}.")];
                let next = candidates.into_iter().find(|candidate| rest < candidate.as_str());
                return next.map(|next| format!("{prefix}{next}")).or_else(|| after_subtree(prefix));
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
    fn a_scan_skips_the_subtrees_that_cannot_match() {
        let channels = (0..5_000).map(|n| format!("kind{}.device{n}.config", n % 5)).collect();
        assert!(visited("*.device77.>", &channels).len() <= 3 * 5);
    }

    proptest! {
        #[test]
        fn a_scan_skips_no_match(
            pattern in r"((a|b|a-|ab|\*)\.){0,3}(a|b|a-|ab|\*|>)",
            channels in prop::collection::btree_set(r"((a|b|a-|ab)\.){0,3}(a|b|a-|ab)", 0..60),
        ) {
            let parsed = Pattern::parse(&pattern).expect("it is valid");
            let parent = pattern.strip_suffix(".>").map(|it| Pattern::parse(it).expect("it is valid"));
            let matches = |channel: &&String| parent.iter().chain([&parsed]).any(|it| it.matches(channel));
            let found: Vec<_> = visited(&pattern, &channels).into_iter().filter(matches).collect();
            prop_assert_eq!(found, channels.iter().filter(matches).collect::<Vec<_>>());
        }
    }
}
