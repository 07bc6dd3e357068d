//! The channels that are kept for good: how many there are, who created them, and which were deleted. Used only by
//! [`super::channel_manager`].

use crate::quota::{exceeded, Lease, Quota, Resource};
use hubbub_shared::limits::{
    MAX_CREATED_CHANNELS, MAX_CREATED_PER_TENANT, MAX_DELETED_CHANNELS, MAX_KEPT_CHANNELS,
};
use hubbub_shared::refusal::{Code, Refusal};
use indexmap::IndexMap;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The client that creates a channel, if that counts towards its limits.
pub struct Creator {
    /// The client's key.
    pub client: u64,
    /// The quota that the channel is charged to.
    pub quota: Quota,
    /// Whether the channel did not exist before, so that nothing in it belongs to others.
    pub is_owner: bool,
}

/// The record of them.
#[derive(Default)]
pub struct Kept {
    count: usize,
    creators: HashMap<Arc<str>, (Creator, Lease)>,
    /// The channels that each client owns.
    owned: HashMap<u64, HashSet<Arc<str>>>,
    by_client: HashMap<u64, usize>,
    by_tenant: HashMap<u64, usize>,
    /// Deleted channels, with when that was, in milliseconds since 1970. The latest are last.
    deleted: IndexMap<Arc<str>, i64>,
}

impl Kept {
    /// Charges one more channel to its creator. Fails with `too-many` if that exceeds a limit or a quota.
    pub fn reserve(&self, name: &str, creator: Creator) -> Result<(Creator, Lease), Refusal> {
        if self.by_client.get(&creator.client).is_some_and(|count| *count >= MAX_CREATED_CHANNELS) {
            let message = format!("you have created {MAX_CREATED_CHANNELS} channels; delete some first");
            return Err(Refusal::new(Code::TooMany, message));
        }

        let tenant = creator.quota.tenant;
        let wanted = self.by_tenant.get(&tenant.id).map_or(1, |count| count + 1);
        if wanted > MAX_CREATED_PER_TENANT || !tenant.may_hold(wanted, self.count, MAX_KEPT_CHANNELS) {
            return Err(exceeded("created channels"));
        }
        let lease = creator.quota.acquire_shared(Resource::Channels, name)?;
        Ok((creator, lease))
    }

    /// Fails with `too-many` if the cluster has [`MAX_KEPT_CHANNELS`] already.
    pub fn check_capacity(&self) -> Result<(), Refusal> {
        if self.count >= MAX_KEPT_CHANNELS {
            let message =
                format!("the servers keep {MAX_KEPT_CHANNELS} channels already, which is the limit");
            return Err(Refusal::new(Code::TooMany, message));
        }
        Ok(())
    }

    /// Records a new channel, with the result of [`Kept::reserve`] if it has a creator.
    pub fn add(&mut self, name: &Arc<str>, reservation: Option<(Creator, Lease)>) {
        self.count += 1;
        self.deleted.shift_remove(name);
        if let Some((creator, lease)) = reservation {
            if creator.is_owner {
                self.owned.entry(creator.client).or_default().insert(name.clone());
            }
            *self.by_client.entry(creator.client).or_default() += 1;
            *self.by_tenant.entry(creator.quota.tenant.id).or_default() += 1;
            self.creators.insert(name.clone(), (creator, lease));
        }
    }

    /// Records that one is no longer kept.
    pub fn remove(&mut self, name: &str) {
        self.count -= 1;
        self.remove_owner(name);
        if let Some((Creator { client, quota, .. }, _lease)) = self.creators.remove(name) {
            take_one(&mut self.by_client, client);
            take_one(&mut self.by_tenant, quota.tenant.id);
        }
    }

    /// Remembers a deletion, so that a server that was away does not bring the channel back.
    pub fn note_deleted(&mut self, name: &str, at_ms: i64) {
        self.deleted.shift_remove(name);
        if self.deleted.len() >= MAX_DELETED_CHANNELS {
            self.deleted.shift_remove_index(0);
        }
        self.deleted.insert(name.into(), at_ms);
    }

    /// The deleted channels.
    pub fn deleted(&self) -> &IndexMap<Arc<str>, i64> {
        &self.deleted
    }

    /// Ends a client's ownership of the channels that it created. They still count towards its quota.
    pub fn disown(&mut self, client: u64) {
        self.owned.remove(&client);
    }

    /// Ends the ownership of one channel. It still counts towards its creator's quota.
    pub fn remove_owner(&mut self, name: &str) {
        let Some((Creator { client, .. }, _)) = self.creators.get(name) else { return };
        if self.owned.get_mut(client).is_some_and(|names| names.remove(name) && names.is_empty()) {
            self.owned.remove(client);
        }
    }

    /// Whether a client made a channel that did not exist before.
    pub fn is_owner(&self, name: &str, client: u64) -> bool {
        self.owned.get(&client).is_some_and(|names| names.contains(name))
    }
}

fn take_one(counts: &mut HashMap<u64, usize>, key: u64) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}
