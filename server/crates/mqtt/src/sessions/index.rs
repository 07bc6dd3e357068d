//! An in-memory index of all persistent sessions, with a trie of their subscriptions.
//!
//! The server that accepts a message uses it to find the sessions that must receive the message.

use super::record::SessionKey;
use crate::filter::TopicFilter;
use crate::queue::SharedGroup;
use crate::quota::TenantBytes;
use hubbub_app::mqtt::db::sessions::{self, Fence, MqttIdentity, SessionId};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Client, Login, PatternTree};
use hubbub_shared::Timestamp;
use hubbub_shared::names::Pattern;
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The estimated memory of a cached session, excluding its subscriptions.
pub(crate) const SESSION_BYTES: usize = 512;

/// Estimates the memory of a cached subscription in bytes. Each filter level may need a trie node.
pub(crate) fn filter_bytes(text: &str) -> usize {
    256 + 2 * text.len() + 128 * text.split('/').count()
}

/// The cached row of a persistent session. Subscriptions are updated in place; any other change
/// replaces the whole value.
pub(crate) struct StoredSession {
    pub key: SessionKey,
    /// The session ID and its current fencing token.
    pub fence: Fence,
    /// The row version.
    pub version: AtomicI64,
    /// The client name.
    pub name: Box<str>,
    /// The login of the most recent connection.
    pub login: Arc<Login>,
    /// The tenant that the session is charged to.
    pub owner: Tenant,
    /// The bytes charged for the will and the packet IDs.
    pub extra_bytes: usize,
    /// The ID of the server that the session is connected to, or `None` if it is disconnected.
    pub connected_server: Option<Arc<str>>,
    /// When the last connection closed.
    pub disconnected_at: Option<Timestamp>,
    /// The session expiry interval in seconds.
    pub expiry_s: u32,
    /// The subscriptions by number. Modified only by the [`SessionIndex`].
    pub subscriptions: RwLock<BTreeMap<u64, StoredSubscription>>,
    /// A placeholder client that subscribes on the session's behalf, so that peers forward matching
    /// messages to this server. Needed only if the servers do not share a database.
    pub proxy: Option<Arc<Client>>,
    /// Whether this server has ever found the login's principal (an account or token) to be valid.
    /// If not, an unknown principal may be too new for this server's account cache, rather than
    /// revoked.
    pub was_valid: AtomicBool,
    /// Whether the "queue full" warning has been logged.
    pub has_warned: AtomicBool,
}

impl StoredSession {
    /// Returns the bytes charged for this session.
    pub(crate) fn bytes(&self) -> usize {
        let subscriptions = self.subscriptions.read();
        let filters: usize = subscriptions.values().map(StoredSubscription::bytes).sum();
        SESSION_BYTES + self.extra_bytes + filters
    }

    pub(crate) fn filters(&self) -> Vec<TopicFilter> {
        let subscriptions = self.subscriptions.read();
        subscriptions.values().map(|it| it.filter.clone()).collect()
    }

    /// Returns a [`SessionTarget`] for each pattern of the session's QoS 1 and 2 subscriptions.
    pub(crate) fn targets(self: &Arc<Self>) -> Vec<SessionTarget> {
        let all = self.subscriptions.read();
        all.values().flat_map(|it| it.targets(self)).collect()
    }

    /// Returns `true` if `row` differs from this session only in its subscriptions.
    pub(crate) fn has_same_state(&self, row: &sessions::SessionRow) -> bool {
        self.fence == row.fence
            && self.disconnected_at == row.disconnected_at
            && self.connected_server.as_deref() == row.identity.connected_server.as_deref()
            && self.expiry_s == row.identity.expiry_s
            && self.extra_bytes == row.identity.extra_bytes
    }

    /// Converts the session to a row, filling in only the fields that an index needs.
    pub(crate) fn to_row(&self) -> sessions::SessionRow {
        let identity = MqttIdentity {
            key: self.key.to_string(),
            client_id: String::new(),
            name: self.name.to_string(),
            principal: self.login.principal.clone(),
            owner: self.owner,
            extra_bytes: self.extra_bytes,
            connected_server: self.connected_server.as_deref().map(str::to_owned),
            expiry_s: self.expiry_s,
        };
        sessions::SessionRow {
            fence: self.fence,
            version: self.version.load(Ordering::Relaxed),
            identity,
            disconnected_at: self.disconnected_at,
            queued: 0,
            subscriptions: self.filters().iter().map(Into::into).collect(),
        }
    }
}

/// A subscription of a persistent session.
pub(crate) struct StoredSubscription {
    pub filter: TopicFilter,
    /// One route per pattern of the filter. Empty for QoS 0, which is never queued.
    routes: Vec<Arc<StoredPattern>>,
}

impl StoredSubscription {
    pub(crate) fn new(row: sessions::SubscriptionRow) -> StoredSubscription {
        let filter = TopicFilter::from(row);
        let mut routes = Vec::new();
        if filter.qos() > 0
            && let Ok(parsed) = filter.parse()
        {
            routes.extend(parsed.patterns().map(|pattern| {
                Arc::new(StoredPattern {
                    filter: filter.clone(),
                    pattern: pattern.clone(),
                    group: parsed.group.clone(),
                })
            }));
        }
        StoredSubscription { filter, routes }
    }

    /// Pairs each route with `session`.
    pub(crate) fn targets<'a>(
        &'a self,
        session: &'a Arc<StoredSession>,
    ) -> impl Iterator<Item = SessionTarget> + 'a {
        self.routes.iter().map(|route| SessionTarget {
            session: session.clone(),
            route: route.clone(),
            group: None,
        })
    }

    fn bytes(&self) -> usize {
        filter_bytes(&self.filter.text)
    }
}

/// One pattern of a stored subscription.
pub(crate) struct StoredPattern {
    pub filter: TopicFilter,
    pub pattern: Pattern,
    /// The group name, if the subscription is shared.
    pub group: Option<Arc<str>>,
}

/// A destination for messages: a session, and one pattern that it subscribes to.
#[derive(Clone)]
pub(crate) struct SessionTarget {
    pub session: Arc<StoredSession>,
    pub route: Arc<StoredPattern>,
    /// The shared subscription for which this target was chosen as the receiving member, if any.
    pub group: Option<Box<SharedGroup>>,
}

impl SessionTarget {
    fn key(&self) -> (SessionId, u64) {
        (self.session.fence.session, self.route.filter.number)
    }
}

/// All persistent sessions, searchable by key and by channel.
#[derive(Default)]
pub(crate) struct SessionIndex {
    sessions: HashMap<SessionKey, Arc<StoredSession>>,
    tree: PatternTree<PatternTargets>,
    /// The bytes charged to each tenant.
    pub usage: TenantBytes,
    /// The number of sessions per tenant.
    pub counts: TenantBytes,
    /// The number of connected sessions, by server ID. No number is 0.
    pub sessions_per_server: HashMap<Arc<str>, usize>,
    /// The table version up to which all changes have been applied.
    version: i64,
    /// The sessions that peers have sent (*pushed*) to this server because it failed to refresh its
    /// index in time. They are newer than `version`.
    pushed: Option<Box<SessionIndex>>,
}

/// The targets that share one pattern.
struct PatternTargets {
    pattern: Pattern,
    targets: RwLock<BTreeMap<(SessionId, u64), SessionTarget>>,
}

impl AsRef<Pattern> for PatternTargets {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

impl SessionIndex {
    pub(crate) fn get(&self, key: SessionKey) -> Option<&Arc<StoredSession>> {
        self.sessions.get(&key)
    }

    pub(crate) fn all(&self) -> Vec<Arc<StoredSession>> {
        self.sessions.values().cloned().collect()
    }

    /// Returns whether the index has any subscription for which messages are queued.
    pub(crate) fn has_targets(&self) -> bool {
        !self.tree.is_empty() || self.pushed.is_some()
    }

    /// Returns the QoS 1 and 2 subscriptions that match `channel`.
    pub(crate) fn matching(&self, channel: &str) -> Vec<SessionTarget> {
        let mut found = Vec::new();
        self.tree.for_each_match(channel, &mut |node| {
            found.extend(node.targets.read().values().cloned())
        });
        found.retain(|target| !target.route.filter.excludes(channel));
        if let Some(pushed) = &self.pushed {
            pushed.overlay(channel, &mut found);
        }
        found
    }

    /// Updates `targets`, the result of matching `channel` against an older index.
    ///
    /// For each session in this index, the old targets of its non-shared subscriptions are replaced
    /// with current ones.
    pub(crate) fn overlay(&self, channel: &str, targets: &mut Vec<SessionTarget>) {
        targets.retain(|target| {
            target.route.group.is_some() || self.get(target.session.key).is_none()
        });
        let current = self.matching(channel).into_iter();
        targets.extend(current.filter(|target| target.route.group.is_none()));
    }

    /// Returns the table version up to which all changes have been applied.
    pub(crate) fn version(&self) -> i64 {
        self.version
    }

    /// Records that all changes up to `version` have been applied, and drops the pushed sessions
    /// that are now obsolete.
    pub(crate) fn advance(&mut self, version: i64, is_snapshot: bool) {
        self.version = version;
        // After a full reload (a snapshot), drop all pushed sessions. The database may have failed
        // over and lost commits, in which case the table may never reach their versions.
        if let Some(pushed) = self.pushed.take()
            && !is_snapshot
        {
            for session in pushed.all() {
                self.add_pushed(session);
            }
        }
    }

    /// Adds a session pushed by a peer, unless a newer version is known. It is visible only to
    /// [`SessionIndex::matching`].
    pub(crate) fn add_pushed(&mut self, session: Arc<StoredSession>) {
        let existing = self.pushed.as_ref().and_then(|it| it.get(session.key));
        let known = existing.map_or(self.version, |it| it.version.load(Ordering::Relaxed));
        if session.version.load(Ordering::Relaxed) > known {
            let pushed = self.pushed.get_or_insert_default();
            pushed.put(session.key, Some(session));
        }
    }

    /// Replaces or removes a session, and returns the old one.
    pub(crate) fn put(
        &mut self,
        key: SessionKey,
        new: Option<Arc<StoredSession>>,
    ) -> Option<Arc<StoredSession>> {
        let old = self.sessions.remove(&key);
        if let Some(old) = &old {
            self.usage.remove(old.owner, old.bytes());
            self.counts.remove(old.owner, 1);
            if let Some(server_id) = &old.connected_server
                && let Some(count) = self.sessions_per_server.get_mut(server_id)
            {
                *count -= 1;
                self.sessions_per_server.retain(|_, count| *count > 0);
            }
            for target in old.targets() {
                self.remove_target(&target);
            }
        }

        if let Some(new) = new {
            self.usage.add(new.owner, new.bytes());
            self.counts.add(new.owner, 1);
            if let Some(server_id) = new.connected_server.clone() {
                *self.sessions_per_server.entry(server_id).or_default() += 1;
            }
            for target in new.targets() {
                self.add_target(target);
            }
            self.sessions.insert(key, new);
        }
        old
    }

    /// Removes the subscriptions whose numbers are in `removed` from an indexed session, then adds
    /// those in `added`.
    pub(crate) fn replace_subscriptions(
        &mut self,
        session: &Arc<StoredSession>,
        removed: &[u64],
        added: Vec<StoredSubscription>,
    ) {
        let mut subscriptions = session.subscriptions.write();
        for old in removed
            .iter()
            .filter_map(|number| subscriptions.remove(number))
        {
            self.usage.remove(session.owner, old.bytes());
            for target in old.targets(session) {
                self.remove_target(&target);
            }
        }
        for subscription in added {
            self.usage.add(session.owner, subscription.bytes());
            for target in subscription.targets(session) {
                self.add_target(target);
            }
            subscriptions.insert(subscription.filter.number, subscription);
        }
    }

    fn add_target(&mut self, target: SessionTarget) {
        let pattern = &target.route.pattern;
        let node = self.tree.find(pattern).unwrap_or_else(|| {
            self.tree.insert(PatternTargets {
                pattern: pattern.clone(),
                targets: RwLock::default(),
            })
        });
        node.targets.write().insert(target.key(), target);
    }

    fn remove_target(&mut self, target: &SessionTarget) {
        let Some(node) = self.tree.find(&target.route.pattern) else {
            return;
        };
        let mut targets = node.targets.write();
        targets.remove(&target.key());
        if targets.is_empty() {
            self.tree.remove(&node.pattern);
        }
    }
}
