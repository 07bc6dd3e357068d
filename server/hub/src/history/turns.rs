//! Which channels make room first when there are too many, or too much history. Used only by
//! [`crate::eviction`] and [`super`].

use crate::channel::Channel;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// Channels in the order in which they are examined when room is needed. One to which something was published since
/// then gets a second chance (the CLOCK algorithm).
pub struct Turns {
    by_turn: BTreeMap<u64, Arc<Channel>>,
    last_turn: u64,
    /// Where a channel has its turn.
    turn_of: fn(&Channel) -> &AtomicU64,
}

impl Turns {
    /// No channels.
    pub fn new(turn_of: fn(&Channel) -> &AtomicU64) -> Turns {
        Turns { by_turn: BTreeMap::new(), last_turn: 0, turn_of }
    }

    /// Puts a channel at the end, or takes it out.
    pub fn set(&mut self, channel: &Arc<Channel>, belongs: bool) {
        let turn = (self.turn_of)(channel);
        let old = turn.load(Ordering::Relaxed);
        if belongs && old == 0 {
            self.last_turn += 1;
            turn.store(self.last_turn, Ordering::Relaxed);
            self.by_turn.insert(self.last_turn, channel.clone());
        } else if !belongs && old != 0 {
            turn.store(0, Ordering::Relaxed);
            self.by_turn.remove(&old);
        }
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.by_turn.len()
    }

    /// Takes the channel that is next.
    pub fn take_first(&mut self) -> Option<Arc<Channel>> {
        let (_, channel) = self.by_turn.pop_first()?;
        (self.turn_of)(&channel).store(0, Ordering::Relaxed);
        Some(channel)
    }
}
