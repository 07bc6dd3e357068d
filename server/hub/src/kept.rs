//! The channels that are kept for good: how many there are, who created them, and which were deleted. Used only by
//! [`super::channel_manager`].

use hubbub_shared::limits::{
    MAX_CREATED_BY_ADDRESS, MAX_CREATED_CHANNELS, MAX_DELETED_CHANNELS, MAX_KEPT_CHANNELS,
};
use hubbub_shared::refusal::{Code, Refusal};
use indexmap::IndexMap;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The client that creates a channel, if that counts towards its limits.
#[derive(Debug, Clone, Copy)]
pub struct Creator {
    /// Its key.
    pub client: u64,
    /// Its address.
    pub ip: IpAddr,
    /// Whether the channel did not exist before, so that nothing in it belongs to others.
    pub is_owner: bool,
}

/// The record of them.
#[derive(Default)]
pub struct Kept {
    count: usize,
    creators: HashMap<Arc<str>, Creator>,
    /// The channels that each client owns.
    owned: HashMap<u64, HashSet<Arc<str>>>,
    by_client: HashMap<u64, usize>,
    by_address: HashMap<IpAddr, usize>,
    /// Deleted channels, with when that was, in milliseconds since 1970. The latest are last.
    deleted: IndexMap<Arc<str>, i64>,
}

impl Kept {
    /// Whether one more channel may be kept.
    pub fn has_room(&self, creator: Option<Creator>) -> Result<(), Refusal> {
        let too_many = |message: String| Err(Refusal::new(Code::TooMany, message));
        if self.count >= MAX_KEPT_CHANNELS {
            return too_many(format!(
                "the servers keep {MAX_KEPT_CHANNELS} channels already, which is the limit"
            ));
        }
        let Some(Creator { client, ip, .. }) = creator else { return Ok(()) };
        if self.by_client.get(&client).is_some_and(|count| *count >= MAX_CREATED_CHANNELS) {
            return too_many(format!("you have created {MAX_CREATED_CHANNELS} channels; delete some first"));
        }
        if self.by_address.get(&ip).is_some_and(|count| *count >= MAX_CREATED_BY_ADDRESS) {
            let message = format!("clients at {ip} have created {MAX_CREATED_BY_ADDRESS} channels");
            return too_many(message + "; an operator can delete some");
        }
        Ok(())
    }

    /// Records a new one.
    pub fn add(&mut self, name: &Arc<str>, creator: Option<Creator>) {
        self.count += 1;
        self.deleted.shift_remove(name);
        if let Some(creator) = creator {
            if creator.is_owner {
                self.owned.entry(creator.client).or_default().insert(name.clone());
            }
            *self.by_client.entry(creator.client).or_default() += 1;
            *self.by_address.entry(creator.ip).or_default() += 1;
            self.creators.insert(name.clone(), creator);
        }
    }

    /// Records that one is no longer kept.
    pub fn remove(&mut self, name: &str) {
        self.count -= 1;
        if let Some(Creator { client, ip, .. }) = self.creators.remove(name) {
            if self.owned.get_mut(&client).is_some_and(|names| names.remove(name) && names.is_empty()) {
                self.owned.remove(&client);
            }
            take_one(&mut self.by_client, client);
            take_one(&mut self.by_address, ip);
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

    /// Whether a client made a channel that did not exist before.
    pub fn is_owner(&self, name: &str, client: u64) -> bool {
        self.owned.get(&client).is_some_and(|names| names.contains(name))
    }
}

fn take_one<K: std::hash::Hash + Eq>(counts: &mut HashMap<K, usize>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}
