//! A staging table for flushes that have few write-behind messages per channel, similar to the first
//! level of an LSM tree.
//!
//! Inserting a message into `message` writes an index page and the channel's row, and trimming it
//! later writes more pages. That adds up to about 9 kB per message, unless many messages of one
//! channel share those pages. `staged_message` has no index by channel, so a commit only appends.
//! Its rows are merged into `message` in bulk. Until then, readers scan them, and the
//! channel's counters exclude them. Durable messages are never staged.
//!
//! Commits wait for a merge, so nothing is staged while background transactions are small, or while
//! hundreds of channels change. A transaction that changes a channel's messages with SQL must first
//! call `flush_channel`, which merges that channel's rows.

use super::SqliteTransaction;
use super::dialect::ConnectionExt;
use super::transaction::MESSAGE_BYTES_SQL;
use crate::messages::retention::{MESSAGE_OVERHEAD_BYTES, disk_usage, needs_trim, trim_now};
use crate::page::to_columns;
use crate::{Budget, Error, Expiry, Record, SqlExt};
use hubbub_shared::Timestamp;
use rusqlite::{Connection, OptionalExtension, Result, params, params_from_iter};

/// The row count that triggers a merge. With 200 channels, a merge of this size was measured to
/// write about 1 kB per row.
const MAX_ROWS: i64 = 24_000;
/// A channel's new messages are staged only if they total at most this many bytes. Larger batches
/// are not worth writing twice.
pub(super) const MAX_BYTES: u64 = 1_024;
/// The maximum time that a row stays staged, in milliseconds. Rows can only expire after they are
/// merged.
const MAX_AGE_MS: i64 = 86_400_000;

/// Stages a message. Its `id` must exceed all others, and be at least its `hlc`.
const INSERT: &str = "INSERT INTO staged_message (id, published, channel, hlc, server,
        seq, origin, at_ms, sender, headers, reply, is_json, payload, payload_bytes)
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14)";

/// The columns that a merge copies.
const COLUMNS: &str = "channel, hlc, server, seq, origin, at_ms, sender, headers, reply, is_json,
    payload, payload_bytes";

/// Creates the temporary table that holds the messages during a merge.
pub(super) fn prepare(connection: &Connection) -> Result<()> {
    connection.execute_batch(&format!("CREATE TEMP TABLE merging ({COLUMNS})"))
}

/// The staged messages that a merge moves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum MergeScope<'a> {
    All,
    Channel(&'a str),
}

/// Returns `true` if any rows are staged. With an `expiry`, the oldest row must also have been
/// staged for too long.
pub(super) fn needs_merge(connection: &Connection, expiry: Option<Expiry>) -> Result<bool> {
    let select = "SELECT at_ms FROM staged_message ORDER BY id LIMIT 1";
    let at = connection.query_value::<i64>(select, []).optional()?;
    let Some(at) = at.map(Timestamp::from_unix_ms) else {
        return Ok(false);
    };
    // Use the absolute difference, because the timestamp may be from a clock that was ahead.
    let is_old = |expiry: Expiry| expiry.now.ms_since(at).abs() > expiry.max_age_ms.min(MAX_AGE_MS);
    Ok(expiry.is_none_or(|expiry| expiry != Expiry::NEVER && is_old(expiry)))
}

impl SqliteTransaction<'_> {
    /// Implements [`crate::Transaction::stage`].
    pub(super) fn try_stage(
        &mut self,
        channel: &str,
        records: &[Record<'_>],
        published: u64,
        limits @ (max_messages, max_bytes): (u64, u64),
    ) -> Result<bool, Error> {
        let bytes: u64 = records.iter().map(Record::bytes).sum();
        let last = match records.last() {
            Some(last) if bytes <= MAX_BYTES => last,
            _ => return Ok(false),
        };
        let Some(cached) = self.run(|this| Ok(this.channel(channel)?.cloned()))? else {
            return Ok(false);
        };

        // The channel's row does not count staged messages, but must keep showing that the channel
        // has messages. So stage only if the row counts a message that is recent enough to outlive
        // the next merge. `>> 13` converts an HLC difference to milliseconds.
        let has_recent_message = cached.state.messages > 0
            && last.hlc.distance_from(cached.state.last_hlc) >> 13 < MAX_AGE_MS as u64;
        if cached.state.is_durable || !has_recent_message || needs_trim(cached.state, limits) {
            return Ok(false);
        }

        // A recovery or a retry may have saved these messages already, which only `save` notices.
        if records[0].hlc <= cached.state.last_hlc {
            return Ok(false);
        }

        // Staged messages are not trimmed, so cap them at a quarter of the limits.
        let capacity = max_messages.min(max_bytes / last.bytes().max(1)) / 4;
        let is_channel_full = last.seq.distance_from(cached.last_seq) > capacity;
        if is_channel_full || self.count_staged()? >= MAX_ROWS {
            self.make_room(limits)?;
            // Merge all channels together, because they share the pages of the HLC index.
            let names = self.run(|this| this.merge(MergeScope::All))?;
            trim_now(self, names.iter().map(|name| (name.as_str(), limits)))?;
            return Ok(false);
        }

        self.run(|this| this.insert_staged(cached.id, records, published))?;
        self.writer.space.record_scattered(records.len());
        self.last_hlc = self.last_hlc.max(last.hlc);
        Ok(true)
    }

    /// Returns `true` if the history exceeds `budget`, and staged messages take up a sixteenth of it.
    /// Without that slack, a full history would be merged a few messages at a time.
    pub(super) fn is_staged_over_budget(&mut self, budget: &Budget) -> Result<bool, Error> {
        let select = "SELECT coalesce(sum(message.bytes + $1), 0) FROM staged_message";
        let staged: u64 = self.query_one(select, &[&MESSAGE_OVERHEAD_BYTES])?;
        Ok(staged > budget.bytes / 16 && staged + disk_usage(self)? > budget.bytes)
    }

    /// Returns the number of staged rows. Counting visits every page, so the result is cached.
    fn count_staged(&mut self) -> Result<i64, Error> {
        if let Some(rows) = self.staged_rows {
            return Ok(rows);
        }
        let rows = self.query_one("SELECT count(*) FROM staged_message", &[])?;
        Ok(*self.staged_rows.insert(rows))
    }

    /// Trims channels so that they are within `limits` after the next merge. The merge then reuses
    /// the freed pages, which was measured to save 350 bytes of writes per message.
    fn make_room(&mut self, (max_messages, max_bytes): (u64, u64)) -> Result<(), Error> {
        self.run(|this| this.writer.channels.flush(this.connection))?;
        self.writer.channels.clear();

        // Skip a channel unless its staged messages are its newest, or its history could get a gap.
        let select = "SELECT name, count, size FROM channel JOIN (
                SELECT channel, count(*) AS count, sum(message.bytes) AS size, min(hlc) AS first
                FROM staged_message GROUP BY channel
            ) AS staged ON staged.channel = channel.id
            WHERE name IS NOT NULL AND first > last_hlc";
        let rows: Vec<(String, u64, u64)> = self.query(select, &[])?;
        let channels = rows.iter().map(|(name, messages, bytes)| {
            let room = max_messages.saturating_sub(*messages);
            (name.as_str(), (room, max_bytes.saturating_sub(*bytes)))
        });
        trim_now(self, channels).map(drop)
    }

    fn insert_staged(
        &mut self,
        channel_id: i64,
        records: &[Record<'_>],
        published: u64,
    ) -> Result<()> {
        let select = "SELECT ifnull(max(id), 0) FROM staged_message";
        let mut id = match self.writer.last_staged_id {
            Some(id) => id,
            None => self.connection.query_value(select, [])?,
        };
        let published = if self.writer.stores_publish_counts {
            published as i64
        } else {
            0
        };
        let mut insert = self.connection.prepare_cached(INSERT)?;
        for record in records {
            let origin = self.writer.origin_id(self.connection, record.origin)?;
            let server = record.server.unwrap_or(self.writer.server);
            let (is_json, payload, payload_bytes) = to_columns(record.payload);
            let hlc = record.hlc.get() as i64;
            id = hlc.max(id + 1);
            insert.execute(params![
                id,
                published,
                channel_id,
                hlc,
                server,
                record.seq.get() as i64,
                origin,
                record.at.unix_ms(),
                record.from,
                record.headers,
                record.reply,
                is_json,
                payload,
                payload_bytes
            ])?;
        }
        self.writer.last_staged_id = Some(id);
        self.staged_rows = self.staged_rows.map(|rows| rows + records.len() as i64);
        Ok(())
    }

    /// Moves staged messages into `message`. Returns the affected channels.
    pub(super) fn merge(&mut self, scope: MergeScope<'_>) -> Result<Vec<String>> {
        if !needs_merge(self.connection, None)? {
            return Ok(Vec::new());
        }
        self.writer.channels.flush(self.connection)?;

        let (staged, channel) = match scope {
            // Without a condition, `DELETE` frees the pages instead of rewriting them.
            MergeScope::All => ("staged_message", None),
            MergeScope::Channel(name) => (
                "staged_message WHERE channel = (SELECT id FROM channel WHERE name = ?1)",
                Some(name),
            ),
        };
        let update = format!(
            "UPDATE channel
            SET messages = messages + new.count,
                bytes = bytes + new.size,
                last_seq = max(last_seq, new.seq),
                published = max(published, new.total),
                last_hlc = max(last_hlc, new.hlc),
                write_behind_hlc = max(write_behind_hlc, new.hlc),
                oldest_ms = min(ifnull(oldest_ms, new.at_ms), new.at_ms)
            FROM (
                SELECT channel, count(*) AS count, sum({MESSAGE_BYTES_SQL}) AS size,
                    max(seq) AS seq, max(published) AS total,
                    max(hlc) AS hlc, min(at_ms) AS at_ms
                FROM {staged} GROUP BY channel
            ) AS new
            WHERE id = new.channel
            RETURNING name"
        );
        let mut update = self.connection.prepare_cached(&update)?;
        let names: Vec<String> = update
            .query_map(params_from_iter(channel), |row| row.get(0))?
            .collect::<Result<_>>()?;
        if names.is_empty() {
            return Ok(names);
        }

        // The rows wait in memory, so that `message` can reuse their pages, which would otherwise be
        // zeroed. They are sorted, so that the rows of each channel end up on the same pages.
        let copy = format!(
            "INSERT INTO temp.merging SELECT {COLUMNS} FROM {staged} ORDER BY channel, hlc"
        );
        for statement in [copy, format!("DELETE FROM {staged}")] {
            self.connection
                .execute_cached(&statement, params_from_iter(channel))?;
        }
        let insert =
            format!("INSERT OR IGNORE INTO message ({COLUMNS}) SELECT * FROM temp.merging");
        let enqueue =
            "INSERT OR IGNORE INTO search_queue SELECT hlc, server, channel FROM temp.merging
            WHERE hlc <= (SELECT write_behind_hlc FROM search_progress)";
        for statement in [&insert, enqueue, "DELETE FROM temp.merging"] {
            self.connection.execute_cached(statement, [])?;
        }
        self.staged_rows = None;
        self.writer.channels.clear();
        Ok(names)
    }
}
