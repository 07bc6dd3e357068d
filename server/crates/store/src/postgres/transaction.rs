//! PostgreSQL write transactions.
//!
//! Beginning a transaction locks its channels and prefetches their state. Writes are then buffered
//! in memory and pipelined with the commit, so a transaction takes two round trips regardless of
//! its size.

use super::columns::{
    CounterRows, DedupLookups, DedupRows, INSERT_NEW_MESSAGES, JobRows, MessageRows,
};
use super::connection::{PgConnection, Values};
use crate::page::to_columns;
use crate::queue::{NewJob, QueueId};
use crate::sql::{SqlDialect, decode_rows};
use crate::{
    ChannelState, DedupRecord, Durability, Error, ErrorKind, Execution, FromRow, HubLock, Param,
    Payload, Record, Row, Sql, SqlExt, Transaction, WriteIntent,
};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::rc::Rc;

/// A PostgreSQL write transaction. Rolled back if it is dropped.
pub(super) struct PostgresTransaction<'a> {
    connection: &'a mut PgConnection,
    /// The number that identifies this server in message ids.
    server: i32,
    /// Copied on write, so that a savepoint costs nothing unless its work touches a channel.
    locked: Rc<LockedRows>,
    /// The value of `locked` at the savepoint, while there is one.
    locked_at_savepoint: Option<Rc<LockedRows>>,
    rows: BufferedRows,
    /// Statements to send after the buffered rows, in order.
    deferred: Vec<(&'static str, Values)>,
    /// The versions of the consumer groups and the MQTT sessions. They are read when the locks are
    /// acquired, so that a publish needs no further round trip.
    groups_version: i64,
    sessions_version: i64,
    is_committed: bool,
}

/// The rows that a transaction has locked, including its buffered changes.
#[derive(Clone, Default)]
struct LockedRows {
    channels: HashMap<Box<str>, LockedChannel>,
    /// The known idempotency keys, by channel and key prefix.
    dedup_records: HashMap<(Box<str>, Box<str>), Vec<DedupRecord>>,
    /// The position of the last durable message in the global order, and whether this transaction
    /// has advanced it. `None` until the `durable_position` row is locked.
    position: Option<(Position, bool)>,
    /// Whether the row of the `hub` table is locked.
    has_hub: bool,
}

/// A locked channel row, including this transaction's buffered changes.
#[derive(Debug, Clone, Default)]
struct LockedChannel {
    id: i64,
    state: ChannelState,
}

/// Rows that have not been sent yet.
#[derive(Default)]
struct BufferedRows {
    messages: MessageRows,
    /// Whether any of the messages may already be stored.
    may_conflict: bool,
    keys: DedupRows,
    counters: CounterRows,
    jobs: JobRows,
}

/// Locks channel rows in id order.
///
/// Row locks are written to the WAL. A transaction whose messages are all duplicates therefore
/// still writes something, so its commit waits until the replica has the originals.
///
/// The subquery lets PostgreSQL reuse its cached plan, as explained in [`super::columns`]. `+ 0`
/// stops the planner from scanning the primary key index to obtain the order.
const LOCK_CHANNELS: &str =
    "SELECT name, id, last_seq, last_hlc, messages, bytes, is_durable, deleted_version,
        monitored <> 0 AS is_monitored, typed_messages, typed_bytes
    FROM hubbub.channel
    WHERE name = ANY((SELECT $1::text[])::text[])
    ORDER BY id + 0 FOR UPDATE";
const LOCK_POSITION: &str = "SELECT position FROM hubbub.durable_position FOR UPDATE";
const SELECT_VERSIONS: &str = "SELECT
    coalesce((SELECT etag FROM hubbub.feed WHERE name = 'groups'), 0),
    coalesce((SELECT version FROM hubbub.feed WHERE name = 'sessions'), 0)";
const CREATE_CHANNELS: &str = "INSERT INTO hubbub.channel (name, created_ms)
    SELECT name, extract(epoch FROM now()) * 1000
    FROM unnest($1::text[]) AS name
    ON CONFLICT (name) DO NOTHING";
const ASYNC_COMMIT: &str = "SET LOCAL synchronous_commit = off";
/// Locks the `durable_position` row if `$1` is true, and makes the commit synchronous if `$2` is
/// true. Preserves the stronger `remote_apply` if the operator has set it.
const CONFIGURE_TRANSACTION: &str =
    "SELECT (SELECT position FROM hubbub.durable_position WHERE (SELECT $1::boolean) FOR UPDATE),
        set_config('synchronous_commit', CASE
            WHEN NOT $2 THEN 'off'
            WHEN current_setting('synchronous_commit') = 'remote_apply' THEN 'remote_apply'
            ELSE 'on' END, true)";

impl<'a> PostgresTransaction<'a> {
    pub(super) fn begin(
        connection: &'a mut PgConnection,
        server: u16,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<PostgresTransaction<'a>, Error> {
        let mut this = PostgresTransaction {
            connection,
            server: server.into(),
            locked: Rc::default(),
            locked_at_savepoint: None,
            rows: BufferedRows::default(),
            deferred: Vec::new(),
            groups_version: 0,
            sessions_version: 0,
            is_committed: false,
        };
        let mut missing = this.begin_and_lock(durability, intents)?;
        while !missing.is_empty() {
            // Create the missing channel rows in a separate transaction. Creating them in this one
            // would lock them out of id order.
            this.connection.pipeline(&[
                ("ROLLBACK", Vec::new()),
                ("BEGIN", Vec::new()),
                (ASYNC_COMMIT, Vec::new()),
                (CREATE_CHANNELS, vec![Box::new(missing)]),
                ("COMMIT", Vec::new()),
            ])?;
            missing = this.begin_and_lock(durability, intents)?;
        }
        // Discard earlier warnings, so that any warning after the commit belongs to it.
        this.connection.take_warning();
        Ok(this)
    }

    /// Begins the transaction, locks the channels and prefetches their idempotency keys. Returns
    /// the channels that have no row yet.
    fn begin_and_lock(
        &mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Vec<String>, Error> {
        let names: BTreeSet<&String> = intents.iter().map(|intent| &intent.channel).collect();
        let mut names: Vec<String> = names.into_iter().cloned().collect();
        let mut lookups = DedupLookups::default();
        for WriteIntent { channel, keys } in intents {
            for (prefix, numbers) in keys {
                let Range { start, end } = *numbers;
                lookups.push(channel.clone(), prefix.clone(), start as i64, end as i64);
            }
        }

        let is_synchronous = durability == Durability::Sync;
        let locks_position = is_synchronous && !names.is_empty();
        let settings: Values = vec![Box::new(locks_position), Box::new(is_synchronous)];
        let mut statements: Vec<(&'static str, Values)> = vec![
            ("BEGIN", Vec::new()),
            (CONFIGURE_TRANSACTION, settings),
            (LOCK_CHANNELS, vec![Box::new(names.clone())]),
            (SELECT_VERSIONS, Vec::new()),
        ];
        statements.extend(lookups.take());
        let mut results = self.connection.pipeline(&statements)?.into_iter().skip(1);
        let mut next_rows = || results.next().unwrap_or_default();

        self.locked = Rc::default();
        let position: Option<Position> = decode_rows(next_rows())?.pop().flatten();
        self.locked_mut().position = position.map(|position| (position, false));
        self.cache_channels(next_rows())?;
        (self.groups_version, self.sessions_version) =
            decode_rows(next_rows())?.pop().unwrap_or((-1, -1));
        for (channel, prefix, record) in decode_rows::<(String, String, _)>(next_rows())? {
            self.cache_dedup_record(&channel, &prefix, record);
        }

        names.retain(|name| !self.locked.channels.contains_key(name.as_str()));
        Ok(names)
    }

    fn locked_mut(&mut self) -> &mut LockedRows {
        Rc::make_mut(&mut self.locked)
    }

    fn cache_channels(&mut self, rows: Vec<Row>) -> Result<(), Error> {
        for (name, channel) in decode_rows::<(String, LockedChannel)>(rows)? {
            self.locked_mut().channels.insert(name.into(), channel);
        }
        Ok(())
    }

    fn cache_dedup_record(&mut self, channel: &str, prefix: &str, record: DedupRecord) {
        let records = &mut self.locked_mut().dedup_records;
        let key = (channel.into(), prefix.into());
        records.entry(key).or_default().push(record);
    }

    /// Returns a channel's row. If no [`WriteIntent`] declared the channel, the row is locked now,
    /// and created if necessary.
    fn channel(&mut self, name: &str) -> Result<&mut LockedChannel, Error> {
        if !self.locked.channels.contains_key(name) {
            let names = || -> Values { vec![Box::new(vec![name.to_owned()])] };
            let results = self
                .connection
                .pipeline(&[(CREATE_CHANNELS, names()), (LOCK_CHANNELS, names())])?;
            for rows in results {
                self.cache_channels(rows)?;
            }
        }
        self.locked_mut().channels.get_mut(name).ok_or_else(|| {
            let message = format!("channel {name} was deleted concurrently");
            Error::new(ErrorKind::InUse, message)
        })
    }

    fn origin_id(&mut self, name: &str) -> Result<i32, Error> {
        if let Some(id) = self.connection.origins.get(name) {
            return Ok(*id);
        }

        let insert = "WITH new AS (
                INSERT INTO hubbub.origin (name) VALUES ($1)
                ON CONFLICT (name) DO NOTHING RETURNING id)
            SELECT id FROM new UNION ALL SELECT id FROM hubbub.origin WHERE name = $1 LIMIT 1";
        let id = match self.connection.query_opt(insert, &[&name])? {
            Some(id) => id,
            // Another transaction inserted it after this statement's snapshot was taken.
            None => {
                let select = "SELECT id FROM hubbub.origin WHERE name = $1";
                self.connection.query_one(select, &[&name])?
            }
        };
        self.connection.origins.insert(name.into(), id);
        Ok(id)
    }

    fn take_buffered(&mut self) -> Vec<(&'static str, Values)> {
        let rows = &mut self.rows;
        let mut messages = rows.messages.take();
        let may_conflict = std::mem::take(&mut rows.may_conflict);
        if !may_conflict && let Some((sql, _)) = &mut messages {
            *sql = INSERT_NEW_MESSAGES;
        }
        let others = [rows.keys.take(), rows.counters.take(), rows.jobs.take()];
        let inserts = messages.into_iter().chain(others.into_iter().flatten());
        inserts.chain(self.deferred.drain(..)).collect()
    }

    /// Queues the buffered statements and returns the connection, on which later statements see
    /// their effect.
    fn flush(&mut self) -> Result<&mut PgConnection, Error> {
        for (sql, values) in self.take_buffered() {
            self.connection.queue(sql, values)?;
        }
        Ok(self.connection)
    }
}

impl Sql for PostgresTransaction<'_> {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Postgres
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        self.flush()?.execute_many(sql, rows)
    }

    fn send_many(&mut self, sql: &'static str, rows: &[Vec<Param<'_>>]) -> Result<(), Error> {
        let connection = self.flush()?;
        rows.iter()
            .try_for_each(|params| connection.queue_params(sql, params))
    }
}

impl HubLock for PostgresTransaction<'_> {}

impl Transaction for PostgresTransaction<'_> {
    fn lock_hub(&mut self) -> Result<&mut dyn HubLock, Error> {
        if !self.locked.has_hub {
            self.query_one::<String>("SELECT origin FROM hub FOR UPDATE", &[])?;
            self.locked_mut().has_hub = true;
        }
        Ok(self)
    }

    /// `floor` is the last sequence number in the server's memory. It exceeds the stored one if a
    /// database failover lost messages that had already been delivered.
    fn append(&mut self, channel: &str, floor: Seq, record: &Record<'_>) -> Result<Seq, Error> {
        let state = &mut self.channel(channel)?.state;
        let seq = state.durable_seq.max(floor) + 1;
        state.durable_seq = seq;
        self.save(channel, &Record { seq, ..*record }).map(|()| seq)
    }

    fn init_durable_seq(&mut self, channel: &str, seq: Seq) -> Result<(), Error> {
        let id = self.channel(channel)?.id;
        let update = "UPDATE hubbub.channel SET last_seq = $2 WHERE id = $1 AND last_seq = 0";
        self.deferred
            .push((update, vec![Box::new(id), Box::new(seq.get() as i64)]));
        Ok(())
    }

    fn groups_version(&mut self) -> Result<i64, Error> {
        Ok(self.groups_version)
    }

    fn sessions_version(&mut self) -> Result<i64, Error> {
        Ok(self.sessions_version)
    }

    fn enqueue_for_groups(&mut self, groups: &[QueueId], jobs: &[NewJob<'_>]) -> Result<(), Error> {
        if groups.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = groups.iter().map(ToString::to_string).collect();
        let queues = format!("{{{}}}", ids.join(","));
        for job in jobs {
            self.rows.jobs.push(
                queues.clone(),
                job.key.map(str::to_owned),
                job.owner.map(str::to_owned),
                job.channel.map(str::to_owned),
                job.due_at.map(Timestamp::unix_ms),
                job.bytes() as i64,
                job.metadata.to_owned(),
                job.payload.to_vec(),
            );
        }
        Ok(())
    }

    fn last_position(&mut self) -> Result<Position, Error> {
        if let Some((position, _)) = self.locked.position {
            return Ok(position);
        }
        let position = self.connection.query_one(LOCK_POSITION, &[])?;
        self.locked_mut().position = Some((position, false));
        Ok(position)
    }

    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error> {
        if record.server == Some(MessageId::DURABLE) && record.hlc > self.last_position()?.hlc() {
            self.locked_mut().position = Some((Position::from_hlc(record.hlc), true));
        } else {
            self.rows.may_conflict = true;
        }

        let origin = self.origin_id(record.origin)?;
        let server = record.server.map_or(self.server, i32::from);
        let (is_json, payload, payload_bytes) = to_owned_columns(record.payload);
        let bytes = i32::try_from(record.bytes()).unwrap_or(i32::MAX);

        let locked = self.channel(channel)?;
        locked.state.last_hlc = locked.state.last_hlc.max(record.hlc);
        locked.state.messages += 1;
        locked.state.bytes += record.bytes();

        let id = locked.id;
        self.rows.messages.push(
            id,
            record.hlc.get() as i64,
            server,
            record.seq.get() as i64,
            origin,
            record.at.unix_ms(),
            bytes,
            is_json,
            record.from.to_owned(),
            record.headers.map(str::to_owned),
            record.reply.map(str::to_owned),
            payload,
            payload_bytes,
        );
        Ok(())
    }

    fn append_to_journal(&mut self, id: i64, origin: &str, entries: &[u8]) -> Result<(), Error> {
        let insert = "INSERT INTO hubbub.journal (id, origin, entries) VALUES ($1, $2, $3)";
        let values: Values = vec![
            Box::new(id),
            Box::new(origin.to_owned()),
            Box::new(entries.to_vec()),
        ];
        self.deferred.push((insert, values));
        Ok(())
    }

    fn update_counters(
        &mut self,
        channel: &str,
        last_seq: Seq,
        published: u64,
        _: Timestamp,
    ) -> Result<(), Error> {
        let id = self.channel(channel)?.id;
        self.rows
            .counters
            .push(id, self.server, last_seq.get() as i64, published as i64);
        Ok(())
    }

    fn channel_state(&mut self, name: &str) -> Result<ChannelState, Error> {
        Ok(self.channel(name)?.state)
    }

    fn flush_channel(&mut self, name: &str) -> Result<(), Error> {
        self.flush()?;
        self.locked_mut().channels.remove(name);
        Ok(())
    }

    fn reset_channel(&mut self, name: &str) -> Result<(), Error> {
        let id = self.channel(name)?.id;
        self.flush_channel(name)?;
        let update = "UPDATE channel SET name = NULL, is_durable = false WHERE id = $1";
        self.execute(update, &[&id])?;
        let insert = "INSERT INTO channel (name, created_ms, last_seq, last_hlc)
            SELECT $1, now_ms(), last_seq, last_hlc FROM channel WHERE id = $2";
        self.execute(insert, &[&name, &id]).map(drop)
    }

    fn evict_channel(&mut self, name: &str) -> Result<Hlc, Error> {
        let update = "WITH own AS (DELETE FROM hubbub.channel_counter WHERE channel = $1
            AND server = $2)
            UPDATE hubbub.channel
            SET name = NULL
            WHERE id = $1 AND NOT is_permanent AND NOT is_durable AND last_seq = 0
                AND deleted_ms IS NULL
                AND NOT EXISTS (SELECT FROM hubbub.channel_counter WHERE channel = $1
                    AND server <> $2)";
        let id = self.channel(name)?.id;
        self.deferred
            .push((update, vec![Box::new(id), Box::new(self.server)]));
        Ok(self.channel(name)?.state.last_hlc)
    }

    fn find_dedup_records(
        &mut self,
        channel: &str,
        prefix: &str,
        numbers: Range<u64>,
    ) -> Result<Vec<DedupRecord>, Error> {
        let key = (channel.into(), prefix.into());
        let records = self.locked.dedup_records.get(&key).into_iter().flatten();
        let overlaps = |record: &&DedupRecord| {
            record.number < numbers.end && record.number + record.count > numbers.start
        };
        Ok(records.filter(overlaps).copied().collect())
    }

    fn save_dedup_record(
        &mut self,
        channel: &str,
        prefix: &str,
        record: &DedupRecord,
        now: Timestamp,
    ) -> Result<(), Error> {
        let id = self.channel(channel)?.id;
        let server = record.server.map_or(self.server, i32::from);

        self.rows.keys.push(
            id,
            prefix.to_owned(),
            record.number as i64,
            record.count as i64,
            record.seq.get() as i64,
            record.hlc.get() as i64,
            server,
            now.unix_ms(),
        );
        self.cache_dedup_record(channel, prefix, *record);
        Ok(())
    }

    fn savepoint(&mut self) -> Result<(), Error> {
        self.flush()?.queue("SAVEPOINT work", Vec::new())?;
        self.locked_at_savepoint = Some(self.locked.clone());
        Ok(())
    }

    fn release_savepoint(&mut self) -> Result<(), Error> {
        self.locked_at_savepoint = None;
        self.connection.queue("RELEASE work", Vec::new())
    }

    fn roll_back_to_savepoint(&mut self) -> Result<(), Error> {
        // This also ends the aborted state after a queued statement has failed. In one round trip with
        // the commit, that would succeed and yet report the failure.
        self.connection.execute_batch("ROLLBACK TO work")?;
        self.rows = BufferedRows::default();
        self.deferred.clear();
        self.connection.origins.clear();
        self.locked = self.locked_at_savepoint.take().expect("a savepoint is set");
        self.release_savepoint()
    }

    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        if let Some((position, true)) = self.locked.position {
            let update = "UPDATE hubbub.durable_position SET position = $1";
            self.deferred
                .push((update, vec![Box::new(position.get() as i64)]));
        }

        let mut statements = self.take_buffered();
        statements.push(("COMMIT", Vec::new()));
        let result = self.connection.pipeline(&statements);
        let in_doubt = |reason: &str| {
            let message = format!("PostgreSQL did not confirm the last commit: {reason}");
            Err(Error::new(ErrorKind::InDoubt, message))
        };
        match result {
            Err(error) if error.kind == ErrorKind::Unavailable => return in_doubt(&error.message),
            result => drop(result?),
        }
        self.is_committed = true;
        // A warning at this point means that the commit succeeded but may not have been replicated.
        self.connection
            .take_warning()
            .map_or(Ok(()), |warning| in_doubt(&warning))
    }
}

impl Drop for PostgresTransaction<'_> {
    fn drop(&mut self) {
        if !self.is_committed {
            // The cache may contain ids that this transaction inserted.
            self.connection.origins.clear();
            let _ = self.connection.roll_back();
        }
    }
}

/// Like [`to_columns`], but returns owned values. PostgreSQL cannot store U+0000 in `TEXT`, so such
/// text is stored as a JSON string.
fn to_owned_columns(payload: Payload<'_>) -> (bool, String, Option<Vec<u8>>) {
    match to_columns(payload) {
        (false, text, None) if text.contains('\0') => {
            (true, serde_json::Value::from(text).to_string(), None)
        }
        (is_json, text, bytes) => (is_json, text.to_owned(), bytes.map(<[u8]>::to_vec)),
    }
}

impl FromRow for LockedChannel {
    fn from_row(row: &mut Row) -> Result<LockedChannel, Error> {
        Ok(LockedChannel {
            id: row.take("id")?,
            state: ChannelState {
                durable_seq: row.take("last_seq")?,
                last_hlc: row.take("last_hlc")?,
                // Manual edits can make a counter negative, which must not fail every commit.
                messages: row.take::<i64>("messages")?.max(0) as u64,
                bytes: row.take::<i64>("bytes")?.max(0) as u64,
                typed_messages: row.take("typed_messages")?,
                typed_bytes: row.take("typed_bytes")?,
                is_durable: row.take("is_durable")?,
                is_monitored: row.take("is_monitored")?,
                deleted_version: row.take("deleted_version")?,
            },
        })
    }
}

impl FromRow for DedupRecord {
    fn from_row(row: &mut Row) -> Result<DedupRecord, Error> {
        Ok(DedupRecord {
            number: row.take::<i64>("number")? as u64,
            count: row.take("count")?,
            seq: row.take("seq")?,
            hlc: row.take("hlc")?,
            server: row.take("server")?,
        })
    }
}
