//! The names of the private channels, which wildcards never match.

use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::{PUSH_TOPICS, is_push_topic};
use parking_lot::RwLock;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

/// The channels that only their exact name selects. The server's access control maintains the set,
/// and decides who may use these channels.
#[derive(Debug, Default)]
pub struct PrivateChannels {
    /// No other lock is taken while this one is held.
    names: RwLock<HashSet<Box<str>>>,
    version: AtomicU64,
}

impl PrivateChannels {
    pub fn contains(&self, channel: &str) -> bool {
        self.is_push_topic(channel) || self.names.read().contains(channel)
    }

    /// Returns `true` if `channel` is a UnifiedPush topic, and the set has [`PUSH_TOPICS`], which
    /// stands for all of them. The name of such a topic is its only secret.
    pub fn is_push_topic(&self, channel: &str) -> bool {
        is_push_topic(channel) && self.names.read().contains(PUSH_TOPICS)
    }

    /// Like [`Pattern::matches`], except that a wildcard does not match a private channel. Use this
    /// wherever a pattern selects messages.
    pub fn matches(&self, pattern: &Pattern, channel: &str) -> bool {
        pattern.matches(channel) && (pattern.as_str() == channel || !self.contains(channel))
    }

    /// Makes a channel private or public.
    pub fn set(&self, channel: &str, is_private: bool) {
        let mut names = self.names.write();
        let has_changed = if is_private {
            names.insert(channel.into())
        } else {
            names.remove(channel)
        };
        self.version
            .fetch_add(u64::from(has_changed), Ordering::Release);
    }

    /// Replaces the whole set atomically.
    pub fn replace(&self, names: HashSet<Box<str>>) {
        *self.names.write() = names;
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns a counter that increases after every change.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}
