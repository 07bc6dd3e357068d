//! Keeps this server's row in `unmarked_write_behind`. See [`unclean_stop`].
//!
//! Flushing a channel at once would do as well. But the row costs at most two small commits per
//! flush, however many channels are new.

use super::history_writer::DatabaseWriter;
use crate::Durability;
use crate::messages::unclean_stop;

/// The writer's record of the channels that have yet to be marked as having write-behind messages.
pub(super) struct Unmarked {
    /// The count of write-behind channels before the latest complete flush, which has marked them.
    pub marked: u64,
    /// Whether the row exists, or `None` after a commit that has failed.
    has_row: Option<bool>,
}

impl Unmarked {
    pub(super) fn new() -> Unmarked {
        Unmarked {
            marked: 0,
            has_row: Some(false),
        }
    }

    /// Returns `true` if the row is known to exist, so that further channels change nothing.
    pub(super) fn has_row(&self) -> bool {
        self.has_row == Some(true)
    }
}

impl DatabaseWriter {
    /// Returns `true` if [`DatabaseWriter::update_unmarked`] has work to do.
    pub(super) fn is_unmarked_outdated(&self) -> bool {
        // The flush retries while the database fails.
        self.last_error.is_none() && self.unmarked.has_row != Some(self.has_unmarked())
    }

    /// Inserts or deletes the row, if necessary.
    pub(super) fn update_unmarked(&mut self) {
        let history = &self.broker.channels.history;
        let count = history.write_behind_channels();
        // A command may have had the channels flushed.
        if count > self.unmarked.marked && history.backlog().is_empty() {
            self.unmarked.marked = count;
        }
        if !self.is_unmarked_outdated() {
            return;
        }

        let is_set = self.has_unmarked();
        let broker = self.broker.clone();
        let result = self.transact(Durability::Relaxed, &[], |transaction| {
            unclean_stop::set_unmarked(transaction, &broker.origin, is_set)
        });
        self.unmarked.has_row = result.is_ok().then_some(is_set);
        self.schedule_sync();
    }

    fn has_unmarked(&self) -> bool {
        self.broker.channels.history.write_behind_channels() > self.unmarked.marked
    }
}
