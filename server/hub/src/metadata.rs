//! This server's cache of the channel metadata in the database. Only [`crate::ChannelManager::set_metadata`] changes it.
//!
//! It is separate from the channels, because those may be evicted. Its lock is innermost, except for those of the quotas.

use crate::channel::Retention;
use crate::quota::Lease;
use parking_lot::RwLock;
use std::collections::{HashMap, HashSet};

/// The settings of a channel. The default is that of a channel that nobody has created.
#[derive(Debug, Default)]
pub struct Metadata {
    /// Whether the channel exists until it is deleted, and so is never evicted.
    pub is_permanent: bool,
    /// The topic, if there is one.
    pub topic: Option<Topic>,
    /// The stored retention. It overrides the rules.
    pub retention: Option<Retention>,
    /// The charge against the quota of the channel's creator.
    pub lease: Lease,
}

/// The description of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The text, which is not empty.
    pub text: String,
    /// The name of the client that set it.
    pub by: String,
    /// When it was set, in milliseconds since the Unix epoch.
    pub at_ms: i64,
}

/// The metadata of the channels that are permanent, or whose retention does not follow from a rule.
#[derive(Default)]
pub struct MetadataCache(RwLock<Entries>);

#[derive(Default)]
struct Entries {
    by_name: HashMap<Box<str>, Metadata>,
    permanent: usize,
}

impl MetadataCache {
    /// Returns whether a channel exists until it is deleted.
    pub fn is_permanent(&self, name: &str) -> bool {
        self.0.read().by_name.get(name).is_some_and(|metadata| metadata.is_permanent)
    }

    /// Returns the number of permanent channels.
    pub fn permanent_count(&self) -> usize {
        self.0.read().permanent
    }

    /// Returns the topic of a channel.
    pub fn topic(&self, name: &str) -> Option<Topic> {
        self.0.read().by_name.get(name)?.topic.clone()
    }

    /// Returns the names of all cached channels.
    pub fn names(&self) -> HashSet<Box<str>> {
        self.0.read().by_name.keys().cloned().collect()
    }

    pub(crate) fn retention(&self, name: &str) -> Option<Retention> {
        self.0.read().by_name.get(name)?.retention
    }

    /// Replaces an entry. `rule` is the retention that the channel has without one.
    pub(crate) fn set(&self, name: &str, metadata: Metadata, rule: Option<Retention>) {
        let entries = &mut *self.0.write();
        entries.permanent += usize::from(metadata.is_permanent);
        // A rule may cover any number of channels, which must not take memory.
        let old = if metadata.is_permanent || metadata.retention.or(rule) != rule {
            entries.by_name.insert(name.into(), metadata)
        } else {
            entries.by_name.remove(name)
        };
        entries.permanent -= usize::from(old.is_some_and(|old| old.is_permanent));
    }
}
