//! SQLite write transactions, and the state that the writer caches between them.

use super::channel_cache::{CachedChannel, ChannelCache};
use super::dialect::{self, ConnectionExt};
use super::files::Files;
use super::lock::WriteGuard;
use super::space::{Purpose, SpaceLimit};
use super::staging::{self, MergeScope};
use crate::messages::search::Watermarks;
use crate::page::to_columns;
use crate::sql::SqlDialect;
use crate::{
    ChannelState, DedupRecord, DiskSpace, Error, ErrorKind, Execution, HubLock, Param, Record, Sql,
    SqlExt, Transaction, Urgency,
};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use rusqlite::{CachedStatement, Connection, OptionalExtension, Result as SqliteResult, params};
use std::ops::Range;

/// The writer's state that outlives a transaction.
#[derive(Debug)]
pub(crate) struct WriterState {
    pub files: Files,
    pub channels: ChannelCache,
    pub(super) space: SpaceLimit,
    /// An upper bound on the ids in the staging table, or `None` if it must be read again.
    pub(super) last_staged_id: Option<i64>,
    /// The number that identifies this server in message ids.
    pub server: u16,
    /// Whether this process stores the number of messages published to each channel. Channel lists
    /// add up the counts of all running servers, so only one server may store and restore them.
    pub(super) stores_publish_counts: bool,
    /// `PRAGMA data_version` at the last transaction. It changes when another connection commits.
    data_version: i64,
    /// `None` until first read, and whenever a statement or another connection may have changed the
    /// values.
    pub(super) versions: Option<Versions>,
    /// The most recently used row of the `origin` table, which assigns an id to each
    /// [`Record::origin`] (the name of a source of sequence numbers).
    last_origin: Option<(Box<str>, i64)>,
    pub last_hlc: Hlc,
    /// Whether an I/O error requires the write-ahead log to be restarted before the next
    /// transaction.
    pub needs_wal_reset: bool,
    /// Whether the files may hold deleted content. See [`Sql::request_scrub`].
    pub needs_scrub: bool,
}

/// The hub-wide counters that every commit of durable messages reads.
#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    /// The position of the last durable message in the global order.
    position: Position,
    /// The version of the consumer groups.
    groups: i64,
    /// The version of the MQTT sessions.
    sessions: i64,
}

impl WriterState {
    pub(super) fn new(
        files: Files,
        space: SpaceLimit,
        server: u16,
        stores_publish_counts: bool,
        last_hlc: Hlc,
    ) -> WriterState {
        WriterState {
            files,
            channels: ChannelCache::default(),
            space,
            last_staged_id: None,
            server,
            stores_publish_counts,
            data_version: 0,
            versions: None,
            last_origin: None,
            last_hlc,
            needs_wal_reset: false,
            // The previous process may have crashed with a request pending.
            needs_scrub: true,
        }
    }

    /// Discards the cached rows, after a rollback or a commit by another connection.
    fn clear_caches(&mut self) {
        self.channels.clear();
        self.versions = None;
        self.last_origin = None;
        self.last_staged_id = None;
    }

    /// Flushes all commits to disk.
    pub(super) fn sync_log(&mut self) -> Result<(), Error> {
        let result = self.files.sync_log();
        self.needs_wal_reset |= result.is_err();
        result
    }

    /// Returns the id of an origin, inserting it if necessary.
    pub(super) fn origin_id(&mut self, connection: &Connection, name: &str) -> SqliteResult<i64> {
        if let Some((last, id)) = &self.last_origin
            && **last == *name
        {
            return Ok(*id);
        }
        let select = "SELECT id FROM origin WHERE name = ?1";
        let insert = "INSERT INTO origin (name) VALUES (?1)";
        let id = match connection.query_value(select, [name]).optional()? {
            Some(id) => id,
            None => connection.prepare_cached(insert)?.insert([name])?,
        };
        self.last_origin = Some((name.into(), id));
        Ok(id)
    }
}

/// An SQLite write transaction. Rolled back if it is dropped or any operation fails.
pub(crate) struct SqliteTransaction<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) writer: &'a mut WriterState,
    insert: CachedStatement<'a>,
    pub(super) last_hlc: Hlc,
    /// The number of rows in the staging table, once they have been counted.
    pub(super) staged_rows: Option<i64>,
    /// The watermarks of the search index, once they have been read.
    watermarks: Option<Watermarks>,
    /// The number of rows that the connection had changed when the savepoint was set.
    changes_at_savepoint: u64,
    /// If the transaction has messages and is synchronous, the number of rows that the connection had
    /// changed when it began.
    pub(super) must_sync_from: Option<u64>,
    state: TransactionState,
    /// Released after the rollback in [`Drop::drop`].
    _guard: Option<WriteGuard>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum TransactionState {
    Open,
    /// An operation failed. SQLite may already have rolled back, so further writes must be
    /// rejected.
    Failed,
    Committed,
}

impl<'a> SqliteTransaction<'a> {
    pub(super) fn begin(
        connection: &'a Connection,
        writer: &'a mut WriterState,
        guard: Option<WriteGuard>,
    ) -> SqliteResult<SqliteTransaction<'a>> {
        writer.space.zero_pages(connection, true)?;
        writer.channels.clear_if_full();
        let insert = connection.prepare_cached(
            "INSERT INTO message (channel, hlc, seq, origin, at_ms, sender, headers,
                reply, is_json, payload, server, payload_bytes)
            VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)",
        )?;
        connection.execute_cached("BEGIN IMMEDIATE", [])?;
        let last_hlc = writer.last_hlc;
        let transaction = SqliteTransaction {
            connection,
            writer,
            insert,
            last_hlc,
            staged_rows: None,
            watermarks: None,
            changes_at_savepoint: 0,
            must_sync_from: None,
            state: TransactionState::Open,
            _guard: guard,
        };

        let data_version = connection.query_value("PRAGMA data_version", [])?;
        if std::mem::replace(&mut transaction.writer.data_version, data_version) != data_version {
            transaction.writer.clear_caches();
        }
        Ok(transaction)
    }

    /// Runs `work` unless the transaction has failed, and marks the transaction as failed on error.
    pub(crate) fn run<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> SqliteResult<T>,
    ) -> Result<T, Error> {
        if self.state == TransactionState::Failed {
            return Err(Error::other(
                "the transaction was aborted by an earlier error",
            ));
        }
        work(self).map_err(|error| {
            self.state = TransactionState::Failed;
            let error = self.writer.files.convert_error(error);
            self.writer.needs_wal_reset |= error.kind == ErrorKind::Io;
            error
        })
    }

    /// Writes back the cached channel rows, and then runs a transaction control statement.
    fn flush_and_execute(&mut self, statement: &str) -> Result<(), Error> {
        self.run(|this| {
            this.writer.channels.flush(this.connection)?;
            this.connection.execute_cached(statement, [])
        })
    }

    /// Returns a channel's cached row, or `None` if the channel does not exist.
    pub(super) fn channel(&mut self, name: &str) -> SqliteResult<Option<&mut CachedChannel>> {
        self.writer.channels.find(self.connection, name)
    }

    /// Inserts a message with the sequence number returned by `assign_seq`, unless it already
    /// exists. Returns its sequence number.
    fn insert_message(
        &mut self,
        channel: &str,
        record: &Record<'_>,
        assign_seq: impl FnOnce(&mut CachedChannel) -> Seq,
    ) -> Result<Seq, Error> {
        let is_late = self.is_behind_search_index(record)?;
        self.run(|this| {
            let origin = this.writer.origin_id(this.connection, record.origin)?;
            let server = record.server.unwrap_or(this.writer.server);
            if let Some(versions) = &mut this.writer.versions
                && server == MessageId::DURABLE
            {
                versions.position = versions.position.max(Position::from_hlc(record.hlc));
            }

            let channels = &mut this.writer.channels;
            let cached = channels.find_or_create(this.connection, channel, record.at)?;
            if let Some(seq) = find_seq(this.connection, cached, record.hlc, server)? {
                return Ok(seq);
            }

            if cached.is_modified() || record.bytes() > staging::MAX_BYTES {
                this.writer.space.record_bulk();
            } else {
                this.writer.space.record_scattered(1);
            }
            let seq = assign_seq(cached);
            cached.last_seq = cached.last_seq.max(seq);
            cached.state.last_hlc = cached.state.last_hlc.max(record.hlc);
            this.last_hlc = this.last_hlc.max(record.hlc);

            let (is_json, payload, payload_bytes) = to_columns(record.payload);
            this.insert.execute(params![
                cached.id,
                record.hlc.get() as i64,
                seq.get() as i64,
                origin,
                record.at.unix_ms(),
                record.from,
                record.headers,
                record.reply,
                is_json,
                payload,
                server,
                payload_bytes
            ])?;

            if is_late {
                let enqueue = "INSERT OR IGNORE INTO search_queue VALUES (?1, ?2, ?3)";
                let key = (record.hlc.get() as i64, server, cached.id);
                this.connection.execute_cached(enqueue, key)?;
            }

            if server != MessageId::DURABLE {
                cached.write_behind_hlc = cached.write_behind_hlc.max(record.hlc);
            }
            if cached.oldest.is_none_or(|oldest| record.at < oldest) {
                cached.oldest = Some(record.at);
                let update = "UPDATE channel SET oldest_ms = ?2 WHERE id = ?1";
                this.connection
                    .execute_cached(update, [cached.id, record.at.unix_ms()])?;
            }
            cached.state.messages += 1;
            cached.state.bytes += record.bytes();
            Ok(seq)
        })
    }

    /// Returns `true` if the search indexer has passed the record's id.
    fn is_behind_search_index(&mut self, record: &Record<'_>) -> Result<bool, Error> {
        let id = MessageId {
            hlc: record.hlc,
            server: record.server.unwrap_or(self.writer.server),
        };
        // A durable publish needs no query, because it follows all stored durable messages.
        let last_position = self.writer.versions.map(|versions| versions.position);
        if last_position.is_some() && id.position() > last_position {
            return Ok(false);
        }

        let watermarks = match self.watermarks {
            Some(watermarks) => watermarks,
            None => Watermarks::read(self)?,
        };
        self.watermarks = Some(watermarks);
        Ok(watermarks.have_passed(id))
    }

    /// Removes the name from a channel's row, which hides its messages until `clean` deletes them.
    /// Deletes the row if it has no messages. Returns the last sequence number and the last durable
    /// sequence number.
    fn unlink_channel(&mut self, name: &str) -> SqliteResult<(Seq, Seq)> {
        let Some(cached) = self.channel(name)?.cloned() else {
            return Ok((Seq::ZERO, Seq::ZERO));
        };
        self.writer.channels.remove(name);

        let statement = match cached.state.messages {
            0 => "DELETE FROM channel WHERE id = ?1",
            _ => "UPDATE channel SET name = NULL, is_durable = 0 WHERE id = ?1",
        };
        self.connection.execute_cached(statement, [cached.id])?;

        let update = "UPDATE server SET last_hlc = max(last_hlc, ?1)";
        self.connection
            .execute_cached(update, [cached.state.last_hlc.get() as i64])?;
        Ok((cached.last_seq, cached.state.durable_seq))
    }

    fn versions(&mut self) -> Result<Versions, Error> {
        if let Some(versions) = self.writer.versions {
            return Ok(versions);
        }
        let select = "SELECT position,
                coalesce((SELECT etag FROM feed WHERE name = 'groups'), 0),
                coalesce((SELECT version FROM feed WHERE name = 'sessions'), 0)
            FROM durable_position";
        let (position, groups, sessions) = self.query_one(select, &[])?;
        let versions = Versions {
            position,
            groups,
            sessions,
        };
        Ok(*self.writer.versions.insert(versions))
    }
}

impl Sql for SqliteTransaction<'_> {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Sqlite
    }

    fn request_scrub(&mut self) {
        self.writer.needs_scrub = true;
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        self.writer.versions = None;
        self.run(|this| dialect::execute(this.connection, sql, rows))
    }
}

impl HubLock for SqliteTransaction<'_> {}

impl Transaction for SqliteTransaction<'_> {
    /// `BEGIN IMMEDIATE` has locked the whole database.
    fn lock_hub(&mut self) -> Result<&mut dyn HubLock, Error> {
        Ok(self)
    }

    /// The new sequence number is greater than `floor`, the last one in the server's memory.
    fn append(&mut self, channel: &str, floor: Seq, record: &Record<'_>) -> Result<Seq, Error> {
        let stores_publish_counts = self.writer.stores_publish_counts;
        self.insert_message(channel, record, |cached| {
            cached.published += u64::from(stores_publish_counts);
            // A channel that becomes durable continues its sequence numbers.
            let last = if cached.state.durable_seq == Seq::ZERO {
                cached.last_seq
            } else {
                cached.state.durable_seq
            };
            cached.state.durable_seq = last.max(floor) + 1;
            cached.state.durable_seq
        })
    }

    fn init_durable_seq(&mut self, channel: &str, seq: Seq) -> Result<(), Error> {
        self.run(|this| {
            if let Some(cached) = this.channel(channel)?
                && cached.state.durable_seq == Seq::ZERO
            {
                cached.state.durable_seq = seq;
                cached.last_seq = cached.last_seq.max(seq);
            }
            Ok(())
        })
    }

    fn last_position(&mut self) -> Result<Position, Error> {
        Ok(self.versions()?.position)
    }

    fn groups_version(&mut self) -> Result<i64, Error> {
        Ok(self.versions()?.groups)
    }

    fn sessions_version(&mut self) -> Result<i64, Error> {
        Ok(self.versions()?.sessions)
    }

    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error> {
        self.insert_message(channel, record, |_| record.seq)
            .map(drop)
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

    fn merge_staged(&mut self) -> Result<(), Error> {
        self.run(|this| this.merge(MergeScope::All)).map(drop)
    }

    fn append_to_journal(&mut self, id: i64, origin: &str, entries: &[u8]) -> Result<(), Error> {
        self.run(|this| {
            let space = &mut this.writer.space;
            if entries.len() as u64 > staging::MAX_BYTES {
                space.record_bulk();
            } else {
                space.record_scattered(1);
            }

            let purpose = space.purpose;
            space.apply(this.connection, Purpose::Messages)?;
            let insert = "INSERT INTO journal (id, origin, entries) VALUES (?1, ?2, ?3)";
            this.connection
                .execute_cached(insert, (id, origin, entries))?;
            space.apply(this.connection, purpose)
        })
    }

    fn update_counters(
        &mut self,
        channel: &str,
        last_seq: Seq,
        published: u64,
        now: Timestamp,
    ) -> Result<(), Error> {
        self.run(|this| {
            let channels = &mut this.writer.channels;
            let cached = channels.find_or_create(this.connection, channel, now)?;
            cached.last_seq = cached.last_seq.max(last_seq);
            if this.writer.stores_publish_counts {
                cached.published = cached.published.max(published);
            }
            Ok(())
        })
    }

    fn channel_state(&mut self, name: &str) -> Result<ChannelState, Error> {
        self.run(|this| {
            let cached = this.channel(name)?;
            Ok(cached.map(|cached| cached.state).unwrap_or_default())
        })
    }

    fn flush_channel(&mut self, name: &str) -> Result<(), Error> {
        self.run(|this| {
            if this.channel(name)?.is_some_and(|it| !it.state.is_durable) {
                this.merge(MergeScope::Channel(name))?;
            }
            this.writer.channels.flush(this.connection)
        })?;
        self.writer.channels.remove(name);
        Ok(())
    }

    fn reset_channel(&mut self, name: &str) -> Result<(), Error> {
        self.run(|this| this.writer.space.apply(this.connection, Purpose::Deletion))?;
        self.run(|this| this.merge(MergeScope::Channel(name)))?;
        let (last_seq, durable_seq) = self.run(|this| this.unlink_channel(name))?;
        let insert = "INSERT INTO channel (name, created_ms, last_seq, durable_seq)
            VALUES ($1, now_ms(), $2, $3)";
        self.execute(insert, &[&name, &last_seq, &durable_seq])
            .map(drop)
    }

    fn evict_channel(&mut self, name: &str) -> Result<Hlc, Error> {
        // Merge the staged messages of all channels at once, because channels are usually evicted
        // thousands at a time.
        self.run(|this| this.merge(MergeScope::All))?;
        let select_is_used = "SELECT 1 FROM channel WHERE name = $1
                AND (is_permanent OR is_durable OR deleted_ms IS NOT NULL
            OR EXISTS (SELECT * FROM message WHERE channel = channel.id AND server <> $2))";
        let server = self.writer.server;
        if self.exists(select_is_used, &[&name, &server])? {
            return Ok(Hlc::ZERO);
        }
        let last_hlc = self.channel_state(name)?.last_hlc;
        self.run(|this| this.unlink_channel(name).map(|_| last_hlc))
    }

    fn find_dedup_records(
        &mut self,
        channel: &str,
        prefix: &str,
        numbers: Range<u64>,
    ) -> Result<Vec<DedupRecord>, Error> {
        self.run(|this| {
            let Some(id) = this.channel(channel)?.map(|cached| cached.id) else {
                return Ok(Vec::new());
            };
            let select = "SELECT number, count, seq, hlc, server FROM idempotency_key
                          WHERE channel = ?1 AND prefix = ?2 AND number < ?3 ORDER BY number DESC";
            let mut select = this.connection.prepare_cached(select)?;
            let mut rows = select.query(params![id, prefix, numbers.end as i64])?;

            let mut records = Vec::new();
            while let Some(row) = rows.next()? {
                let (number, count, seq, hlc, server): (i64, i64, i64, i64, u16) =
                    row.try_into()?;
                let record = DedupRecord {
                    number: number as u64,
                    count: count as u64,
                    seq: Seq::new(seq as u64),
                    hlc: Hlc::new(hlc as u64),
                    server: Some(server),
                };
                if record.number + record.count <= numbers.start {
                    break;
                }
                records.push(record);
            }
            Ok(records)
        })
    }

    fn save_dedup_record(
        &mut self,
        channel: &str,
        prefix: &str,
        record: &DedupRecord,
        now: Timestamp,
    ) -> Result<(), Error> {
        self.run(|this| {
            let channels = &mut this.writer.channels;
            let cached = channels.find_or_create(this.connection, channel, now)?;
            let insert = "INSERT OR REPLACE INTO idempotency_key
                    (channel, prefix, number, count, seq, hlc, at_ms, server)
                VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
            let params = params![
                cached.id,
                prefix,
                record.number as i64,
                record.count as i64,
                record.seq.get() as i64,
                record.hlc.get() as i64,
                now.unix_ms(),
                record.server.unwrap_or(this.writer.server)
            ];
            this.connection.execute_cached(insert, params)
        })
    }

    fn skip_zeroing(&mut self) -> Result<(), Error> {
        self.run(|this| this.writer.space.zero_pages(this.connection, false))
    }

    fn set_urgency(&mut self, urgency: Urgency) -> Result<(), Error> {
        if std::mem::replace(&mut self.writer.space.urgency, urgency) == urgency {
            return Ok(());
        }
        self.run(|this| {
            let space = &mut this.writer.space;
            space.apply(this.connection, space.purpose)
        })
    }

    fn check_disk(&mut self) -> Result<Option<DiskSpace>, Error> {
        if let Err(error) = self.writer.space.refill_ballast(&self.writer.files, false) {
            log::debug!("cannot allocate the disk reserve: {error}");
        }
        self.run(|this| this.writer.space.disk_space(this.connection))
    }

    fn savepoint(&mut self) -> Result<(), Error> {
        self.flush_and_execute("SAVEPOINT work")?;
        self.changes_at_savepoint = self.connection.total_changes();
        Ok(())
    }

    fn release_savepoint(&mut self) -> Result<(), Error> {
        self.flush_and_execute("RELEASE work")
    }

    fn roll_back_to_savepoint(&mut self) -> Result<(), Error> {
        self.flush_and_execute("ROLLBACK TO work")?;
        // Most refusals precede any write. The caches are then still valid, and reloading them
        // would slow down publishers.
        if self.connection.total_changes() != self.changes_at_savepoint {
            self.writer.clear_caches();
            self.staged_rows = None;
            self.watermarks = None;
        }
        self.release_savepoint()
    }

    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        self.flush_and_execute("COMMIT")?;
        if self.must_sync_from == Some(self.connection.total_changes()) {
            // SQLite syncs only if a page has changed. But the commit may acknowledge a duplicate of
            // what a relaxed commit has written.
            self.writer.sync_log()?;
        }
        self.writer.last_hlc = self.last_hlc;
        self.state = TransactionState::Committed;
        Ok(())
    }
}

impl Drop for SqliteTransaction<'_> {
    fn drop(&mut self) {
        if self.state == TransactionState::Committed {
            return;
        }
        self.writer.clear_caches();
        // Some errors make SQLite roll back automatically.
        if !self.connection.is_autocommit()
            && let Err(error) = self.connection.execute_batch("ROLLBACK")
        {
            log::warn!("cannot roll back: {error}");
        }
    }
}

/// Returns the sequence number of the stored message with this HLC value and server number, if any.
/// Skips the query if `hlc` is newer than the channel's last message.
fn find_seq(
    connection: &Connection,
    cached: &CachedChannel,
    hlc: Hlc,
    server: u16,
) -> SqliteResult<Option<Seq>> {
    if hlc > cached.state.last_hlc {
        return Ok(None);
    }
    let select = "SELECT seq FROM message WHERE channel = ?1 AND hlc = ?2 AND server = ?3";
    let seq = connection.query_value::<i64>(select, (cached.id, hlc.get() as i64, server));
    Ok(seq.optional()?.map(|seq| Seq::new(seq as u64)))
}

/// An SQL expression for [`Record::bytes`]. `octet_length` avoids loading the values.
pub(crate) const MESSAGE_BYTES_SQL: &str =
    "octet_length(payload) + ifnull(octet_length(payload_bytes), 0) + octet_length(sender)
        + ifnull(octet_length(headers), 0) + ifnull(octet_length(reply), 0)";
