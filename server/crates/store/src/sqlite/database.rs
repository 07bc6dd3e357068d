//! The SQLite writer: opening, integrity checks, transactions and cleanup.

use super::dialect::{CACHED_STATEMENTS, ConnectionExt};
use super::files::Files;
use super::lock::{Slot, WriteGuard, WriteLock};
use super::schema::{self, APPLICATION_ID};
use super::space::{BALLAST_SUFFIX, Purpose, SpaceLimit, length};
use super::transaction::WriterState;
use super::{SqliteReader, SqliteTransaction, backup, staging};
use crate::messages::retention::Cleaner;
use crate::migrations::{LATEST_VERSION, MIGRATIONS, check_version, in_use_error, is_outdated};
use crate::{
    BatchSize, Budget, Database, Durability, Error, ErrorKind, Expiry, Reader, Transaction,
    Urgency, WriteIntent,
};
use hubbub_shared::message::id::Hlc;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, OptionalExtension};
use std::path::Path;
use std::time::Duration;

/// Files up to this size get a full integrity check on open, which takes an estimated 50 ms.
const MAX_FULL_CHECK_BYTES: u64 = 32 << 20;
/// Pragmas for the write connection: cache 16,000 KiB, and shrink an oversized log to 128 MiB.
///
/// The page size applies only to a new file. Even a tiny commit writes four or five pages, so
/// small pages save disk writes at low traffic. They cost more CPU time for a large message. See
/// `docs/internals/performance-notes.md#database`.
///
/// `secure_delete` applies to all writes, because a row that moves would otherwise leave a copy.
/// `fullfsync` affects only macOS, whose `fsync` leaves the data in the drive's cache.
const SETTINGS: &str = "
PRAGMA page_size = 1024;
PRAGMA fullfsync = ON;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA foreign_keys = ON;
PRAGMA secure_delete = ON;
PRAGMA mmap_size = 0;
PRAGMA cache_size = -16000;
PRAGMA journal_size_limit = 134217728;
";
/// How long to wait for another writer. Transactions normally take milliseconds, unless their
/// process is suspended.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a scrub waits for other connections. Writes wait meanwhile.
const SCRUB_TIMEOUT: Duration = Duration::from_millis(20);

/// A process's write connection to an SQLite database. Several processes on one machine can open
/// the same file.
pub struct Sqlite {
    connection: Connection,
    writer: WriterState,
    cleaner: Cleaner,
    /// The name that identifies this database as the source of sequence numbers.
    origin: String,
    durability: Durability,
    /// The cross-process write lock, and this process's index among those that have the file open.
    /// `None` for an in-memory database.
    locks: Option<(WriteLock, Slot)>,
}

impl Sqlite {
    /// Opens or creates `hubbub.db` in `dir`. A new file is accessible only to its owner.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Corrupt`] if the integrity check fails, in which case the file is left
    /// unchanged. The check covers the whole file if it is small or was previously reported as
    /// corrupt, and otherwise only the access control tables.
    ///
    /// A database of an older release is first copied to `hubbub-before-VERSION.db`, and then
    /// migrated. It is left unchanged if the copy fails ([`ErrorKind::Io`]), or if a server of that
    /// release is running ([`ErrorKind::InUse`]).
    pub fn open(dir: &Path) -> Result<Sqlite, Error> {
        Sqlite::open_with(dir, true, "unix")
    }

    /// Like [`Sqlite::open`], but fails with [`ErrorKind::Corrupt`] if the database is missing or
    /// empty.
    pub fn open_existing(dir: &Path) -> Result<Sqlite, Error> {
        Sqlite::open_with(dir, false, "unix")
    }

    /// Like [`Sqlite::open`], but needs no disk space: the log's index is in memory, and an empty log
    /// is replaced with the ballast. No other process can open the database meanwhile. Fails with
    /// [`ErrorKind::InUse`] if one already has.
    pub fn open_exclusive(dir: &Path) -> Result<Sqlite, Error> {
        Sqlite::check_unused(dir)?;
        let files = Files::new(dir);
        if length(&files.companion("-wal")) == 0 {
            // SQLite takes a file of zeros for an empty log. There may be no ballast.
            let _ = std::fs::rename(files.companion(BALLAST_SUFFIX), files.companion("-wal"));
        }
        Sqlite::open_with(dir, true, "unix-excl")
    }

    /// Creates an in-memory database that lives until it and all its readers are dropped. Writes
    /// fail with [`ErrorKind::Full`] once it reaches `max_bytes`.
    pub fn in_memory(max_bytes: usize) -> Result<Sqlite, Error> {
        let files = Files::in_memory();
        let connection = Connection::open(&files.database)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        schema::upgrade(&connection, MIGRATIONS)?;
        connection.pragma_update(None, "foreign_keys", true)?;
        connection.pragma_update(None, "temp_store", "MEMORY")?;
        connection.pragma_update(None, "max_page_count", (max_bytes / 4096) as i64)?;
        Sqlite::from_connection(connection, files, None)
    }

    /// Fails with [`ErrorKind::InUse`] if a server has the database in `dir` open.
    pub fn check_unused(dir: &Path) -> Result<(), Error> {
        let files = Files::new(dir);
        if let Ok(guard) = WriteLock::open(&files)?.acquire(Duration::ZERO)
            && Slot::acquire(&files, &guard)?.is_alone(&files, &guard)
        {
            return Ok(());
        }
        let message = format!("{} is in use by a running server", files.database.display());
        Err(Error::new(ErrorKind::InUse, message))
    }

    /// Returns `true` if no other process has the database open. Fails with
    /// [`ErrorKind::Unavailable`] if the write lock times out.
    fn is_alone(&mut self) -> Result<bool, Error> {
        let Some((lock, slot)) = &mut self.locks else {
            return Ok(true);
        };
        Ok(slot.is_alone(&self.writer.files, &lock.acquire(BUSY_TIMEOUT)?))
    }

    fn open_with(dir: &Path, may_create: bool, vfs: &str) -> Result<Sqlite, Error> {
        let files = Files::new(dir);
        // Check before opening any file, because opening has side effects. SQLite deletes the
        // write-ahead log of an empty database file, and creating the lock file would mark the
        // directory as used.
        if !may_create && length(&files.database) == 0 {
            return Err(missing_error(&files));
        }
        let mut lock = WriteLock::open(&files)?;
        let connection = connect(&files, may_create, vfs, lock.acquire(BUSY_TIMEOUT)?)?;

        let guard = lock.acquire(BUSY_TIMEOUT)?;
        let slot = Slot::acquire(&files, &guard)?;
        if slot.is_alone(&files, &guard) {
            // No other process is running, so every row of `peer` belongs to a crashed server.
            // Stale rows only delay startup, so ignore errors such as a full disk.
            let _ = connection.execute("DELETE FROM peer WHERE true", []);
        }
        let mut database = Sqlite::from_connection(connection, files, Some((lock, slot)))?;
        drop(guard);
        // Merge the staging table, which buffers recent messages, before anything is read. The
        // server restores its channel counters from the `channel` table, which does not count
        // staged messages.
        database.merge_staged(None);
        Ok(database)
    }

    fn from_connection(
        connection: Connection,
        files: Files,
        locks: Option<(WriteLock, Slot)>,
    ) -> Result<Sqlite, Error> {
        let slot = locks.as_ref().map_or(0, |(_, slot)| slot.index);
        let select = "SELECT number, origin, max(
                (SELECT max(last_hlc) FROM server),
                (SELECT ifnull(max(last_hlc), 0) FROM channel),
                (SELECT ifnull(max(hlc), 0) FROM staged_message))
            FROM server, hub
            WHERE slot = ?1";
        let insert = "INSERT INTO server
            SELECT number, 0, ?1
            FROM (SELECT random() & 65535 AS number LIMIT 1)
            WHERE number <> 0 AND number NOT IN (SELECT number FROM server)";
        // Look up the server number for this process's slot. If the slot has none, try random
        // numbers until an unused one is found.
        let (server, origin, last_hlc): (u16, String, i64) = loop {
            let row = connection.query_row(select, [slot], |row| row.try_into());
            if let Some(row) = row.optional().map_err(|error| files.convert_error(error))? {
                break row;
            }
            let inserted = connection.execute(insert, [slot]);
            inserted.map_err(|error| files.convert_error(error))?;
        };
        staging::prepare(&connection)?;
        let stores_publish_counts = slot == 0;
        let space = SpaceLimit::new(&connection)?;
        let last_hlc = Hlc::new(last_hlc as u64);
        Ok(Sqlite {
            connection,
            writer: WriterState::new(files, space, server, stores_publish_counts, last_hlc),
            cleaner: Cleaner::default(),
            origin,
            durability: Durability::Sync,
            locks,
        })
    }

    fn begin_write(
        &mut self,
        durability: Durability,
        purpose: Purpose,
    ) -> Result<SqliteTransaction<'_>, Error> {
        let guard = match &mut self.locks {
            Some((lock, _)) => Some(lock.acquire(BUSY_TIMEOUT)?),
            None => None,
        };
        let files = self.writer.files.clone();
        let result = self
            .prepare_write(durability, purpose)
            .and_then(|()| SqliteTransaction::begin(&self.connection, &mut self.writer, guard));
        result.map_err(|error| files.convert_error(error))
    }

    /// Moves the messages in the staging table to the main table. If `expiry` is given, moves
    /// them only once they have been staged for too long.
    ///
    /// If the merge fails, for example on a full disk, the messages remain readable.
    fn merge_staged(&mut self, expiry: Option<Expiry>) {
        if staging::needs_merge(&self.connection, expiry).unwrap_or(false) {
            let result = self
                .begin_write(Durability::Relaxed, Purpose::Messages)
                .and_then(|mut transaction| {
                    transaction.run(|this| this.merge(staging::MergeScope::All))?;
                    Box::new(transaction).commit()
                });
            if let Err(error) = result {
                log::debug!("cannot merge staged messages: {error}");
            }
        }
    }

    /// Recovers from an earlier I/O error if necessary, and applies the durability setting, the
    /// checkpoint threshold and the size limit.
    fn prepare_write(&mut self, durability: Durability, purpose: Purpose) -> rusqlite::Result<()> {
        if self.writer.needs_wal_reset {
            // The kernel may have failed to write parts of the log, which now exist only in the
            // page cache. A power failure would then lose every commit after the first unwritten
            // part. To prevent that, checkpoint everything and restart the log.
            let is_busy = truncate_log(&self.connection)?;
            if is_busy && durability == Durability::Sync {
                let busy = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_BUSY);
                let message =
                    "a long-running read is blocking write-ahead log recovery after an I/O error";
                return Err(rusqlite::Error::SqliteFailure(busy, Some(message.into())));
            }
            self.writer.needs_wal_reset = is_busy;
        }

        if self.durability != durability {
            let synchronous = match durability {
                Durability::Sync => "FULL",
                Durability::Relaxed => "NORMAL",
            };
            self.connection
                .pragma_update(None, "synchronous", synchronous)?;
            self.durability = durability;
        }

        let space = &mut self.writer.space;
        space.pace_checkpoints(&self.connection, durability)?;
        space.measure(&self.writer.files);
        space.urgency = Urgency::Ordinary;
        space.apply(&self.connection, purpose)
    }
}

impl Database for Sqlite {
    fn server(&self) -> u16 {
        self.writer.server
    }

    fn last_hlc(&self) -> Hlc {
        self.writer.last_hlc
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.writer.files.database)
    }

    fn reader(&self) -> Result<Box<dyn Reader>, Error> {
        let reader = SqliteReader::connect(self.writer.files.clone())?;
        Ok(Box::new(reader))
    }

    fn origin(&self) -> &str {
        &self.origin
    }

    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error> {
        if durability == Durability::Sync {
            self.cleaner.record_writes(intents);
        }
        let purpose = if intents.is_empty() {
            Purpose::Other
        } else {
            Purpose::Messages
        };
        let mut transaction = self.begin_write(durability, purpose)?;
        if durability == Durability::Sync && !intents.is_empty() {
            transaction.must_sync_from = Some(transaction.connection.total_changes());
        }
        Ok(Box::new(transaction))
    }

    fn sync(&mut self) -> Result<(), Error> {
        // SQLite syncs only when a commit has changed a page, so sync its log directly.
        self.writer.sync_log()
    }

    fn release_reserve(&mut self) -> bool {
        let released = self.writer.space.release_ballast(&self.writer.files);
        released
            .inspect_err(|error| log::debug!("cannot release the disk reserve: {error}"))
            .unwrap_or(false)
    }

    fn is_nearly_full(&self) -> bool {
        self.writer.space.is_reached(&self.connection) == Ok(true)
    }

    fn available_bytes(&self) -> Option<u64> {
        self.writer.space.scarce_bytes(&self.connection).ok()?
    }

    fn checkpoint(&mut self) -> Result<(), Error> {
        let checkpoint = "PRAGMA wal_checkpoint(PASSIVE)";
        let result = self.connection.query_row(checkpoint, [], |_| Ok(()));
        result.map_err(|error| self.writer.files.convert_error(error))
    }

    fn scrub(&mut self) -> Result<(), Error> {
        // Postpone the scrub on a full disk, where a truncated log might be unable to grow again.
        self.writer.space.measure(&self.writer.files);
        if self.writer.needs_scrub
            && !self.writer.space.is_log_cramped
            && let Some((lock, _)) = &mut self.locks
        {
            // `secure_delete` has zeroed the content, but only in the latest version of each page.
            let _guard = lock.acquire(SCRUB_TIMEOUT)?;
            self.connection.busy_timeout(SCRUB_TIMEOUT)?;
            let is_busy = truncate_log(&self.connection);
            self.connection.busy_timeout(BUSY_TIMEOUT)?;
            self.writer.needs_scrub =
                is_busy.map_err(|error| self.writer.files.convert_error(error))?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.merge_staged(None);
        if !self.is_alone()? {
            self.scrub()?;
            return self.checkpoint();
        }
        let result = truncate_log(&self.connection).map(drop);
        self.writer.space.measure(&self.writer.files);
        // Some file systems cannot reserve space.
        let _ = self.writer.space.refill_ballast(&self.writer.files, true);
        result.map_err(|error| self.writer.files.convert_error(error))
    }

    fn cleanup_batch(&self, size: BatchSize) -> usize {
        match size {
            BatchSize::Small => 400,
            BatchSize::Large => 2_000,
        }
    }

    fn clean(
        &mut self,
        expiry: Expiry,
        budget: Option<Budget>,
        limit: usize,
    ) -> Result<bool, Error> {
        self.merge_staged(Some(expiry));
        // A sweep sees only merged messages. It would free too little, and delete newer messages
        // before older staged ones.
        if let Some(budget) = &budget
            && self
                .begin_write(Durability::Relaxed, Purpose::Deletion)?
                .is_staged_over_budget(budget)?
        {
            self.merge_staged(None);
        }

        // Move the cleaner out of `self`, so that an error resets its progress.
        let mut cleaner = std::mem::take(&mut self.cleaner);
        cleaner.sweep = budget.or(cleaner.sweep);
        let mut transaction = self.begin_write(Durability::Relaxed, Purpose::Deletion)?;
        transaction.writer.channels.clear();
        let has_more = cleaner.clean(&mut transaction, expiry, limit)?;

        Box::new(transaction).commit()?;
        self.cleaner = cleaner;
        Ok(has_more)
    }
}

/// Opens the file, creates or migrates the schema, and checks for corruption.
fn connect(
    files: &Files,
    may_create: bool,
    vfs: &str,
    guard: WriteGuard,
) -> Result<Connection, Error> {
    if may_create {
        files.create()?;
    }

    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(&files.database, flags, vfs)?;
    if connection.is_readonly("main")? {
        let path = files.database.display();
        let message = format!("permission denied: cannot write to {path}");
        return Err(Error::new(ErrorKind::Io, message));
    }
    connection.busy_timeout(BUSY_TIMEOUT)?;

    // A corrupt file must be left unchanged for recovery.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    let version = check_compatibility(&connection, files)?;
    // Release the write lock unless migrations are pending, so that other servers do not wait for
    // the integrity check.
    let guard = (version < LATEST_VERSION).then_some(guard);
    if let Some(guard) = &guard
        && is_outdated(version)
    {
        check_no_older_server(&connection, files, guard)?;
    }
    let is_new = version == 0;
    if is_new && !may_create {
        return Err(missing_error(files));
    }

    let select_size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    let bytes: i64 = connection.query_row(select_size, [], |row| row.get(0))?;
    if !is_new && (files.is_suspect() || bytes as u64 <= MAX_FULL_CHECK_BYTES) {
        check_integrity(&connection, "PRAGMA integrity_check(1)")?;
        files.clear_suspect();
    }
    if is_outdated(version) {
        backup::save_before_upgrade(&connection, files)?;
    }

    connection.execute_batch(SETTINGS)?;
    connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
    schema::upgrade(&connection, MIGRATIONS)?;
    // Keep statement journals in memory, so that a statement that changes many pages does not write
    // each of them twice.
    connection.pragma_update(None, "temp_store", "MEMORY")?;

    // Always check the access control tables, because corruption in them could grant access.
    for table in [
        "account_name",
        "account",
        "token",
        "acl_rule",
        "ban",
        "acl_state",
    ] {
        check_integrity(&connection, &format!("PRAGMA integrity_check({table})"))?;
    }
    check_consistency(&connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
    Ok(connection)
}

/// Fails with [`ErrorKind::InUse`] if another process has the outdated database open.
fn check_no_older_server(
    connection: &Connection,
    files: &Files,
    guard: &WriteGuard,
) -> Result<(), Error> {
    if Slot::acquire(files, guard)?.is_alone(files, guard) {
        return Ok(());
    }
    let mut select = connection.prepare("SELECT DISTINCT name FROM peer ORDER BY name")?;
    let names: Result<Vec<String>, _> = select.query_map([], |row| row.get(0))?.collect();
    Err(in_use_error(&names?))
}

/// Checkpoints the whole write-ahead log and empties it. Returns `true` if another connection has
/// prevented that.
fn truncate_log(connection: &Connection) -> rusqlite::Result<bool> {
    connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))
}

fn missing_error(files: &Files) -> Error {
    Error::corrupt(format!("{} is missing or empty", files.database.display()))
}

/// Fails with [`ErrorKind::Corrupt`] and repair instructions if required rows are missing, for
/// example after salvaging a corrupt file.
pub(super) fn check_consistency(connection: &Connection) -> Result<(), Error> {
    for (table, row) in [
        ("hub", "(origin) VALUES ('hub-repaired')"),
        ("cluster_secret", "VALUES (hex(randomblob(32)), 0)"),
    ] {
        let select = format!("SELECT EXISTS (SELECT * FROM {table})");
        if !connection.query_row(&select, [], |row| row.get::<_, bool>(0))? {
            let message =
                format!("the table {table} is empty; repair it with INSERT INTO {table} {row}");
            return Err(Error::corrupt(message));
        }
    }

    // Reject messages whose channel row is missing. A new channel could be assigned the same id,
    // which would expose these messages to its subscribers.
    let select =
        "SELECT count(*) FROM message WHERE channel > ifnull((SELECT max(id) FROM channel), 0)";
    let orphans: i64 = connection.query_row(select, [], |row| row.get(0))?;
    if orphans > 0 {
        let message = format!(
            "at least {orphans} messages belong to channels that no longer exist; copy what you \
             need from the table message, then discard them permanently with DELETE FROM message \
             WHERE channel NOT IN (SELECT id FROM channel)"
        );
        return Err(Error::corrupt(message));
    }
    Ok(())
}

fn check_integrity(connection: &Connection, pragma: &str) -> Result<(), Error> {
    let result: String = connection.query_row(pragma, [], |row| row.get(0))?;
    if result != "ok" {
        return Err(Error::corrupt(format!("the database is corrupt: {result}")));
    }
    Ok(())
}

/// Returns the schema version. Fails, without modifying the file, if it belongs to another
/// application or an unsupported version of Hubbub.
pub(crate) fn check_compatibility(connection: &Connection, files: &Files) -> Result<u32, Error> {
    let path = files.database.display();
    let version = schema::version(connection)?;
    let application: i32 = connection.query_row("PRAGMA application_id", [], |row| row.get(0))?;
    let tables: i64 = connection.query_value("SELECT count(*) FROM sqlite_schema", [])?;
    if application != APPLICATION_ID && (application != 0 || version != 0 || tables != 0) {
        let message = format!(
            "{path} belongs to another program; move it or choose a different data directory"
        );
        return Err(Error::new(ErrorKind::Incompatible, message));
    }
    check_version(&path.to_string(), version)?;
    Ok(version)
}
