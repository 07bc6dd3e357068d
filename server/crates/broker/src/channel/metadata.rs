//! This server's cache of the channel metadata in the database.
//!
//! The cache is separate from the channels because channels may be evicted. It is updated through
//! [`crate::ChannelManager::set_metadata`]. While its lock is held, no other lock may be acquired,
//! except those of quotas.

use crate::quota::QuotaPermit;
use crate::routing::matcher::PatternTree;
use hubbub_shared::names::{Pattern, is_inbox};
use hubbub_shared::{Retention, Topic};
use parking_lot::RwLock;
use std::collections::{HashMap, HashSet};

/// The settings of a channel. The default describes a channel that was never explicitly created.
#[derive(Debug, Default)]
pub struct Metadata {
    /// Whether the channel is exempt from eviction and exists until it is deleted.
    pub is_permanent: bool,
    /// Whether a monitor must learn of the channel's messages.
    pub is_monitored: bool,
    pub topic: Option<Topic>,
    /// The retention stored in the database. It overrides the `--keep` rules, which make all
    /// channels that match a pattern durable.
    pub retention: Option<Retention>,
    /// The charge for this channel against its creator's quota, released on drop.
    pub permit: QuotaPermit,
}

/// Caches the metadata of a channel if the channel is permanent, or if its retention differs from
/// this server's `--keep` rules.
///
/// Another server may have a rule that this server lacks, and that rule can make any number of
/// channels durable. If those channels exceed the capacity, the cache *adopts* the rule: it
/// evaluates the rule itself instead of storing an entry for each channel.
pub struct MetadataCache(RwLock<Entries>);

#[derive(Default)]
struct Entries {
    by_name: HashMap<Box<str>, Metadata>,
    permanent_count: usize,
    /// Maximum number of non-permanent entries.
    capacity: usize,
    /// The rules that all servers have stored in the database, newest first.
    stored_rules: Vec<(Pattern, Retention)>,
    /// The stored rules that this server has adopted.
    adopted_rules: Vec<(Pattern, Retention)>,
    /// The patterns that have a monitor.
    monitored: PatternTree<Pattern>,
}

impl Entries {
    /// Returns `true` if an adopted rule matches the channel. If none does and the cache is full,
    /// first adopts a matching stored rule.
    fn try_adopt_rule(&mut self, name: &str) -> bool {
        if matching_rule(&self.adopted_rules, name).is_some() {
            return true;
        }
        if self.by_name.len() - self.permanent_count < self.capacity {
            return false;
        }
        let Some(rule) = matching_rule(&self.stored_rules, name) else {
            return false;
        };
        log::warn!(
            "adopting the --keep rule for {} from the database: it matches too many channels to \
             cache individually",
            rule.0
        );
        self.adopted_rules.push(rule.clone());
        true
    }
}

fn matching_rule<'a>(
    rules: &'a [(Pattern, Retention)],
    name: &str,
) -> Option<&'a (Pattern, Retention)> {
    rules
        .iter()
        .find(|(pattern, _)| pattern.matches(name) && !is_inbox(name))
}

impl MetadataCache {
    pub(crate) fn new(capacity: usize) -> MetadataCache {
        MetadataCache(RwLock::new(Entries {
            capacity,
            ..Entries::default()
        }))
    }

    /// Sets the `--keep` rules that servers have stored in the database, newest first.
    pub fn set_stored_rules(&self, rules: Vec<(Pattern, Retention)>) {
        self.0.write().stored_rules = rules;
    }

    pub fn is_permanent(&self, name: &str) -> bool {
        self.0
            .read()
            .by_name
            .get(name)
            .is_some_and(|metadata| metadata.is_permanent)
    }

    /// Returns `true` if the channel, or a pattern that matches it, has a monitor.
    pub(crate) fn is_monitored(&self, name: &str) -> bool {
        let entries = self.0.read();
        let mut is_monitored = entries.by_name.get(name).is_some_and(|it| it.is_monitored);
        let tree = &entries.monitored;
        tree.for_each_match(name, &mut |_| is_monitored = true);
        is_monitored
    }

    /// Sets whether a pattern has a monitor. Returns `true` if that is a change.
    pub(crate) fn set_monitored(&self, pattern: &Pattern, is_monitored: bool) -> bool {
        let tree = &mut self.0.write().monitored;
        match (tree.find(pattern), is_monitored) {
            (None, true) => _ = tree.insert(pattern.clone()),
            (Some(_), false) => tree.remove(pattern),
            _ => return false,
        }
        true
    }

    pub fn permanent_count(&self) -> usize {
        self.0.read().permanent_count
    }

    pub fn topic(&self, name: &str) -> Option<Topic> {
        self.0.read().by_name.get(name)?.topic.clone()
    }

    /// Returns the names of all cached channels.
    pub fn names(&self) -> HashSet<Box<str>> {
        self.0.read().by_name.keys().cloned().collect()
    }

    /// Returns a channel's effective retention. `rule` is the retention from this server's own
    /// rules.
    pub(crate) fn retention(&self, name: &str, rule: Option<Retention>) -> Option<Retention> {
        if let Some(metadata) = self.0.read().by_name.get(name) {
            return metadata.retention.or(rule);
        }
        rule.or_else(|| self.adopted_rule(name))
    }

    pub(crate) fn adopted_rule(&self, name: &str) -> Option<Retention> {
        matching_rule(&self.0.read().adopted_rules, name).map(|(_, retention)| *retention)
    }

    /// Replaces a channel's entry. `rule` is the retention that applies without an entry.
    pub(crate) fn set(&self, name: &str, metadata: Metadata, rule: Option<Retention>) {
        let entries = &mut *self.0.write();
        // A rule may match any number of channels, so store no entry that merely repeats the rule's
        // retention.
        let is_needed = metadata.is_permanent
            || metadata.retention.or(rule) != rule && !entries.try_adopt_rule(name);
        entries.permanent_count += usize::from(metadata.is_permanent);
        let old = if is_needed {
            entries.by_name.insert(name.into(), metadata)
        } else {
            entries.by_name.remove(name)
        };
        entries.permanent_count -= usize::from(old.is_some_and(|old| old.is_permanent));
    }
}
