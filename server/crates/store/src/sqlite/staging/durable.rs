//! Decides when durable messages are staged.
//!
//! A commit writes one page of the per-channel index for each channel that it touches. If it has
//! only a few messages for each, those pages cost more than everything else together. Staging lets
//! the messages of many commits share them.
//!
//! The staged durable messages are always the newest ones: they are merged before another durable
//! message is inserted into `message`. The sequence numbers there thus have no gaps, and the search
//! indexer never passes a staged message.
//!
//! Only the merge updates the rows of the channels. Until then, their last sequence numbers are in
//! the writer's channel cache. A writer whose cache lacks them merges before it assigns another.

use super::{MAX_BYTES, MergeScope, SMALL_MERGE_ROWS};
use crate::sqlite::SqliteTransaction;
use crate::sqlite::space::Purpose;
use crate::{Error, Record, Transaction};
use hubbub_shared::message::id::{Hlc, Position};
use rusqlite::{Connection, Result};

/// The number of staged durable messages that triggers a merge.
const MAX_ROWS: usize = SMALL_MERGE_ROWS as usize;
/// The free space that staging needs: enough for the largest staged messages and their merged
/// copies.
const REQUIRED_BYTES: u64 = 32 << 20;
/// Staging begins after a commit with at least this many channels.
const MIN_CHANNELS: usize = 4;
/// With more messages per channel in one commit, staging was measured to save nothing.
const MAX_MESSAGES_PER_CHANNEL: usize = 4;
/// After a merge with few messages per channel, staging pauses for this many times as many messages.
/// That happens with hundreds of channels, or if several servers take turns writing.
const BACKOFF_FACTOR: usize = 32;

/// The writer's state for staging durable messages.
#[derive(Debug, Default)]
pub(crate) struct DurableStaging {
    /// The number of staged durable messages, or `None` if they must be counted again.
    rows: Option<usize>,
    /// Whether the next message may be staged even if no others are.
    should_begin: bool,
    /// The number of messages that must be committed before staging begins again.
    backoff: usize,
}

impl DurableStaging {
    /// Discards what is known about the table, after a merge, a rollback or another connection's
    /// commit.
    pub(crate) fn invalidate(&mut self) {
        self.rows = None;
    }

    fn rows(&mut self, connection: &Connection) -> Result<usize> {
        if let Some(rows) = self.rows {
            return Ok(rows);
        }
        let rows: u32 = connection
            .prepare_cached("SELECT count(*) FROM staged_message WHERE server = 0")?
            .query_row([], |row| row.get(0))?;
        Ok(*self.rows.insert(rows as usize))
    }
}

/// Counts the durable messages of one transaction, and their distinct channels.
#[derive(Debug, Default)]
pub(crate) struct CommitShape {
    first_position: Option<Position>,
    messages: usize,
    channels: usize,
}

impl CommitShape {
    fn add(&mut self, position: Position, channel_last_hlc: Hlc) {
        let first_position = *self.first_position.get_or_insert(position);
        self.messages += 1;
        self.channels += usize::from(channel_last_hlc < first_position.hlc());
    }

    fn is_scattered(&self) -> bool {
        self.channels >= MIN_CHANNELS && self.messages <= self.channels * MAX_MESSAGES_PER_CHANNEL
    }
}

impl SqliteTransaction<'_> {
    /// Returns `true` if a durable message must be staged. Otherwise, merges the staged ones, so
    /// that it can be inserted into `message`.
    ///
    /// `is_new` is `false` for an imported message, whose sequence number the merge must not adopt.
    pub(crate) fn prepare_durable(
        &mut self,
        channel: &str,
        record: &Record<'_>,
        is_new: bool,
    ) -> Result<bool, Error> {
        let last_position = self.last_position()?;
        self.run(|this| {
            let writer = &mut *this.writer;
            let rows = writer.durable_staging.rows(this.connection)?;
            let may_stage = match rows {
                0 => writer.durable_staging.should_begin,
                _ => rows < MAX_ROWS && writer.channels.has_staged_counters,
            };
            let cached = writer.channels.find(this.connection, channel)?;
            let last_hlc = cached.as_ref().map_or(Hlc::ZERO, |cached| cached.last_hlc);
            this.shape.add(Position::from_hlc(record.hlc), last_hlc);

            // The channel's row must show that the channel has messages.
            let is_eligible = cached.is_some_and(|cached| cached.is_durable && cached.messages > 0)
                && record.hlc > last_position.hlc().max(last_hlc)
                && record.bytes() <= MAX_BYTES;
            if is_new && is_eligible && may_stage {
                writer.durable_staging.rows = Some(rows + 1);
                writer.channels.has_staged_counters = true;
                return Ok(true);
            }

            writer.durable_staging.should_begin = false;
            if rows > 0 {
                // Emptying the whole table is cheaper, unless it adds many write-behind messages.
                let scope = if rows >= MAX_ROWS && !this.has_many_write_behind_rows()? {
                    MergeScope::All
                } else {
                    MergeScope::Durable
                };
                if this.merge_staged(scope)?.len() > rows / 3 {
                    this.writer.durable_staging.backoff = BACKOFF_FACTOR * rows;
                }
            }
            Ok(false)
        })
    }

    /// Returns `true` if the staging table holds more rows than two small merges.
    fn has_many_write_behind_rows(&self) -> Result<bool> {
        self.connection
            .prepare_cached("SELECT 1 FROM staged_message LIMIT 1 OFFSET ?1")?
            .exists([2 * SMALL_MERGE_ROWS])
    }

    /// Moves the staged durable messages into `message`. Costs nothing if there are none.
    ///
    /// Uses the reserved disk space if necessary, because durable messages cannot be deleted until
    /// they are merged.
    pub(crate) fn merge_durable(&mut self) -> Result<()> {
        if self.writer.durable_staging.rows(self.connection)? == 0 {
            return Ok(());
        }
        let purpose = self.writer.space.purpose;
        self.writer
            .space
            .apply(self.connection, Purpose::Deletion)?;
        self.merge_staged(MergeScope::Durable)?;
        self.writer.space.apply(self.connection, purpose)
    }

    /// Decides whether the next transaction begins staging, on the assumption that it resembles
    /// this one.
    pub(crate) fn plan_durable_staging(&mut self) -> Result<()> {
        if self.shape.messages == 0 {
            return Ok(());
        }
        let writer = &mut *self.writer;
        let staging = &mut writer.durable_staging;
        staging.backoff = staging.backoff.saturating_sub(self.shape.messages);
        staging.should_begin = staging.backoff == 0
            && self.shape.is_scattered()
            && !writer.files.is_in_memory()
            && writer.space.has_room(self.connection, REQUIRED_BYTES)?;
        Ok(())
    }
}
