//! A write-back cache of channel rows, so that inserting a message requires no reads. Modified rows
//! are written once, at commit.

use super::dialect::ConnectionExt;
use crate::ChannelState;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use rusqlite::{Connection, OptionalExtension, Result, params_from_iter};
use std::collections::HashMap;

/// The cache is cleared when it exceeds this many channels. They occupy up to 3 MB, which the
/// server cannot reclaim under memory pressure.
const MAX_CHANNELS: usize = 12_000;

/// The cached columns of a channel's row.
#[derive(Debug, Clone, Default)]
pub(crate) struct CachedChannel {
    pub id: i64,
    pub state: ChannelState,
    pub last_seq: Seq,
    /// The total number of messages ever published.
    pub published: u64,
    /// The HLC value of the last non-durable message. Such messages are stored after their delivery
    /// (write-behind).
    pub write_behind_hlc: Hlc,
    /// A lower bound on the message timestamps, or `None` if there are no messages. Unlike the
    /// counters, it is written to the database as soon as it changes.
    pub oldest: Option<Timestamp>,
    /// The counters as last read from or written to the database.
    stored_counters: [u64; 7],
    /// Whether the counters may have changed.
    is_dirty: bool,
}

impl CachedChannel {
    /// Returns `true` if the counters have changes that must be written.
    pub(crate) fn is_modified(&self) -> bool {
        self.counters() != self.stored_counters
    }

    fn counters(&self) -> [u64; 7] {
        [
            self.last_seq.get(),
            self.published,
            self.state.messages,
            self.state.bytes,
            self.state.last_hlc.get(),
            self.state.durable_seq.get(),
            self.write_behind_hlc.get(),
        ]
    }
}

/// The channel rows cached by the writer.
#[derive(Debug, Default)]
pub(crate) struct ChannelCache {
    by_name: HashMap<Box<str>, usize>,
    entries: Vec<CachedChannel>,
    dirty: Vec<usize>,
}

impl ChannelCache {
    /// Discards all entries, including unwritten changes.
    pub(crate) fn clear(&mut self) {
        *self = ChannelCache::default();
    }

    /// Clears the cache if it exceeds [`MAX_CHANNELS`]. Must only be called between transactions.
    pub(crate) fn clear_if_full(&mut self) {
        if self.entries.len() > MAX_CHANNELS {
            self.clear();
        }
    }

    /// Discards the entry of a channel whose row is being deleted or replaced.
    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(index) = self.by_name.remove(name) {
            self.entries[index] = CachedChannel::default();
            self.dirty.retain(|other| *other != index);
        }
    }

    /// Returns a channel's entry for modification, loading it if necessary, or `None` if the
    /// channel does not exist.
    pub(crate) fn find(
        &mut self,
        connection: &Connection,
        name: &str,
    ) -> Result<Option<&mut CachedChannel>> {
        let index = self.index_of(connection, name)?;
        Ok(index.map(|index| self.entry_mut(index)))
    }

    /// Like [`ChannelCache::find`], but creates the channel if it does not exist.
    pub(crate) fn find_or_create(
        &mut self,
        connection: &Connection,
        name: &str,
        now: Timestamp,
    ) -> Result<&mut CachedChannel> {
        if let Some(index) = self.index_of(connection, name)? {
            return Ok(self.entry_mut(index));
        }
        let insert = "INSERT INTO channel (name, created_ms) VALUES (?1, ?2)";
        connection.execute_cached(insert, (name, now.unix_ms()))?;
        let index = self.add(name, CachedChannel::default());
        self.entries[index].id = connection.last_insert_rowid();
        Ok(self.entry_mut(index))
    }

    /// Returns the index of a channel's entry, loading it if necessary.
    fn index_of(&mut self, connection: &Connection, name: &str) -> Result<Option<usize>> {
        if let Some(index) = self.by_name.get(name) {
            return Ok(Some(*index));
        }
        Ok(load(connection, name)?.map(|channel| self.add(name, channel)))
    }

    fn add(&mut self, name: &str, channel: CachedChannel) -> usize {
        self.entries.push(channel);
        self.by_name.insert(name.into(), self.entries.len() - 1);
        self.entries.len() - 1
    }

    fn entry_mut(&mut self, index: usize) -> &mut CachedChannel {
        let channel = &mut self.entries[index];
        if !channel.is_dirty {
            channel.is_dirty = true;
            self.dirty.push(index);
        }
        channel
    }

    /// Writes all modified entries to the database.
    pub(crate) fn flush(&mut self, connection: &Connection) -> Result<()> {
        let mut update = connection.prepare_cached(
            "UPDATE channel
            SET last_seq = ?2, published = ?3, messages = ?4, bytes = ?5, last_hlc = ?6,
                durable_seq = ?7, write_behind_hlc = ?8
            WHERE id = ?1",
        )?;
        for index in self.dirty.drain(..) {
            let channel = &mut self.entries[index];
            channel.is_dirty = false;
            if !channel.is_modified() {
                continue;
            }
            channel.stored_counters = channel.counters();
            let counters = channel.stored_counters.map(|number| number as i64);
            update.execute(params_from_iter([channel.id].into_iter().chain(counters)))?;
        }
        Ok(())
    }
}

fn load(connection: &Connection, name: &str) -> Result<Option<CachedChannel>> {
    let select = "SELECT id, last_seq, published, messages, bytes, last_hlc, write_behind_hlc,
            durable_seq, is_durable, deleted_version, oldest_ms, monitored, typed_messages,
            typed_bytes
        FROM channel
        WHERE name = ?1";
    let decode = |row: &rusqlite::Row<'_>| {
        let number = |column| row.get::<_, i64>(column).map(|number| number as u64);
        let mut channel = CachedChannel {
            id: row.get(0)?,
            last_seq: Seq::new(number(1)?),
            published: number(2)?,
            write_behind_hlc: Hlc::new(number(6)?),
            oldest: row.get::<_, Option<i64>>(10)?.map(Timestamp::from_unix_ms),
            state: ChannelState {
                messages: number(3)?,
                bytes: number(4)?,
                typed_messages: number(12)?,
                typed_bytes: number(13)?,
                last_hlc: Hlc::new(number(5)?),
                durable_seq: Seq::new(number(7)?),
                is_durable: row.get(8)?,
                deleted_version: row.get(9)?,
                is_monitored: row.get(11)?,
            },
            ..CachedChannel::default()
        };
        channel.stored_counters = channel.counters();
        Ok(channel)
    };
    connection
        .prepare_cached(select)?
        .query_row([name], decode)
        .optional()
}
