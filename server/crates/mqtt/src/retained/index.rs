//! Finds the retained messages that match a pattern, without visiting the others.
//!
//! A sorted map serves the literal levels before a pattern's first wildcard. For the levels after
//! it, an inverted index lists the channels that have a given token at a given level. A
//! [`PatternCursor`] intersects these posting lists by leapfrogging. Unlike a trie traversal, it
//! therefore need not visit every token that a wildcard stands for.

use hubbub_shared::names::Pattern;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::sync::Arc;

/// The estimated memory of one posting in bytes, including the free space of its B-tree node.
const POSTING_BYTES: usize = 48;

/// The hash of a property of a channel name. A collision only adds candidates to a search.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NameTerm(u64);

impl NameTerm {
    /// The term of the names that have `token` at the zero-based `level`.
    fn token(level: usize, token: &str) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one((level, token)))
    }

    /// The term of the names that have exactly `levels` levels.
    fn depth(levels: usize) -> Self {
        Self::token(levels, "")
    }

    /// Returns the terms of a channel. The first level has none, because no wildcard precedes it.
    fn all_of(channel: &str) -> impl Iterator<Item = NameTerm> {
        let tokens = channel.split('.').enumerate().skip(1);
        tokens
            .map(|(level, token)| Self::token(level, token))
            .chain([Self::depth(channel.split('.').count())])
    }
}

/// Returns the estimated memory that a [`ChannelMap`] needs to index `channel`, in bytes.
pub(super) fn index_bytes(channel: &str) -> usize {
    POSTING_BYTES * channel.split('.').count()
}

/// A map from channel names to values, which can be searched by pattern.
pub(super) struct ChannelMap<T> {
    values: BTreeMap<Arc<str>, T>,
    postings: BTreeSet<(NameTerm, Arc<str>)>,
}

impl<T> Default for ChannelMap<T> {
    fn default() -> Self {
        ChannelMap {
            values: BTreeMap::new(),
            postings: BTreeSet::new(),
        }
    }
}

impl<T> ChannelMap<T> {
    pub(super) fn get(&self, channel: &str) -> Option<&T> {
        self.values.get(channel)
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = &Arc<str>> {
        self.values.keys()
    }

    /// Sets a channel's value, and returns the previous one.
    pub(super) fn insert(&mut self, channel: &Arc<str>, value: T) -> Option<T> {
        let old = self.values.insert(channel.clone(), value);
        if old.is_none() {
            let postings = NameTerm::all_of(channel).map(|term| (term, channel.clone()));
            self.postings.extend(postings);
        }
        old
    }

    pub(super) fn remove(&mut self, channel: &Arc<str>) -> Option<T> {
        let old = self.values.remove(channel)?;
        for term in NameTerm::all_of(channel) {
            self.postings.remove(&(term, channel.clone()));
        }
        Some(old)
    }

    /// Returns the next entry that `search` must examine, or `None` if no more can match. The entry
    /// itself may not match.
    pub(super) fn candidate(&self, search: &PatternCursor) -> Option<(&Arc<str>, &T)> {
        let mut cursor = search.cursor.as_ref()?;
        for &term in &search.terms {
            let next = self.postings.range((term, cursor.clone())..).next();
            cursor = &next.filter(|(found, _)| *found == term)?.1;
        }
        self.values
            .range::<str, _>((Bound::Included(&**cursor), Bound::Unbounded))
            .next()
    }
}

/// A cursor over the channels that may match a pattern, in byte order. A pattern such as `a.>` is
/// taken to match `a` as well. The map may change between steps.
pub(super) struct PatternCursor {
    pattern: Pattern,
    /// The terms that every match has.
    terms: Vec<NameTerm>,
    /// The inclusive lower bound of the remaining channels, or `None` if none remain.
    cursor: Option<Arc<str>>,
}

impl PatternCursor {
    pub(super) fn new(pattern: &Pattern) -> Self {
        let levels: Vec<_> = pattern.as_str().split('.').collect();
        let is_literal = |token: &str| !matches!(token, "*" | ">");
        let prefix_len = levels.iter().take_while(|token| is_literal(token)).count();

        let mut terms: Vec<_> = (prefix_len..levels.len())
            .filter(|level| is_literal(levels[*level]))
            .map(|level| NameTerm::token(level, levels[level]))
            .collect();
        if pattern.has_wildcards() && levels.last() != Some(&">") {
            terms.push(NameTerm::depth(levels.len()));
        }
        Self {
            pattern: pattern.clone(),
            terms,
            cursor: Some(levels[..prefix_len].join(".").into()),
        }
    }

    /// Returns the number of B-tree lookups that finding one candidate takes.
    pub(super) fn lookups(&self) -> usize {
        self.terms.len() + 1
    }

    /// Moves past a candidate, and past the following channels that cannot match either.
    pub(super) fn advance_past(&mut self, channel: &str) {
        let pattern = Some(&self.pattern).filter(|pattern| pattern.has_wildcards());
        self.cursor = pattern.and_then(|pattern| Some(seek(pattern.as_str(), channel)?.into()));
    }

    /// Moves to a matching candidate, so that it remains the next one even if others are inserted
    /// before it.
    pub(super) fn advance_to(&mut self, channel: &Arc<str>) {
        self.cursor = Some(channel.clone());
    }
}

/// Returns a lower bound for the next channel after `channel` that `pattern` can match, or `None`
/// if there is none. A pattern such as `a.>` is taken to match `a` as well.
///
/// This is a skip scan: it jumps over the subtrees that a trie traversal would not enter.
fn seek(pattern: &str, channel: &str) -> Option<String> {
    // `/` is the ASCII successor of `.`.
    let after_subtree = |prefix: &str| prefix.strip_suffix('.').map(|parent| format!("{parent}/"));

    let mut pattern_levels = pattern.split('.');
    let mut start = 0;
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
    use proptest::prelude::*;

    fn map_of(channels: impl IntoIterator<Item = String>) -> ChannelMap<()> {
        let mut map = ChannelMap::default();
        for channel in channels {
            map.insert(&channel.into(), ());
        }
        map
    }

    fn visited<'a>(pattern: &str, map: &'a ChannelMap<()>) -> Vec<&'a Arc<str>> {
        let mut search = PatternCursor::new(&Pattern::parse(pattern).expect("valid pattern"));
        let next = || {
            let (channel, ()) = map.candidate(&search)?;
            search.advance_past(channel);
            Some(channel)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn search_skips_channels_that_cannot_match() {
        let map = map_of((0..5_000).map(|n| format!("kind{}.device{n}.config", n % 5)));
        for pattern in [
            "*.device77.>",
            "*.*.ble.77",
            "*.*.state.>",
            "kind2.*.state",
            "*.device77.config",
            "*.*",
            "*.*.config.*",
            "absent.*.config",
        ] {
            assert!(visited(pattern, &map).len() <= 2, "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn search_visits_every_match(
            pattern in r"((a|b|a-|ab|\*)\.){0,3}(a|b|a-|ab|\*|>)",
            channels in prop::collection::vec(r"((a|b|a-|ab)\.){0,3}(a|b|a-|ab)", 0..80),
        ) {
            let mut map = map_of(channels.clone());
            for removed in channels.iter().step_by(4) {
                map.remove(&removed.as_str().into());
            }
            let levels = map.channels().map(|channel| channel.split('.').count());
            prop_assert_eq!(map.postings.len(), levels.sum::<usize>());

            let parsed = Pattern::parse(&pattern).expect("valid pattern");
            let parent = pattern
                .strip_suffix(".>")
                .map(|parent| Pattern::parse(parent).expect("valid pattern"));
            let matches = |channel: &&Arc<str>| {
                parent.iter().chain([&parsed]).any(|candidate| candidate.matches(channel))
            };
            let found: Vec<_> = visited(&pattern, &map).into_iter().filter(matches).collect();
            prop_assert_eq!(found, map.channels().filter(matches).collect::<Vec<_>>());
        }
    }
}
