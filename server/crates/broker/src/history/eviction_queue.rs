//! A FIFO queue of eviction candidates that supports removal from the middle.

use crate::channel::Channel;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Channels in the order in which they are considered for eviction. Callers requeue a channel to
/// give it a second chance, as in the CLOCK algorithm.
pub(crate) struct EvictionQueue {
    /// The queued channels by *ticket*, a number that increases with each insertion.
    by_ticket: BTreeMap<u64, Arc<Channel>>,
    last_ticket: u64,
    /// Returns the field in which a channel stores its ticket for this queue. A ticket of 0 means
    /// "not queued".
    ticket_of: fn(&Channel) -> &AtomicU64,
}

impl EvictionQueue {
    pub(crate) fn new(ticket_of: fn(&Channel) -> &AtomicU64) -> EvictionQueue {
        EvictionQueue {
            by_ticket: BTreeMap::new(),
            last_ticket: 0,
            ticket_of,
        }
    }

    /// Adds the channel to the back of the queue if `is_member` is `true`, and removes it
    /// otherwise. A channel that is already queued does not move.
    pub(crate) fn set(&mut self, channel: &Arc<Channel>, is_member: bool) {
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

    pub(crate) fn len(&self) -> usize {
        self.by_ticket.len()
    }

    pub(crate) fn pop_front(&mut self) -> Option<Arc<Channel>> {
        let (_, channel) = self.by_ticket.pop_first()?;
        (self.ticket_of)(&channel).store(0, Ordering::Relaxed);
        Some(channel)
    }
}
