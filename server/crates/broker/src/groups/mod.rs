//! The in-memory state of consumer groups: a cache of their definitions, their local members, and
//! the jobs in flight.
//!
//! A cached group is attached to its channel or pattern like a subscriber, so a publish finds it
//! without a separate lookup. The server's dispatcher task moves jobs between the database and
//! [`Deliveries`].

mod deliveries;
pub(crate) mod group;

pub use deliveries::{
    Capacity, Deliveries, Disposition, FinishedJob, LeasedJob, OnCommit, unknown_delivery,
};
pub use group::{ConsumerGroup, GroupDefinition, GroupId, GroupKey};

use crate::channel::manager::ChannelManager;
use crate::turn::TurnContext;
use event_listener::EventListener;
use group::GroupActivity;
use hubbub_shared::encoding::{Outgoing, Revocation};
use hubbub_shared::names::{Pattern, validate_client_name};
use hubbub_shared::protocol::error::ProtocolError;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

/// The consumer groups of one server.
#[derive(Default)]
pub struct Groups {
    pub deliveries: Deliveries,
    cache: RwLock<GroupCache>,
    /// Serializes updates. Unlike `cache`, it may be held while locking channels.
    update_lock: Mutex<()>,
}

#[derive(Default)]
struct GroupCache {
    /// The database version of the group definitions in this cache, or `None` if the cache may
    /// differ from the database.
    version: Option<i64>,
    by_key: BTreeMap<GroupKey, Arc<ConsumerGroup>>,
    by_id: HashMap<GroupId, Arc<ConsumerGroup>>,
}

impl Groups {
    pub fn find(&self, key: &GroupKey) -> Option<Arc<ConsumerGroup>> {
        self.cache.read().by_key.get(key).cloned()
    }

    pub fn get(&self, id: GroupId) -> Option<Arc<ConsumerGroup>> {
        self.cache.read().by_id.get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Arc<ConsumerGroup>> {
        self.cache.read().by_key.values().cloned().collect()
    }

    /// Returns the ID and local member count of each group that has local members.
    pub fn member_counts(&self) -> Vec<(GroupId, usize)> {
        let counts = self
            .all()
            .into_iter()
            .map(|group| (group.id, group.member_count()));
        counts.filter(|(_, members)| *members > 0).collect()
    }

    /// Returns the database version of the cached group definitions, or `None` if the cache may
    /// differ from the database.
    pub fn version(&self) -> Option<i64> {
        self.cache.read().version
    }

    /// Returns the groups that match a channel, and the [`Groups::version`] at the time of the
    /// lookup.
    pub fn matching(&self, channel: &str, is_private: bool) -> (Vec<GroupId>, Option<i64>) {
        let cache = self.cache.read();
        let groups = cache
            .by_key
            .values()
            .filter(|group| group.pattern().matches(channel))
            .filter(|group| !(is_private && group.pattern().has_wildcards()));
        (groups.map(|group| group.id).collect(), cache.version)
    }

    /// Adds a group that was just committed, without waiting for the next [`Groups::reload`]. If
    /// the group is already cached, updates its owner.
    ///
    /// # Errors
    /// Fails if the group's channel cannot be created.
    pub fn add(
        &self,
        definition: GroupDefinition,
        channels: &ChannelManager,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let _guard = self.update_lock.lock();
        self.cache.write().version = None;
        self.insert(definition, channels, turn)
    }

    /// Removes a group that was just deleted, without waiting for the next [`Groups::reload`], and
    /// unsubscribes its members.
    pub fn remove(&self, group: &ConsumerGroup, channels: &ChannelManager, turn: &mut TurnContext) {
        let _guard = self.update_lock.lock();
        self.cache.write().version = None;
        self.evict(group, channels, turn);
    }

    /// Replaces the cache with a snapshot of the database that was requested at `read_at`.
    pub fn reload(
        &self,
        version: i64,
        snapshot: Vec<GroupDefinition>,
        read_at: Instant,
        channels: &ChannelManager,
        turn: &mut TurnContext,
    ) {
        let _guard = self.update_lock.lock();
        self.cache.write().version = None;
        let ids: BTreeSet<GroupId> = snapshot.iter().map(|group| group.id).collect();
        let mut matches_snapshot = true;
        for group in self.all().iter().filter(|group| !ids.contains(&group.id)) {
            if group.added_at < read_at {
                self.evict(group, channels, turn);
            } else {
                // The group may be newer than the snapshot.
                matches_snapshot = false;
            }
        }

        for definition in snapshot {
            if let Err(error) = self.insert(definition, channels, turn) {
                log::debug!("cannot load a group yet: {error}");
                matches_snapshot = false;
            }
        }
        self.cache.write().version = matches_snapshot.then_some(version);
    }

    /// Notifies the dispatcher that jobs were committed for these groups.
    pub fn notify_new_jobs(&self, groups: &[GroupId]) {
        if !groups.is_empty() {
            self.activity().groups_with_new_jobs.lock().extend(groups);
            self.activity().event.notify(1);
        }
    }

    /// Returns the groups that have received jobs since the last call.
    pub fn take_groups_with_new_jobs(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.activity().groups_with_new_jobs.lock())
    }

    /// Returns the groups that have gained members since the last call.
    pub fn take_groups_with_new_members(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.activity().groups_with_new_members.lock())
    }

    /// Listens for new jobs, members and completions. Only the dispatcher may call this.
    pub fn listen(&self) -> EventListener {
        self.activity().event.listen()
    }

    fn activity(&self) -> &Arc<GroupActivity> {
        &self.deliveries.activity
    }

    fn insert(
        &self,
        definition: GroupDefinition,
        channels: &ChannelManager,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let GroupDefinition { id, owner, .. } = definition;
        let pattern = Pattern::parse(&definition.pattern)?;
        let key: GroupKey = (pattern, validate_client_name(&definition.name)?.into());
        match self.find(&key) {
            Some(existing) if existing.id == id => {
                *existing.owner.lock() = owner;
                return Ok(());
            }
            Some(newer) if newer.id > id => return Ok(()),
            Some(deleted) => self.evict(&deleted, channels, turn),
            None => {}
        }

        let group = ConsumerGroup::new(id, key.clone(), owner, self.activity().clone());
        let group = Arc::new(group);
        channels.attach_group(&group, turn.now)?;
        let mut cache = self.cache.write();
        cache.by_id.insert(id, group.clone());
        cache.by_key.insert(key, group);
        Ok(())
    }

    fn evict(&self, group: &ConsumerGroup, channels: &ChannelManager, turn: &mut TurnContext) {
        let mut cache = self.cache.write();
        if cache.by_id.remove(&group.id).is_none() {
            return;
        }
        cache.by_key.remove(&group.key);
        drop(cache);

        let pattern = group.pattern();
        let notice = Outgoing::Revoked(Revocation::Group {
            group: group.name(),
            channel: pattern.as_str(),
        });
        for client in group.members() {
            channels.unsubscribe(&client, pattern);
            turn.write(&client, 0, |out| client.encode(&notice, out));
        }
        channels.detach_group(group);
    }
}
