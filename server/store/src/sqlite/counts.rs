//! What the writer remembers of channels between transactions, so that adding a message reads nothing. Rows that
//! changed are written once, at the end of a transaction. Used only by [`crate::Transaction`].

use crate::ChannelState;
use rusqlite::{params, params_from_iter, Connection, OptionalExtension, Result};
use std::collections::HashMap;

/// The cache is cleared when it has more channels. It takes up to 3 MB, which a server that is short of memory cannot reclaim.
const MAX_CHANNELS: usize = 12_000;

/// The counts of one channel.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    pub id: i64,
    pub last_seq: u64,
    /// The last number that all servers have assigned together, or 0.
    pub durable_seq: u64,
    /// Whether the channel is stored as durable.
    pub is_durable: bool,
    /// The metadata version of its last deletion, or 0.
    pub deleted_version: i64,
    pub published: u64,
    /// Messages in the database, and their bytes.
    pub messages: u64,
    pub bytes: u64,
    pub last_place: u64,
    /// The place of the last message whose server number is not 0.
    pub write_behind_place: u64,
    /// A lower bound of the timestamps of its messages, if it has any. It is written at once.
    pub oldest_ms: Option<i64>,
    /// The numbers as they are in the database.
    written: [u64; 7],
    /// Whether the numbers may have changed.
    is_used: bool,
}

impl Counts {
    pub fn state(&self) -> ChannelState {
        let Counts { is_durable, deleted_version, messages, bytes, .. } = *self;
        ChannelState { is_durable, deleted_version, messages, bytes }
    }

    fn numbers(&self) -> [u64; 7] {
        [
            self.last_seq,
            self.published,
            self.messages,
            self.bytes,
            self.last_place,
            self.durable_seq,
            self.write_behind_place,
        ]
    }
}

/// The remembered channels.
#[derive(Debug, Default)]
pub struct Channels {
    by_name: HashMap<Box<str>, usize>,
    counts: Vec<Counts>,
    used: Vec<usize>,
}

impl Channels {
    /// Forgets everything: after a rollback or the commit of another process, or to free the memory.
    pub fn clear(&mut self) {
        *self = Channels::default();
    }

    /// Frees memory if it is much. Only between transactions.
    pub fn limit(&mut self) {
        if self.counts.len() > MAX_CHANNELS {
            self.clear();
        }
    }

    /// Forgets one channel, because it is deleted or gets another row.
    pub fn remove(&mut self, name: &str) {
        if let Some(index) = self.by_name.remove(name) {
            self.counts[index] = Counts::default();
            self.used.retain(|used| *used != index);
        }
    }

    /// The counts of a channel, if it exists. The caller may change them.
    pub fn find(&mut self, connection: &Connection, name: &str) -> Result<Option<&mut Counts>> {
        let index = match self.by_name.get(name) {
            Some(index) => *index,
            None => match read(connection, name)? {
                Some(counts) => self.add(name, counts),
                None => return Ok(None),
            },
        };
        Ok(Some(self.at(index)))
    }

    /// The same, and creates the channel if it does not exist.
    pub fn get(&mut self, connection: &Connection, name: &str, now_ms: i64) -> Result<&mut Counts> {
        let index = match self.by_name.get(name) {
            Some(index) => *index,
            None => {
                let counts = match read(connection, name)? {
                    Some(counts) => counts,
                    None => {
                        let insert = "INSERT INTO channel (name, created_ms) VALUES (?1, ?2)";
                        connection.prepare_cached(insert)?.execute(params![name, now_ms])?;
                        Counts { id: connection.last_insert_rowid(), ..Counts::default() }
                    }
                };
                self.add(name, counts)
            }
        };
        Ok(self.at(index))
    }

    fn add(&mut self, name: &str, counts: Counts) -> usize {
        self.counts.push(counts);
        self.by_name.insert(name.into(), self.counts.len() - 1);
        self.counts.len() - 1
    }

    fn at(&mut self, index: usize) -> &mut Counts {
        let counts = &mut self.counts[index];
        if !counts.is_used {
            counts.is_used = true;
            self.used.push(index);
        }
        counts
    }

    /// Writes what has changed.
    pub fn write(&mut self, connection: &Connection) -> Result<()> {
        let mut update = connection.prepare_cached(
            "UPDATE channel SET last_seq = ?2, published = ?3, messages = ?4, bytes = ?5, last_place = ?6,
             durable_seq = ?7, write_behind_place = ?8 WHERE id = ?1",
        )?;
        for index in self.used.drain(..) {
            let counts = &mut self.counts[index];
            counts.is_used = false;
            let numbers = counts.numbers();
            if numbers == counts.written {
                continue;
            }
            counts.written = numbers;
            update.execute(params_from_iter(
                [counts.id].into_iter().chain(numbers.map(|number| number as i64)),
            ))?;
        }
        Ok(())
    }
}

fn read(connection: &Connection, name: &str) -> Result<Option<Counts>> {
    let select =
        "SELECT id, last_seq, published, messages, bytes, last_place, write_behind_place, durable_seq, kept,
        deleted_version, oldest_ms FROM channel WHERE name = ?1";
    let read = |row: &rusqlite::Row<'_>| {
        let number = |column| row.get::<_, i64>(column).map(|number| number as u64);
        let mut counts = Counts {
            id: row.get(0)?,
            last_seq: number(1)?,
            published: number(2)?,
            messages: number(3)?,
            bytes: number(4)?,
            last_place: number(5)?,
            write_behind_place: number(6)?,
            durable_seq: number(7)?,
            is_durable: row.get(8)?,
            deleted_version: row.get(9)?,
            oldest_ms: row.get(10)?,
            ..Counts::default()
        };
        counts.written = counts.numbers();
        Ok(counts)
    };
    connection.prepare_cached(select)?.query_row([name], read).optional()
}
