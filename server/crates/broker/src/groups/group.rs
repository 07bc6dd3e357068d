//! A consumer group (a durable work queue) and the members that are connected to this server.

use crate::client::{Client, MemberConfig};
use event_listener::Event;
use hubbub_shared::clock;
use hubbub_shared::names::Pattern;
use hubbub_shared::principal::Principal;
use indexmap::IndexMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// The ID of a group, which is also the ID of its job queue in the database. It is never reused.
pub type GroupId = i64;

/// A group's pattern and name, which together identify it.
pub type GroupKey = (Pattern, Arc<str>);

/// A consumer group as stored in the database.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GroupDefinition {
    pub id: GroupId,
    /// The channel or pattern.
    pub pattern: String,
    pub name: String,
    /// `None` if the group was created on a hub without accounts.
    pub owner: Option<Principal>,
}

/// A consumer group. Its jobs are stored in the database.
pub struct ConsumerGroup {
    pub id: GroupId,
    pub key: GroupKey,
    /// When this server started enqueueing jobs for the group.
    pub added_at: Instant,
    pub(super) owner: Mutex<Option<Principal>>,
    pub(super) members: Mutex<GroupMembers>,
    /// Whether a member has joined since the last call to
    /// [`ConsumerGroup::check_and_reset_activity`].
    has_recent_join: AtomicBool,
    activity: Arc<GroupActivity>,
}

#[derive(Default)]
pub(super) struct GroupMembers {
    pub by_key: IndexMap<u64, (Arc<Client>, MemberConfig)>,
    /// The index of the next member in round-robin order.
    next: usize,
}

/// Pending notifications for the dispatcher, the task that delivers jobs from the database.
#[derive(Default)]
pub(super) struct GroupActivity {
    pub event: Event,
    pub groups_with_new_jobs: Mutex<BTreeSet<GroupId>>,
    pub groups_with_new_members: Mutex<BTreeSet<GroupId>>,
}

impl ConsumerGroup {
    pub(super) fn new(
        id: GroupId,
        key: GroupKey,
        owner: Option<Principal>,
        activity: Arc<GroupActivity>,
    ) -> ConsumerGroup {
        ConsumerGroup {
            id,
            key,
            added_at: clock::now(),
            owner: Mutex::new(owner),
            members: Mutex::default(),
            has_recent_join: AtomicBool::new(false),
            activity,
        }
    }

    /// Returns the channel or pattern whose messages become the group's jobs.
    pub fn pattern(&self) -> &Pattern {
        &self.key.0
    }

    pub fn name(&self) -> &Arc<str> {
        &self.key.1
    }

    /// Returns the stored owner. Its account may have been deleted since.
    pub fn owner(&self) -> Option<Principal> {
        self.owner.lock().clone()
    }

    /// Returns the group's definition, as cached by this server.
    pub fn definition(&self) -> GroupDefinition {
        GroupDefinition {
            id: self.id,
            pattern: self.pattern().to_string(),
            name: self.name().to_string(),
            owner: self.owner(),
        }
    }

    /// Returns the number of members on this server.
    pub fn member_count(&self) -> usize {
        self.members.lock().by_key.len()
    }

    /// Returns the members on this server.
    pub fn members(&self) -> Vec<Arc<Client>> {
        self.members
            .lock()
            .by_key
            .values()
            .map(|(client, _)| client.clone())
            .collect()
    }

    /// Returns `true` if the group has had a local member since the last call.
    pub fn check_and_reset_activity(&self) -> bool {
        self.has_recent_join.swap(false, Ordering::Relaxed) || self.member_count() > 0
    }

    /// Adds a member, or updates its configuration.
    pub(crate) fn join(&self, client: &Arc<Client>, config: MemberConfig) {
        self.members
            .lock()
            .by_key
            .insert(client.key, (client.clone(), config));
        self.has_recent_join.store(true, Ordering::Relaxed);
        self.activity.groups_with_new_members.lock().insert(self.id);
        self.activity.event.notify(1);
    }

    pub(crate) fn leave(&self, client: &Client) {
        self.members.lock().by_key.swap_remove(&client.key);
    }

    /// Returns the next member in round-robin order for which `accepts` returns `true`.
    pub(super) fn next_member(
        &self,
        mut accepts: impl FnMut(&Client, &MemberConfig) -> bool,
    ) -> Option<(Arc<Client>, MemberConfig)> {
        let GroupMembers { by_key, next } = &mut *self.members.lock();
        let mut indexes = (0..by_key.len()).map(|n| (*next + n) % by_key.len());
        let index = indexes.find(|index| accepts(&by_key[*index].0, &by_key[*index].1))?;
        *next = index + 1;
        Some(by_key[index].clone())
    }
}
