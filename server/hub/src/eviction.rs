//! Chooses the idle channel to evict when the server has too many. Used only by [`crate::channel_manager`].

use crate::channel::Channel;
use crate::history::EvictionQueue;
use crate::quota::{Tenant, Tier};
use std::collections::HashMap;
use std::sync::Arc;

/// The idle channels, in one CLOCK queue per tenant that opened them.
///
/// Evicting a channel deletes its history. Victims come from the longest queue, so that a tenant who opens channels without
/// end displaces its own.
#[derive(Default)]
pub(crate) struct IdleChannels(HashMap<u64, EvictionQueue, foldhash::fast::RandomState>);

impl IdleChannels {
    /// The tenant of channels that messages from other servers open. Their publishers are not known here.
    pub(crate) const PEERS: Tenant = Tenant { id: 2, tier: Tier::Account };

    /// Returns the key of a tenant's queue. Addresses are cheap, so all anonymous clients share one.
    pub(crate) fn key(tenant: Tenant) -> u64 {
        match tenant.tier {
            Tier::Unlimited => 0,
            Tier::Anonymous => 1,
            Tier::Account => tenant.id,
        }
    }

    /// Appends a channel to its queue, or removes it.
    pub(crate) fn set(&mut self, channel: &Arc<Channel>, is_idle: bool) {
        let queue = self.0.entry(channel.eviction_key).or_insert_with(|| EvictionQueue::new(|channel| &channel.idle_ticket));
        queue.set(channel, is_idle);
    }

    /// Removes and returns the next candidate for eviction.
    pub(crate) fn pop(&mut self) -> Option<Arc<Channel>> {
        self.0.values_mut().max_by_key(|queue| queue.len())?.pop_front()
    }
}
