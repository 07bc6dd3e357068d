//! Tracks which of a channel's cached messages have no row in the database yet.
//!
//! A cached channel records the metadata version at which its history began, so a late flush never
//! brings back the messages of a deleted channel.

use super::Channel;
use crate::history::RecordBuffer;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use std::sync::Arc;

/// A snapshot of the channel state that the history writer must save.
#[derive(Debug)]
pub struct UnsavedState {
    pub last_seq: Seq,
    /// Total number of messages ever published to the channel.
    pub message_count: u64,
    /// See [`Channel::epoch`].
    pub epoch: i64,
    /// Messages that are not in the database yet.
    pub records: Option<Arc<RecordBuffer>>,
    /// If messages were dropped before they could be saved, the HLC value of the last of them.
    pub dropped_until: Option<Hlc>,
    /// Whether the cache has dropped the messages before `records` for lack of memory.
    pub has_loss: bool,
    /// Whether any of the unsaved messages was not meant for the journal.
    pub has_write_behind: bool,
    /// Whether the journal has a copy of every unsaved message.
    pub is_journaled: bool,
    /// Whether the channel was removed from memory.
    pub is_removed: bool,
}

impl UnsavedState {
    /// Returns `true` if messages are missing, but the journal has all of them.
    pub fn is_recoverable(&self) -> bool {
        self.has_loss && self.is_journaled
    }
}

impl Channel {
    /// Returns `true` if this server has accepted messages that have no row yet.
    pub fn has_unsaved(&self) -> bool {
        self.state.lock().unsaved_hlc > Hlc::ZERO
    }

    /// Returns the version of the channel metadata at which the channel was created or last cleared.
    /// A deletion with a higher version makes its current messages obsolete.
    pub fn epoch(&self) -> i64 {
        self.state.lock().epoch
    }

    /// Returns the state to save. Call this on a channel from
    /// [`History::backlog`](crate::history::History::backlog), or after
    /// [`History::prepare_early_save`](crate::history::History::prepare_early_save).
    pub fn unsaved(&self) -> UnsavedState {
        let state = self.state.lock();
        let index = &state.history_index;
        let records = index.unsaved();
        let last_missing = match &records {
            Some(records) => records.first_seq() - 1,
            None => state.seq,
        };
        let has_loss = if state.is_removed {
            state.unsaved_hlc > Hlc::ZERO
        } else {
            index.is_lost(last_missing)
        };
        let dropped_until = if state.is_removed || records.is_none() {
            has_loss.then_some(state.unsaved_hlc)
        } else {
            index.dropped_until()
        };
        UnsavedState {
            last_seq: state.seq,
            message_count: self.count_messages(&state),
            epoch: state.epoch,
            records,
            dropped_until,
            has_loss,
            has_write_behind: state.write_behind_seq > Seq::ZERO,
            is_journaled: state.write_behind_seq.max(state.refused_seq) == Seq::ZERO,
            is_removed: state.is_removed,
        }
    }

    /// Returns `true` if the cache may have dropped an unsaved message from `seq` on for lack of
    /// memory. Messages beyond the channel's limits do not count.
    pub fn has_lost_since(&self, seq: Seq) -> bool {
        let state = self.state.lock();
        if state.is_removed {
            return state.unsaved_hlc > Hlc::ZERO;
        }
        state.history_index.lost_seq >= seq
    }

    /// Records that the message `seq` has not reached the journal after all.
    pub fn mark_refused(&self, seq: Seq) {
        let mut state = self.state.lock();
        if state.unsaved_hlc > Hlc::ZERO {
            state.refused_seq = state.refused_seq.max(seq);
        }
    }

    /// Records that messages up to `seq` are in the database. Returns the change in the spill
    /// buffer's size in bytes.
    pub fn mark_saved(&self, seq: Seq) -> isize {
        let mut state = self.state.lock();
        let before = state.history_index.memory();
        state.history_index.mark_saved(seq);
        if seq == state.seq {
            state.unsaved_hlc = Hlc::ZERO;
        }
        if seq >= state.write_behind_seq {
            state.write_behind_seq = Seq::ZERO;
        }
        if seq >= state.refused_seq {
            state.refused_seq = Seq::ZERO;
        }
        state.history_index.memory() as isize - before as isize
    }
}
