//! The cache of all persistent sessions, with a trie of their subscriptions. Pure.
//!
//! The server that accepts a message looks it up here, and queues it for the sessions that it matches.

use super::filter::{TopicFilter, ParsedFilter};
use super::queue::SharedGroup;
use super::quota::Usage;
use super::record::SessionKey;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Client, Login, PatternTree};
use hubbub_shared::names::Pattern;
use hubbub_store::repository::sessions::{self, Fence, Identity, SessionId};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::Arc;

/// The memory of a cached session beside its subscriptions, in bytes. A guess.
pub const SESSION_BYTES: usize = 512;

/// Estimates the memory of a cached subscription in bytes. Each level of the filter may need a node of the trie.
pub fn filter_bytes(text: &str) -> usize {
    256 + 2 * text.len() + 128 * text.split('/').count()
}

/// A persistent session, as the database has it. Its subscriptions change in place, and any other change replaces it.
pub struct StoredSession {
    /// Its key.
    pub key: SessionKey,
    /// Its id and its current fencing token.
    pub fence: Fence,
    /// The version of its row.
    pub version: AtomicI64,
    /// The name of its client.
    pub name: Box<str>,
    /// The login of its latest connection.
    pub login: Arc<Login>,
    /// The tenant that it is charged to.
    pub owner: Tenant,
    /// The bytes that it is charged for its will and its packet ids.
    pub extra_bytes: usize,
    /// The origin of the server that has its connection.
    pub holder: Option<Arc<str>>,
    /// When its last connection ended, in milliseconds since the Unix epoch.
    pub disconnected_ms: Option<i64>,
    /// For how many seconds it outlives a connection.
    pub expiry_s: u32,
    /// Its subscriptions by number. Only the [`SessionIndex`] changes them.
    pub subscriptions: RwLock<BTreeMap<u64, StoredSubscription>>,
    /// Stands for its client in the hub, to receive from servers that do not share the database.
    pub proxy: Option<Arc<Client>>,
    /// Whether this server has seen its principal valid. Until then, the access cache may just lag behind.
    pub was_valid: AtomicBool,
    /// Whether the log has said that its queue is full.
    pub has_warned: AtomicBool,
}

impl StoredSession {
    /// Returns the bytes that it is charged.
    pub fn bytes(&self) -> usize {
        let filters: usize = self.subscriptions.read().values().map(StoredSubscription::bytes).sum();
        SESSION_BYTES + self.extra_bytes + filters
    }

    /// Returns its filters.
    pub fn filters(&self) -> Vec<TopicFilter> {
        self.subscriptions.read().values().map(|subscription| subscription.filter.clone()).collect()
    }

    /// Returns its routes that may queue messages.
    pub fn targets(self: &Arc<Self>) -> Vec<Target> {
        self.subscriptions.read().values().flat_map(|subscription| subscription.targets(self)).collect()
    }

    /// Returns whether a later row differs only in its subscriptions.
    pub fn has_same_state(&self, row: &sessions::Session) -> bool {
        let Identity { holder, expiry_s, extra_bytes, .. } = &row.identity;
        (self.fence, self.disconnected_ms, self.holder.as_deref(), self.expiry_s, self.extra_bytes)
            == (row.fence, row.left_ms, holder.as_deref(), *expiry_s, *extra_bytes)
    }

    /// Returns the part of its row that an index needs.
    pub fn to_row(&self) -> sessions::Session {
        let identity = Identity {
            key: self.key.to_string(),
            client_id: String::new(),
            name: self.name.to_string(),
            principal: self.login.principal.to_json(),
            owner: self.owner.to_string(),
            extra_bytes: self.extra_bytes,
            holder: self.holder.as_deref().map(str::to_owned),
            expiry_s: self.expiry_s,
        };
        sessions::Session {
            fence: self.fence,
            version: self.version.load(Ordering::Relaxed),
            identity,
            left_ms: self.disconnected_ms,
            queued: 0,
            subscriptions: self.filters().iter().map(Into::into).collect(),
        }
    }
}

/// A subscription of a persistent session.
pub struct StoredSubscription {
    /// Its filter.
    pub filter: TopicFilter,
    /// One for each pattern of the filter. With QoS 0, there are none, because nothing is queued.
    routes: Vec<Arc<StoredRoute>>,
}

impl StoredSubscription {
    /// Translates a row.
    pub fn new(row: sessions::Subscription) -> StoredSubscription {
        let (filter, mut routes) = (TopicFilter::from(row), Vec::new());
        if let Some(Ok(ParsedFilter { group, pattern, parent })) = (filter.qos() > 0).then(|| filter.parse()) {
            let route =
                |pattern| Arc::new(StoredRoute { filter: filter.clone(), pattern, group: group.clone() });
            routes.extend([pattern].into_iter().chain(parent).map(route));
        }
        StoredSubscription { filter, routes }
    }

    /// Returns its routes as targets of its session.
    pub fn targets<'a>(&'a self, session: &'a Arc<StoredSession>) -> impl Iterator<Item = Target> + 'a {
        self.routes.iter().map(|route| Target { session: session.clone(), route: route.clone(), group: None })
    }

    fn bytes(&self) -> usize {
        filter_bytes(&self.filter.text)
    }
}

/// One pattern of a stored subscription.
pub struct StoredRoute {
    /// The subscription.
    pub filter: TopicFilter,
    /// The pattern.
    pub pattern: Pattern,
    /// The name of its group, if it is shared.
    pub group: Option<Arc<str>>,
}

/// One route of one session.
#[derive(Clone)]
pub struct Target {
    /// The session.
    pub session: Arc<StoredSession>,
    route: Arc<StoredRoute>,
    /// Its group, once it is chosen to receive for that.
    pub group: Option<Box<SharedGroup>>,
}

impl Target {
    /// Returns the route.
    pub fn route(&self) -> &StoredRoute {
        &self.route
    }

    fn key(&self) -> (SessionId, u64) {
        (self.session.fence.session, self.route.filter.number)
    }
}

/// The cache.
#[derive(Default)]
pub struct SessionIndex {
    sessions: HashMap<SessionKey, Arc<StoredSession>>,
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
    pushed: Option<Box<SessionIndex>>,
}

/// The targets that have one pattern.
struct Subscribers {
    pattern: Pattern,
    targets: RwLock<BTreeMap<(SessionId, u64), Target>>,
}

impl AsRef<Pattern> for Subscribers {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

impl SessionIndex {
    /// Returns the session with a key.
    pub fn get(&self, key: SessionKey) -> Option<&Arc<StoredSession>> {
        self.sessions.get(&key)
    }

    /// Returns all sessions.
    pub fn all(&self) -> Vec<Arc<StoredSession>> {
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
        self.tree.for_each_match(channel, &mut |node| found.extend(node.targets.read().values().cloned()));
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

    /// Adds a session that another server has sent, unless a newer state is known. Only [`SessionIndex::matching`] sees it.
    pub fn push(&mut self, session: Arc<StoredSession>) {
        let existing = self.pushed.as_ref().and_then(|pushed| pushed.get(session.key));
        let version = |session: &Arc<StoredSession>| session.version.load(Ordering::Relaxed);
        if version(&session) > existing.map_or(self.version, version) {
            self.pushed.get_or_insert_default().put(session.key, Some(session));
        }
    }

    /// Replaces or removes a session, and returns the old one.
    pub fn put(&mut self, key: SessionKey, new: Option<Arc<StoredSession>>) -> Option<Arc<StoredSession>> {
        let old = self.sessions.remove(&key);
        if let Some(old) = &old {
            self.usage.remove(old.owner, old.bytes());
            self.counts.remove(old.owner, 1);
            if let Some((holder, count)) = old.holder.as_ref().and_then(|holder| self.holders.remove_entry(holder)) {
                self.holders.extend((count > 1).then(|| (holder, count - 1)));
            }
            old.targets().into_iter().for_each(|target| self.remove_target(&target));
        }

        if let Some(new) = new {
            self.usage.add(new.owner, new.bytes());
            self.counts.add(new.owner, 1);
            if let Some(holder) = &new.holder {
                *self.holders.entry(holder.clone()).or_default() += 1;
            }
            new.targets().into_iter().for_each(|target| self.add_target(target));
            self.sessions.insert(key, new);
        }
        old
    }

    /// Deletes the subscriptions of an indexed session that have these `numbers`, and then adds the `new` ones.
    pub fn replace_subscriptions(
        &mut self,
        session: &Arc<StoredSession>,
        numbers: &[u64],
        new: Vec<StoredSubscription>,
    ) {
        let mut subscriptions = session.subscriptions.write();
        for old in numbers.iter().filter_map(|number| subscriptions.remove(number)) {
            self.usage.remove(session.owner, old.bytes());
            old.targets(session).for_each(|target| self.remove_target(&target));
        }
        for new in new {
            self.usage.add(session.owner, new.bytes());
            new.targets(session).for_each(|target| self.add_target(target));
            subscriptions.insert(new.filter.number, new);
        }
    }

    fn add_target(&mut self, target: Target) {
        let pattern = &target.route().pattern;
        let create = || Subscribers { pattern: pattern.clone(), targets: RwLock::default() };
        let node = self.tree.find(pattern).unwrap_or_else(|| self.tree.insert(create()));
        node.targets.write().insert(target.key(), target);
    }

    fn remove_target(&mut self, target: &Target) {
        let Some(node) = self.tree.find(&target.route().pattern) else { return };
        let mut targets = node.targets.write();
        targets.remove(&target.key());
        if targets.is_empty() {
            self.tree.remove(&node.pattern);
        }
    }
}
