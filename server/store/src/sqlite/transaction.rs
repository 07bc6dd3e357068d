//! Everything that can be written, in one transaction.

use super::counts::{Channels, Counts};
use super::dialect;
use super::files::Files;
use super::lock::WriteGuard;
use super::space::{Purpose, SpaceLimit};
use crate::page::to_columns;
use crate::{ChannelState, Error, Kind, Param, Record, Row, Sql, Taken, ToParam, Transaction};
use hubbub_shared::message_id::MessageId;
use rusqlite::{params, CachedStatement, Connection, OptionalExtension, Result as Done};
use std::ops::Range;

/// What the writer remembers between transactions.
#[derive(Debug)]
pub(crate) struct Memory {
    pub files: Files,
    pub channels: Channels,
    pub(super) space: SpaceLimit,
    /// The number of this process in message ids.
    pub server: u16,
    /// Whether this process stores its message counts. Lists add up those of the running servers, so only one does.
    pub(super) stores_counts: bool,
    /// `PRAGMA data_version` at the last transaction. It changes when another connection commits.
    data_version: i64,
    /// `None` until they are read, and after a statement or another connection may have changed them.
    pub(super) versions: Option<Versions>,
    /// The origin that was used last.
    origin: Option<(Box<str>, i64)>,
    pub last_place: u64,
    /// Whether the disk has failed: see `Database::prepare`.
    pub has_failed: bool,
}

/// The values that every durable commit needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    position: u64,
    groups: i64,
    sessions: i64,
}

impl Memory {
    pub fn new(files: Files, server: u16, stores_counts: bool, last_place: u64) -> Memory {
        Memory {
            files,
            channels: Channels::default(),
            space: SpaceLimit::default(),
            server,
            stores_counts,
            data_version: 0,
            versions: None,
            origin: None,
            last_place,
            has_failed: false,
        }
    }

    /// Returns the id of an origin, and adds the origin if it is new.
    pub(super) fn origin(&mut self, connection: &Connection, name: &str) -> Done<i64> {
        if let Some((_, id)) = self.origin.as_ref().filter(|(last, _)| **last == *name) {
            return Ok(*id);
        }
        let select = "SELECT id FROM origin WHERE name = ?1";
        let id = match connection.prepare_cached(select)?.query_row([name], |row| row.get(0)).optional()? {
            Some(id) => id,
            None => connection.prepare_cached("INSERT INTO origin (name) VALUES (?1)")?.insert([name])?,
        };
        self.origin = Some((name.into(), id));
        Ok(id)
    }
}

/// A transaction. It is rolled back if it is dropped, or if any part of it fails.
pub struct SqliteTransaction<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) memory: &'a mut Memory,
    insert: CachedStatement<'a>,
    pub(super) last_place: u64,
    state: State,
    /// Released after the rollback in [`Drop::drop`].
    _guard: Option<WriteGuard>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Open,
    /// A part of it failed. SQLite may have ended it already: nothing more may be written.
    Failed,
    Committed,
}

impl<'a> SqliteTransaction<'a> {
    pub(super) fn begin(
        connection: &'a Connection,
        memory: &'a mut Memory,
        guard: Option<WriteGuard>,
    ) -> Done<SqliteTransaction<'a>> {
        memory.channels.limit();
        let insert = connection.prepare_cached(
            "INSERT INTO message (channel, place, seq, origin, at_ms, sender, headers, reply, is_json, payload, server, payload_bytes)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)",
        )?;
        connection.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        let last_place = memory.last_place;
        let transaction =
            SqliteTransaction { connection, memory, insert, last_place, state: State::Open, _guard: guard };

        let data_version =
            connection.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))?;
        if std::mem::replace(&mut transaction.memory.data_version, data_version) != data_version {
            transaction.memory.channels.clear();
            transaction.memory.versions = None;
        }
        Ok(transaction)
    }

    /// Does a part of the transaction, unless one has failed.
    pub(crate) fn part<T>(&mut self, work: impl FnOnce(&mut Self) -> Done<T>) -> Result<T, Error> {
        if self.state == State::Failed {
            return Err(Error::new(Kind::Other, "the transaction has failed: begin another"));
        }
        work(self).map_err(|error| {
            self.state = State::Failed;
            let error = self.memory.files.explain(error);
            self.memory.has_failed |= error.kind == Kind::Io;
            error
        })
    }

    /// Adds a message with the number that `number` gives it, unless it is there. Returns its number.
    fn add(
        &mut self,
        channel: &str,
        record: &Record<'_>,
        number: impl FnOnce(&mut Counts) -> u64,
    ) -> Result<u64, Error> {
        self.part(|this| {
            let origin = this.memory.origin(this.connection, record.origin)?;
            let server = record.server.unwrap_or(this.memory.server);
            if let Some(versions) = this.memory.versions.as_mut().filter(|_| server == MessageId::DURABLE) {
                versions.position = versions.position.max(record.place);
            }
            let counts = this.memory.channels.get(this.connection, channel, record.at_ms)?;
            if let Some(seq) = find(this.connection, counts, record.place, server)? {
                return Ok(seq);
            }
            let seq = number(counts);
            let (is_json, payload, payload_bytes) = to_columns(record.payload);
            this.insert.execute(params![
                counts.id,
                record.place as i64,
                seq as i64,
                origin,
                record.at_ms,
                record.from,
                record.headers,
                record.reply,
                is_json,
                payload,
                server,
                payload_bytes
            ])?;
            counts.last_seq = counts.last_seq.max(seq);
            counts.last_place = counts.last_place.max(record.place);
            if server != 0 {
                counts.write_behind_place = counts.write_behind_place.max(record.place);
            }
            if counts.oldest_ms.is_none_or(|oldest_ms| record.at_ms < oldest_ms) {
                counts.oldest_ms = Some(record.at_ms);
                let update = "UPDATE channel SET oldest_ms = ?2 WHERE id = ?1";
                this.connection.prepare_cached(update)?.execute([counts.id, record.at_ms])?;
            }
            counts.messages += 1;
            counts.bytes += record.bytes();
            this.last_place = this.last_place.max(record.place);
            Ok(seq)
        })
    }

    /// Takes the name from a channel, so that nobody finds its messages. They may be many: `clean` deletes them.
    /// Returns the last sequence number, and the last common one.
    fn abandon(&mut self, name: &str) -> Done<(u64, u64)> {
        let Some(counts) = self.memory.channels.find(self.connection, name)? else { return Ok((0, 0)) };
        let Counts { id, last_seq, durable_seq, messages, last_place, .. } = *counts;
        self.memory.channels.remove(name);
        let statement = match messages {
            0 => "DELETE FROM channel WHERE id = ?1",
            _ => "UPDATE channel SET name = NULL, kept = 0 WHERE id = ?1",
        };
        self.connection.prepare_cached(statement)?.execute([id])?;
        let update = "UPDATE server SET last_place = max(last_place, ?1)";
        self.connection.prepare_cached(update)?.execute([last_place as i64])?;
        Ok((last_seq, durable_seq))
    }

    fn versions(&mut self) -> Result<Versions, Error> {
        if let Some(versions) = self.memory.versions {
            return Ok(versions);
        }
        let select = "SELECT position, groups_version, coalesce((SELECT version FROM mqtt_feed WHERE name = 'sessions'), 0)
            FROM durable_position, hub";
        let row = self.query_one(select, &[])?;
        let versions = Versions { position: row.get(0)?, groups: row.get(1)?, sessions: row.get(2)? };
        Ok(*self.memory.versions.insert(versions))
    }

    /// Changes something, so that the commit writes to the disk.
    pub(crate) fn touch(&mut self) -> Result<(), Error> {
        self.part(|this| {
            this.connection.prepare_cached("UPDATE server SET last_place = last_place")?.execute([])?;
            Ok(())
        })
    }
}

impl Sql for SqliteTransaction<'_> {
    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<Row>, Error> {
        self.memory.versions = None;
        self.part(|this| dialect::query(this.connection, sql, params))
    }

    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        self.memory.versions = None;
        self.part(|this| dialect::execute(this.connection, sql, params))
    }

    fn execute_many(&mut self, sql: &'static str, rows: &[Vec<Param<'_>>]) -> Result<Vec<u64>, Error> {
        self.memory.versions = None;
        self.part(|this| dialect::execute_many(this.connection, sql, rows))
    }
}

impl Transaction for SqliteTransaction<'_> {
    fn append(&mut self, channel: &str, floor: u64, record: &Record<'_>) -> Result<u64, Error> {
        let stores_counts = self.memory.stores_counts;
        self.add(channel, record, |counts| {
            counts.published += u64::from(stores_counts);
            // A channel that becomes durable continues its numbers.
            let last = if counts.durable_seq == 0 { counts.last_seq } else { counts.durable_seq };
            counts.durable_seq = last.max(floor) + 1;
            counts.durable_seq
        })
    }

    fn continue_after(&mut self, channel: &str, seq: u64) -> Result<(), Error> {
        self.part(|this| {
            let counts = this.memory.channels.find(this.connection, channel)?;
            if let Some(counts) = counts.filter(|counts| counts.durable_seq == 0) {
                counts.durable_seq = seq;
            }
            Ok(())
        })
    }

    fn last_position(&mut self) -> Result<u64, Error> {
        Ok(self.versions()?.position)
    }

    fn groups_version(&mut self) -> Result<i64, Error> {
        Ok(self.versions()?.groups)
    }

    fn sessions_version(&mut self) -> Result<i64, Error> {
        Ok(self.versions()?.sessions)
    }

    fn last_place_of(&mut self, channel: &str) -> Result<u64, Error> {
        self.part(|this| Ok(this.memory.channels.find(this.connection, channel)?.map_or(0, |c| c.last_place)))
    }

    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error> {
        self.add(channel, record, |_| record.seq).map(drop)
    }

    fn stage(
        &mut self,
        channel: &str,
        records: &[Record<'_>],
        published: u64,
        limits: (u64, u64),
    ) -> Result<bool, Error> {
        self.try_stage(channel, records, published, limits)
    }

    fn count(&mut self, channel: &str, last_seq: u64, published: u64, now_ms: i64) -> Result<(), Error> {
        self.part(|this| {
            let counts = this.memory.channels.get(this.connection, channel, now_ms)?;
            counts.last_seq = counts.last_seq.max(last_seq);
            if this.memory.stores_counts {
                counts.published = counts.published.max(published);
            }
            Ok(())
        })
    }

    fn channel_state(&mut self, name: &str) -> Result<ChannelState, Error> {
        self.part(|this| {
            let counts = this.memory.channels.find(this.connection, name)?;
            Ok(counts.map(|counts| counts.state()).unwrap_or_default())
        })
    }

    fn flush_channel(&mut self, name: &str) -> Result<(), Error> {
        if self.part(|this| {
            Ok(this.memory.channels.find(this.connection, name)?.is_some_and(|counts| !counts.is_durable))
        })? {
            self.part(|this| this.merge_staged(Some(name)))?;
        }
        self.part(|this| this.memory.channels.write(this.connection))?;
        self.memory.channels.remove(name);
        Ok(())
    }

    fn reset_channel(&mut self, name: &str) -> Result<(), Error> {
        self.part(|this| this.memory.space.apply(this.connection, Purpose::Deletion))?;
        self.part(|this| this.merge_staged(Some(name)))?;
        let (last_seq, durable_seq) = self.part(|this| this.abandon(name))?;
        let insert =
            "INSERT INTO channel (name, created_ms, last_seq, durable_seq) VALUES ($1, now_ms(), $2, $3)";
        self.execute(insert, &[&name, &last_seq, &durable_seq]).map(drop)
    }

    fn forget_channel(&mut self, name: &str) -> Result<u64, Error> {
        // All at once, because channels are evicted by the thousands.
        self.part(|this| this.merge_staged(None))?;
        let is_used = "SELECT 1 FROM channel WHERE name = $1 AND (stays OR kept OR deleted_ms IS NOT NULL
            OR EXISTS (SELECT * FROM message WHERE channel = channel.id AND server <> $2))";
        let server = self.memory.server;
        if self.query_opt(is_used, &[&name, &server])?.is_some() {
            return Ok(0);
        }
        let last_place = self.last_place_of(name)?;
        self.part(|this| this.abandon(name).map(|_| last_place))
    }

    fn taken(&mut self, channel: &str, stem: &str, numbers: Range<u64>) -> Result<Vec<Taken>, Error> {
        self.part(|this| {
            let Some(counts) = this.memory.channels.find(this.connection, channel)? else {
                return Ok(Vec::new());
            };
            let select = "SELECT number, count, seq, place, server FROM once
                          WHERE channel = ?1 AND stem = ?2 AND number < ?3 ORDER BY number DESC";
            let mut select = this.connection.prepare_cached(select)?;
            let mut rows = select.query(params![counts.id, stem, numbers.end as i64])?;
            let mut found = Vec::new();
            while let Some(row) = rows.next()? {
                let [number, count, seq, place] = [0, 1, 2, 3].map(|column| row.get::<_, i64>(column));
                let taken = Taken {
                    number: number? as u64,
                    count: count? as u64,
                    seq: seq? as u64,
                    place: place? as u64,
                    server: Some(row.get(4)?),
                };
                if taken.number + taken.count <= numbers.start {
                    break;
                }
                found.push(taken);
            }
            Ok(found)
        })
    }

    fn note_taken(&mut self, channel: &str, stem: &str, taken: &Taken, now_ms: i64) -> Result<(), Error> {
        let Taken { number, count, seq, place, .. } = *taken;
        self.part(|this| {
            let id = this.memory.channels.get(this.connection, channel, now_ms)?.id;
            let insert =
                "INSERT OR REPLACE INTO once (channel, stem, number, count, seq, place, at_ms, server)
                          VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
            let mut insert = this.connection.prepare_cached(insert)?;
            insert.execute(params![
                id,
                stem,
                number as i64,
                count as i64,
                seq as i64,
                place as i64,
                now_ms,
                taken.server.unwrap_or(this.memory.server)
            ])?;
            Ok(())
        })
    }

    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        self.part(|this| {
            this.memory.channels.write(this.connection)?;
            this.connection.prepare_cached("COMMIT")?.execute([])?;
            Ok(())
        })?;
        self.memory.last_place = self.last_place;
        self.state = State::Committed;
        Ok(())
    }
}

impl Drop for SqliteTransaction<'_> {
    fn drop(&mut self) {
        if self.state == State::Committed {
            return;
        }
        self.memory.channels.clear();
        self.memory.versions = None;
        self.memory.origin = None;
        // After some errors, SQLite has rolled back already.
        if !self.connection.is_autocommit() {
            if let Err(error) = self.connection.execute_batch("ROLLBACK") {
                log::warn!("cannot roll back: {error}");
            }
        }
    }
}

/// The number of the message with this place, if it is there. Costs nothing for a new message.
fn find(connection: &Connection, counts: &Counts, place: u64, server: u16) -> Done<Option<u64>> {
    if place > counts.last_place {
        return Ok(None);
    }
    let select = "SELECT seq FROM message WHERE channel = ?1 AND place = ?2 AND server = ?3";
    let seq = connection
        .prepare_cached(select)?
        .query_row((counts.id, place as i64, server), |row| row.get::<_, i64>(0));
    Ok(seq.optional()?.map(|seq| seq as u64))
}

/// [`Record::bytes`] in SQL. Does not read the texts.
pub(crate) const BYTES: &str =
    "octet_length(payload) + ifnull(octet_length(payload_bytes), 0) + octet_length(sender) + ifnull(octet_length(headers), 0)
    + ifnull(octet_length(reply), 0)";
