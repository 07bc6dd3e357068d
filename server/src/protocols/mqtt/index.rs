//! The cache of all persistent sessions, with a trie of their subscriptions. Pure.
//!
//! The server that accepts a message looks it up here, and queues it for the sessions that it matches.

use super::filter::Filter;
use super::quota::Usage;
use super::record::Key;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Client, Login, PatternTree};
use hubbub_shared::names::Pattern;
use hubbub_store::repository::sessions::{Fence, SessionId};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::Arc;

/// The memory of a cached session beside its subscriptions, in bytes. A guess.
pub const SESSION_BYTES: usize = 512;

/// Estimates the memory of a cached subscription in bytes. Each level of the filter may need a node of the trie.
pub fn filter_bytes(text: &str) -> usize {
    256 + 2 * text.len() + 128 * text.split('/').count()
}

/// A persistent session, as the database has it.
pub struct Stored {
    /// Its key.
    pub key: Key,
    /// Its id and its current fencing token.
    pub fence: Fence,
    /// The version of its row.
    pub version: i64,
    /// The name of its client.
    pub name: Box<str>,
    /// The login of its latest connection.
    pub login: Arc<Login>,
    /// The tenant that it is charged to.
    pub owner: Tenant,
    /// The bytes that it is charged.
    pub bytes: usize,
    /// The origin of the server that has its connection.
    pub holder: Option<Arc<str>>,
    /// When its last connection ended, in milliseconds since the Unix epoch.
    pub left_ms: Option<i64>,
    /// For how many seconds it outlives a connection.
    pub expiry_s: u32,
    /// Its subscriptions, one for each pattern of each filter.
    pub routes: Vec<StoredRoute>,
    /// Stands for its client in the hub, if it needs that for a group or to receive from other servers.
    pub proxy: Option<Arc<Client>>,
    /// Whether this server has seen its principal valid. Until then, the access cache may just lag behind.
    pub was_valid: AtomicBool,
    /// Whether the log has said that its queue is full.
    pub has_warned: AtomicBool,
}

/// One pattern of a stored subscription.
pub struct StoredRoute {
    /// The subscription.
    pub filter: Filter,
    /// The pattern.
    pub pattern: Pattern,
    /// The name of its group, if it is shared.
    pub group: Option<Arc<str>>,
}

/// One route of one session.
#[derive(Clone)]
pub struct Target {
    /// The session.
    pub session: Arc<Stored>,
    route: usize,
}

impl Target {
    /// Returns the routes of a session that may queue messages: those with QoS 1 or 2.
    pub fn all(session: &Arc<Stored>) -> impl Iterator<Item = Target> + '_ {
        let routes = (0..session.routes.len()).filter(|at| session.routes[*at].filter.qos() > 0);
        routes.map(|route| Target { session: session.clone(), route })
    }

    /// Returns the route.
    pub fn route(&self) -> &StoredRoute {
        &self.session.routes[self.route]
    }
}

/// The cache.
#[derive(Default)]
pub struct Index {
    sessions: HashMap<Key, Arc<Stored>>,
    tree: PatternTree<Subscribers>,
    /// The bytes that each tenant holds.
    pub usage: Usage,
    /// The number of sessions that each tenant has.
    pub counts: Usage,
    /// The number of connected sessions, by the origin of their server.
    holders: HashMap<Arc<str>, usize>,
    /// The version of the table up to which all changes are applied.
    version: i64,
    /// Newer sessions that other servers have sent, because this one did not read them in time.
    pushed: Option<Box<Index>>,
}

/// The targets that have one pattern.
struct Subscribers {
    pattern: Pattern,
    targets: RwLock<BTreeMap<(SessionId, usize), Target>>,
}

impl AsRef<Pattern> for Subscribers {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

impl Index {
    /// Returns the session with a key.
    pub fn get(&self, key: Key) -> Option<&Arc<Stored>> {
        self.sessions.get(&key)
    }

    /// Returns all sessions.
    pub fn all(&self) -> Vec<Arc<Stored>> {
        self.sessions.values().cloned().collect()
    }

    /// Returns the servers that have connected sessions, each with their number.
    pub fn holders(&self) -> Vec<(Arc<str>, usize)> {
        self.holders.iter().map(|(origin, count)| (origin.clone(), *count)).collect()
    }

    /// Returns whether any subscription may queue messages.
    pub fn has_targets(&self) -> bool {
        !self.tree.is_empty() || self.pushed.is_some()
    }

    /// Returns the subscriptions with QoS 1 or 2 that cover a channel.
    pub fn matching(&self, channel: &str) -> Vec<Target> {
        let mut found = Vec::new();
        self.tree.each_match(channel, &mut |node| found.extend(node.targets.read().values().cloned()));
        found.retain(|target| !target.route().filter.excludes(channel));
        if let Some(pushed) = &self.pushed {
            pushed.overlay(channel, &mut found);
        }
        found
    }

    /// Corrects the `targets` that an older index has found for a channel: the sessions in this one replace their unshared
    /// subscriptions.
    pub fn overlay(&self, channel: &str, targets: &mut Vec<Target>) {
        targets.retain(|target| target.route().group.is_some() || self.get(target.session.key).is_none());
        targets.extend(self.matching(channel).into_iter().filter(|target| target.route().group.is_none()));
    }

    /// Returns the version of the table up to which all changes are applied.
    pub fn version(&self) -> i64 {
        self.version
    }

    /// Records that all changes up to `version` are applied, and drops the pushed sessions that this makes obsolete.
    pub fn advance(&mut self, version: i64, is_snapshot: bool) {
        self.version = version;
        // After a failover, the table may never reach their versions.
        let pushed = self.pushed.take().filter(|_| !is_snapshot);
        for session in pushed.iter().flat_map(|pushed| pushed.all()) {
            self.push(session);
        }
    }

    /// Adds a session that another server has sent, unless a newer state is known. Only [`Index::matching`] sees it.
    pub fn push(&mut self, session: Arc<Stored>) {
        let known = self.pushed.as_ref().and_then(|pushed| pushed.get(session.key));
        if session.version > known.map_or(self.version, |known| known.version) {
            self.pushed.get_or_insert_default().put(session.key, Some(session));
        }
    }

    /// Replaces or removes a session, and returns the old one.
    pub fn put(&mut self, key: Key, new: Option<Arc<Stored>>) -> Option<Arc<Stored>> {
        let old = self.sessions.remove(&key);
        if let Some(old) = &old {
            self.usage.remove(old.owner, old.bytes);
            self.counts.remove(old.owner, 1);
            if let Some((holder, count)) = old.holder.as_ref().and_then(|it| self.holders.remove_entry(it)) {
                self.holders.extend((count > 1).then(|| (holder, count - 1)));
            }
            for target in Target::all(old) {
                let Some(node) = self.tree.find(&target.route().pattern) else { continue };
                let mut targets = node.targets.write();
                targets.remove(&(old.fence.session, target.route));
                if targets.is_empty() {
                    self.tree.remove(&node.pattern);
                }
            }
        }

        if let Some(new) = new {
            self.usage.add(new.owner, new.bytes);
            self.counts.add(new.owner, 1);
            if let Some(holder) = &new.holder {
                *self.holders.entry(holder.clone()).or_default() += 1;
            }
            for target in Target::all(&new) {
                let pattern = &target.route().pattern;
                let create = || Subscribers { pattern: pattern.clone(), targets: RwLock::default() };
                let node = self.tree.find(pattern).unwrap_or_else(|| self.tree.insert(create()));
                node.targets.write().insert((new.fence.session, target.route), target);
            }
            self.sessions.insert(key, new);
        }
        old
    }
}
