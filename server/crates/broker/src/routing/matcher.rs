//! Finds the wildcard patterns that match a channel.
//!
//! Patterns are stored in a trie keyed by token (a dot-separated part of a name), so lookups do not
//! scan unrelated patterns. Small subtrees are stored as flat lists, so long patterns need little
//! more memory than short ones.

use crate::client::{Client, ClientSubscription};
use crate::groups::group::ConsumerGroup;
use crate::routing::private::PrivateChannels;
use crate::routing::remote::{self, Interest, Remote, RemoteInterests};
use crate::routing::subscribers::Subscribers;
use hubbub_shared::names::Pattern;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A wildcard pattern and its subscribers.
pub struct PatternNode {
    pub pattern: Pattern,
    /// The local subscribers.
    pub subscribers: RwLock<Subscribers>,
    /// The subscriber counts of peers (other servers) for the pattern.
    pub remote: RwLock<RemoteInterests>,
}

impl AsRef<Pattern> for PatternNode {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

/// Maximum length of a flat list before it is split into branches. Lookups scan each list linearly.
const MAX_LIST_LEN: usize = 8;

/// A trie of nodes with distinct patterns, keyed by token.
#[derive(Clone)]
pub struct PatternTree<T> {
    /// The patterns stored at this level. Once there are branches, at most two remain here: a
    /// pattern that ends at this depth, and one that continues with `>`.
    list: Vec<Arc<T>>,
    /// Subtrees by next token, which may be `*`.
    branches: HashMap<Box<str>, PatternTree<T>, foldhash::fast::RandomState>,
}

/// The wildcard subscriptions of one server.
#[derive(Default)]
pub struct Matcher {
    tree: RwLock<PatternTree<PatternNode>>,
    version: AtomicU64,
    /// Incremented by changes that may add per-message work, such as a new group or handler.
    group_version: AtomicU64,
    pattern_count: AtomicU64,
    private: Arc<PrivateChannels>,
}

impl Matcher {
    /// Creates a matcher whose patterns never match the channels in `private`.
    pub fn new(private: Arc<PrivateChannels>) -> Matcher {
        Matcher {
            private,
            ..Matcher::default()
        }
    }

    /// Returns `true` if wildcards do not match the channel.
    pub fn is_private(&self, channel: &str) -> bool {
        self.private.contains(channel)
    }

    /// Returns a counter that changes whenever a pattern or a private channel is added or removed.
    /// Cached matches are valid until it changes.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire) + self.private.version()
    }

    /// Like [`Matcher::version`], but also changes when a group or handler is added to a pattern.
    #[inline]
    pub fn version_with_groups(&self) -> u64 {
        self.version() + self.group_version.load(Ordering::Relaxed)
    }

    /// Returns the number of distinct patterns.
    pub fn len(&self) -> u64 {
        self.pattern_count.load(Ordering::Relaxed)
    }

    pub fn subscribe(&self, client: &Arc<Client>, subscription: &ClientSubscription) {
        self.update(&subscription.pattern, |node| {
            node.subscribers.write().add(client, subscription);
            if subscription.limits_batch_size() {
                self.group_version.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    pub fn unsubscribe(&self, client: &Client, subscription: &ClientSubscription) {
        self.update(&subscription.pattern, |node| {
            node.subscribers.write().remove(client, subscription);
        });
    }

    pub fn attach_group(&self, group: &Arc<ConsumerGroup>) {
        self.update(group.pattern(), |node| {
            node.subscribers.write().attach_group(group);
            self.group_version.fetch_add(1, Ordering::Relaxed);
        });
    }

    pub fn detach_group(&self, group: &ConsumerGroup) {
        self.update(group.pattern(), |node| {
            node.subscribers.write().detach_group(group);
        });
    }

    /// Calls `flush` with delivery to the pattern blocked, and then removes a subscription's
    /// handler.
    pub fn remove_handler(
        &self,
        client: &Arc<Client>,
        subscription: &ClientSubscription,
        flush: impl FnOnce(),
    ) {
        let node = self.tree.read().find(&subscription.pattern);
        if let Some(node) = node {
            node.subscribers
                .write()
                .remove_handler(client, subscription, flush);
        }
    }

    /// Records a peer's subscriber counts for a pattern.
    pub fn set_remote(
        &self,
        pattern: &Pattern,
        peer: &Arc<dyn Remote>,
        interest: Option<Interest>,
    ) {
        self.update(pattern, |node| {
            self.group_version.fetch_add(1, Ordering::Relaxed);
            remote::set_interest(&mut node.remote.write(), peer, interest);
        });
    }

    /// Returns the local subscriber counts for a pattern.
    pub fn interest(&self, pattern: &Pattern) -> Interest {
        let node = self.tree.read().find(pattern);
        node.map(|node| node.subscribers.read().interest())
            .unwrap_or_default()
    }

    /// Returns the peers' subscriber counts for a pattern.
    pub fn remote(&self, pattern: &Pattern) -> RemoteInterests {
        let node = self.tree.read().find(pattern);
        node.map(|node| node.remote.read().clone())
            .unwrap_or_default()
    }

    pub fn patterns(&self) -> Vec<Pattern> {
        let mut patterns = Vec::new();
        let tree = self.tree.read();
        tree.for_each(&mut |node| patterns.push(node.pattern.clone()));
        patterns
    }

    /// Calls `change` with the pattern's node, under the tree's write lock. The node is created if it
    /// does not exist, and removed if it has no subscribers afterwards.
    fn update(&self, pattern: &Pattern, change: impl FnOnce(&PatternNode)) {
        let mut tree = self.tree.write();
        let node = tree.find(pattern).unwrap_or_else(|| {
            self.pattern_count.fetch_add(1, Ordering::Relaxed);
            self.version.fetch_add(1, Ordering::Release);
            tree.insert(PatternNode {
                pattern: pattern.clone(),
                subscribers: RwLock::default(),
                remote: RwLock::default(),
            })
        });
        change(&node);
        if node.subscribers.read().is_empty() && node.remote.read().is_empty() {
            tree.remove(pattern);
            self.pattern_count.fetch_sub(1, Ordering::Relaxed);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Returns the patterns that match a channel. None match a private channel.
    pub fn matching(&self, channel: &str) -> PatternMatches {
        let tree = self.tree.read();
        // Read the version first, so that a concurrent change of privacy invalidates the result.
        let version = self.version();
        let mut nodes = Vec::new();
        let mut compared = 0;
        if !tree.is_empty() && !self.is_private(channel) {
            compared = tree.for_each_match(channel, &mut |node| nodes.push(node.clone()));
        }
        PatternMatches {
            version,
            nodes,
            compared,
        }
    }
}

/// The result of [`Matcher::matching`].
pub struct PatternMatches {
    /// The [`Matcher::version`] for which the result is valid.
    pub version: u64,
    pub nodes: Vec<Arc<PatternNode>>,
    /// Number of patterns compared. With many `*` patterns, this can far exceed the number of
    /// matches.
    pub compared: usize,
}

/// Returns the token that selects a pattern's branch at `depth`, or `None` if the pattern ends or
/// has `>` there.
fn branch_token(pattern: &Pattern, depth: usize) -> Option<&str> {
    pattern
        .as_str()
        .split('.')
        .nth(depth)
        .filter(|token| *token != ">")
}

impl<T> Default for PatternTree<T> {
    fn default() -> Self {
        PatternTree {
            list: Vec::new(),
            branches: HashMap::default(),
        }
    }
}

impl<T: AsRef<Pattern>> PatternTree<T> {
    pub fn find(&self, pattern: &Pattern) -> Option<Arc<T>> {
        let mut tree = self;
        for depth in 0.. {
            if let Some(node) = tree.list.iter().find(|node| T::as_ref(node) == pattern) {
                return Some(node.clone());
            }
            tree = tree.branches.get(branch_token(pattern, depth)?)?;
        }
        None
    }

    /// Inserts a node and returns it. Its pattern must not already be in the tree.
    pub fn insert(&mut self, node: T) -> Arc<T> {
        let node = Arc::new(node);
        self.insert_at(node.clone(), 0);
        node
    }

    /// Removes a pattern and prunes any branches left empty.
    pub fn remove(&mut self, pattern: &Pattern) {
        self.remove_at(pattern, 0);
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty() && self.branches.is_empty()
    }

    /// Calls `callback` for each node whose pattern matches `channel`. Returns the number of
    /// patterns compared.
    pub fn for_each_match<'a>(
        &'a self,
        channel: &str,
        callback: &mut impl FnMut(&'a Arc<T>),
    ) -> usize {
        self.visit(channel, Some(channel), callback)
    }

    /// Calls `callback` for each node, in no particular order.
    pub fn for_each<'a>(&'a self, callback: &mut impl FnMut(&'a T)) {
        for node in &self.list {
            callback(node);
        }
        for branch in self.branches.values() {
            branch.for_each(callback);
        }
    }

    fn insert_at(&mut self, node: Arc<T>, depth: usize) {
        if self.branches.is_empty() && self.list.len() < MAX_LIST_LEN {
            return self.list.push(node);
        }
        // Once the list is too long, each pattern that has another token moves to a branch.
        for node in std::mem::take(&mut self.list).into_iter().chain([node]) {
            match branch_token(T::as_ref(&node), depth) {
                Some(token) => {
                    let branch = self.branches.entry(token.into()).or_default();
                    branch.insert_at(node, depth + 1);
                }
                None => self.list.push(node),
            }
        }
    }

    fn remove_at(&mut self, pattern: &Pattern, depth: usize) {
        if let Some(index) = self.list.iter().position(|node| T::as_ref(node) == pattern) {
            self.list.remove(index);
            self.list.shrink_to_fit();
            return;
        }
        let Some(token) = branch_token(pattern, depth) else {
            return;
        };
        let Some(branch) = self.branches.get_mut(token) else {
            return;
        };
        branch.remove_at(pattern, depth + 1);
        if branch.is_empty() {
            self.branches.remove(token);
            if self.branches.is_empty() {
                self.branches.shrink_to_fit();
            }
        }
    }

    /// Visits the matches in this subtree. `path` is the remainder of the channel name at this
    /// depth. Recursion is bounded by the limit of 16 tokens per name.
    fn visit<'a>(
        &'a self,
        channel: &str,
        path: Option<&str>,
        callback: &mut impl FnMut(&'a Arc<T>),
    ) -> usize {
        self.list
            .iter()
            .filter(|node| T::as_ref(node).matches(channel))
            .for_each(&mut *callback);
        let path = match path {
            Some(path) if !self.branches.is_empty() => path,
            _ => return self.list.len(),
        };
        let (token, rest) = path
            .split_once('.')
            .map_or((path, None), |(token, rest)| (token, Some(rest)));
        let branches = [token, "*"]
            .into_iter()
            .filter_map(|token| self.branches.get(token));
        self.list.len()
            + branches
                .map(|branch| branch.visit(channel, rest, callback))
                .sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::manager::ClientManager;
    use crate::outbox::format::TEXT;
    use crate::time::Now;
    use proptest::prelude::*;
    use std::net::SocketAddr;

    fn client() -> Arc<Client> {
        ClientManager::new(1000).open(
            SocketAddr::from(([127, 0, 0, 1], 9)),
            None,
            &TEXT,
            Now::read(),
        )
    }

    fn matching_patterns(matcher: &Matcher, channel: &str) -> Vec<String> {
        let mut names: Vec<_> = matcher
            .matching(channel)
            .nodes
            .iter()
            .map(|n| n.pattern.to_string())
            .collect();
        names.sort();
        names
    }

    prop_compose! {
        fn pattern()(
            tokens in prop::collection::vec("a|b|\\*|\\$s", 1..4),
            ends_with_wildcard in any::<bool>(),
        ) -> Option<Pattern> {
            let text = tokens.join(".") + if ends_with_wildcard { ".>" } else { "" };
            Pattern::parse(&text).ok()
        }
    }

    proptest! {
        /// After any sequence of insertions and removals, the trie agrees with a linear scan.
        #[test]
        fn agrees_with_naive_matcher(
            patterns in prop::collection::vec((pattern(), any::<bool>()), 0..20),
            channels in prop::collection::vec("(a|b|\\$s)(\\.(a|b|c)){0,3}", 1..8),
        ) {
            let matcher = Matcher::default();
            let client = client();
            let mut subscribed = std::collections::BTreeSet::new();
            for (pattern, keep) in patterns {
                let Some(pattern) = pattern else { continue };
                matcher.subscribe(&client, &ClientSubscription::new(pattern.clone()));
                subscribed.insert(pattern.clone());
                if !keep {
                    matcher.unsubscribe(&client, &ClientSubscription::new(pattern.clone()));
                    subscribed.remove(&pattern);
                }
            }
            prop_assert_eq!(matcher.len(), subscribed.len() as u64);
            for channel in channels {
                let matching = subscribed.iter().filter(|p| p.matches(&channel));
                let naive: Vec<String> = matching.map(|p| p.to_string()).collect();
                prop_assert_eq!(matching_patterns(&matcher, &channel), naive);
            }
            for pattern in &subscribed {
                matcher.unsubscribe(&client, &ClientSubscription::new(pattern.clone()));
            }
            prop_assert!(matcher.tree.read().is_empty());
        }
    }

    #[test]
    fn version_changes_only_when_patterns_change() {
        let matcher = Matcher::default();
        let one = client();
        let two = client();
        let pattern = Pattern::parse("a.*").expect("valid pattern");
        let ungrouped = ClientSubscription::new(pattern.clone());
        matcher.subscribe(&one, &ungrouped);
        let version = matcher.version();
        let in_group = ClientSubscription {
            group: Some("g".into()),
            ..ClientSubscription::new(pattern)
        };
        matcher.subscribe(&two, &in_group);
        matcher.unsubscribe(&two, &in_group);
        assert_eq!(matcher.version(), version);
        matcher.unsubscribe(&one, &ungrouped);
        assert!(matcher.version() > version);
    }
}
