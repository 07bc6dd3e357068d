//! Finds the rows of the journal that a flood on one channel has made obsolete.
//!
//! A commit deletes them before it appends its own row, which then reuses their pages. So a flood
//! cycles through a few cached pages, and they need no separate transaction to be zeroed.

use crate::journal::JournalEntry;
use hubbub_broker::Channel;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// How many times a channel's limit of messages the later rows must hold. Recovery then trims some
/// of those, and so records that all earlier messages are gone.
const RETENTION_FACTOR: usize = 2;

/// The latest rows of the journal, as far as they belong to one channel and have no idempotency keys.
#[derive(Default)]
pub(super) struct Flood {
    channel: Option<Arc<Channel>>,
    rows: VecDeque<Row>,
    messages: usize,
}

struct Row {
    id: i64,
    messages: usize,
    bytes: usize,
}

/// Consecutive rows whose messages the retention has dropped.
pub(super) struct ObsoleteRows {
    pub ids: RangeInclusive<i64>,
    pub bytes: usize,
}

impl Flood {
    /// Adds the row `id` with these entries. Returns the rows that become obsolete by its commit, if a
    /// channel keeps `limit` messages.
    pub(super) fn add(
        &mut self,
        id: i64,
        entries: &[&JournalEntry],
        limit: usize,
    ) -> Option<ObsoleteRows> {
        let is_part = |entry: &&JournalEntry| {
            let channel = self.channel.as_ref();
            !entry.has_keys && channel.is_some_and(|it| Arc::ptr_eq(it, &entry.channel))
        };
        if !entries.iter().all(is_part) {
            self.channel = entries.last().map(|entry| entry.channel.clone());
            self.rows.clear();
            self.messages = 0;
            return None;
        }

        let row = Row {
            id,
            messages: entries.iter().map(|entry| entry.len).sum(),
            bytes: entries.iter().map(|entry| entry.size()).sum(),
        };
        self.messages += row.messages;
        self.rows.push_back(row);

        let first = self.rows[0].id;
        let needed = limit.saturating_mul(RETENTION_FACTOR);
        let mut bytes = 0;
        while let Some(row) = (self.rows).pop_front_if(|row| self.messages - row.messages > needed)
        {
            self.messages -= row.messages;
            bytes += row.bytes;
        }
        let ids = first..=self.rows[0].id - 1;
        (!ids.is_empty()).then_some(ObsoleteRows { ids, bytes })
    }
}
