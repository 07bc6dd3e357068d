//! An index of channels by the time of their last message.
//!
//! It lets a replay skip the channels that have been silent since its start. The times are coarse,
//! so that a publish rarely has to update the index.

use crate::channel::Channel;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A channel's last message is at most this much later than its key, as a difference of hybrid
/// logical clock (HLC) values.
const RESOLUTION: u64 = Hlc::at(Timestamp::from_unix_ms(8_000)).get();

/// The channels that have had messages since the server started. Each key is the HLC value of one
/// of the channel's last messages.
#[derive(Default)]
pub struct ActivityIndex(Mutex<BTreeMap<Hlc, Arc<Channel>>>);

impl ActivityIndex {
    /// Returns the least key of any channel that has messages later than `hlc`.
    pub fn first_key(hlc: Hlc) -> Hlc {
        hlc.saturating_sub(RESOLUTION)
    }

    /// Returns up to `limit` channels with their keys, in ascending order from `start`. A channel's
    /// key only increases, so an incremental scan misses none.
    pub fn list_from(&self, start: Hlc, limit: usize) -> Vec<(Hlc, Arc<Channel>)> {
        let channels = self.0.lock();
        let next = channels.range(start..).take(limit);
        next.map(|(key, channel)| (*key, channel.clone())).collect()
    }

    /// Returns `true` if a message with this HLC value requires [`ActivityIndex::update`].
    #[inline]
    pub(crate) fn is_stale(key: Hlc, hlc: Hlc) -> bool {
        hlc > key + RESOLUTION
    }

    /// Moves a channel to the HLC value of a new message. `key` is 0 if it is not indexed yet.
    #[cold]
    pub(crate) fn update(&self, channel: &Arc<Channel>, key: &mut Hlc, hlc: Hlc) {
        let mut channels = self.0.lock();
        let entry = channels.remove(key).unwrap_or_else(|| channel.clone());
        channels.insert(hlc, entry);
        *key = hlc;
    }

    pub(crate) fn remove(&self, key: Hlc) {
        self.0.lock().remove(&key);
    }
}
