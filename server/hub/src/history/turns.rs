//! Which channels make room first when there are too many, or too much history. Used only by
//! [`crate::eviction`] and [`super`].

use crate::channel::Channel;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// Channels in the order in which they are examined when room is needed. One to which something was published since
/// then gets a second chance (the CLOCK algorithm).
pub struct EvictionQueue {
    by_ticket: BTreeMap<u64, Arc<Channel>>,
    last_ticket: u64,
    /// Where a channel has its turn.
    ticket_of: fn(&Channel) -> &AtomicU64,
}

impl EvictionQueue {
    /// No channels.
    pub fn new(ticket_of: fn(&Channel) -> &AtomicU64) -> EvictionQueue {
        EvictionQueue { by_ticket: BTreeMap::new(), last_ticket: 0, ticket_of }
    }

    /// Puts a channel at the end, or takes it out.
    pub fn set(&mut self, channel: &Arc<Channel>, is_member: bool) {
        let ticket = (self.ticket_of)(channel);
        let old = ticket.load(Ordering::Relaxed);
        if is_member && old == 0 {
            self.last_ticket += 1;
            ticket.store(self.last_ticket, Ordering::Relaxed);
            self.by_ticket.insert(self.last_ticket, channel.clone());
        } else if !is_member && old != 0 {
            ticket.store(0, Ordering::Relaxed);
            self.by_ticket.remove(&old);
        }
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.by_ticket.len()
    }

    /// Takes the channel that is next.
    pub fn pop_front(&mut self) -> Option<Arc<Channel>> {
        let (_, channel) = self.by_ticket.pop_first()?;
        (self.ticket_of)(&channel).store(0, Ordering::Relaxed);
        Some(channel)
    }
}
