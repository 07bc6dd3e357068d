//! Selects which idle channel to evict.

use crate::channel::Channel;
use crate::history::EvictionQueue;
use crate::quota::{Tenant, Tier};
use std::collections::HashMap;
use std::sync::Arc;

/// The idle channels, in one CLOCK (second-chance) queue per tenant. A tenant is an account or an
/// anonymous address, and a channel belongs to the tenant that created it.
///
/// Eviction deletes a channel's history. Channels are evicted from the longest queue, so a tenant
/// that keeps creating channels displaces only its own.
#[derive(Default)]
pub(crate) struct IdleChannels(HashMap<u64, EvictionQueue, foldhash::fast::RandomState>);

impl IdleChannels {
    /// The tenant that owns channels created by messages from other servers, since the publishers
    /// of those messages are unknown. Its ID must differ from the keys 0 and 1 in
    /// [`IdleChannels::key`].
    pub(crate) const PEERS: Tenant = Tenant {
        id: 2,
        tier: Tier::Account,
    };

    /// Returns the key of a tenant's queue. Unlimited tenants share one queue. So do anonymous
    /// clients, because an attacker can easily obtain more addresses.
    pub(crate) fn key(tenant: Tenant) -> u64 {
        match tenant.tier {
            Tier::Unlimited => 0,
            Tier::Anonymous => 1,
            Tier::Account => tenant.id,
        }
    }

    /// Adds the channel to its queue if it is idle, and removes it otherwise.
    pub(crate) fn set(&mut self, channel: &Arc<Channel>, is_idle: bool) {
        let queue = self
            .0
            .entry(channel.eviction_key)
            .or_insert_with(|| EvictionQueue::new(|channel| &channel.idle_ticket));
        queue.set(channel, is_idle);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.values().all(|queue| queue.len() == 0)
    }

    /// Removes and returns the next candidate for eviction.
    pub(crate) fn pop(&mut self) -> Option<Arc<Channel>> {
        self.0
            .values_mut()
            .max_by_key(|queue| queue.len())?
            .pop_front()
    }
}
