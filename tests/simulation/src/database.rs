//! Fault injection for a real database.

use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, Position};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::{NewJob, QueueId};
use hubbub_store::sql::SqlDialect;
use hubbub_store::{
    BatchSize, Budget, ChannelState, Database, DedupRecord, DiskSpace, Durability, Error,
    ErrorKind, Execution, Expiry, HubLock, Param, Reader, Record, Sql, Transaction, WriteIntent,
};
use hubbub_tests::Storage;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

type Result<T> = std::result::Result<T, Error>;

/// A way in which the database fails for all servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseFault {
    /// Reads and writes fail.
    Down,
    /// Commits fail and are rolled back. Reads work.
    RejectsCommits,
    /// Commits fail because the disk is full. Reads work.
    Full,
    /// Commits are applied, but the server does not learn their outcome.
    LosesConfirmations,
    /// Commits are rolled back, but the server does not learn their outcome.
    LosesCommits,
}

/// The state that all connections share.
pub(crate) struct Injector {
    pub fault: Option<DatabaseFault>,
    pub disk: Option<DiskSpace>,
    pub commits: u64,
    /// The number of rows that statements have returned.
    pub rows_read: usize,
    /// Whether the database goes down when a server next tries to flush it to disk.
    pub fails_at_flush: bool,
    /// Whether rows of the journal are discarded instead of inserted.
    pub discards_journal: bool,
    /// The milliseconds that were skipped while the hub was available, and by which its liveness
    /// stamp must advance before a server next reads it.
    pub skipped_ms: i64,
    /// The connection that sets PostgreSQL's clock, and the time that it last set.
    postgres_clock: Option<(Box<dyn Reader>, Timestamp)>,
}

impl Injector {
    /// Creates the schema, and replaces the database's own randomness or clock.
    pub(crate) fn new(storage: &Storage) -> Injector {
        let database = storage.open("simulation");
        let is_postgres = storage.postgres_url().is_some();
        if is_postgres {
            storage.sql(
                "CREATE SEQUENCE virtual_clock;
                CREATE OR REPLACE FUNCTION now_ms() RETURNS bigint LANGUAGE sql STABLE
                AS 'SELECT last_value FROM hubbub.virtual_clock'",
            );
        } else {
            storage.sql("UPDATE hub SET origin = 'hub-000000'");
            storage.sql("DELETE FROM server");
            storage.sql(
                "INSERT INTO server SELECT value + 1, 0, value FROM json_each('[0, 1, 2, 3, 4]')",
            );
        }
        Injector {
            fault: None,
            disk: None,
            commits: 0,
            rows_read: 0,
            fails_at_flush: false,
            discards_journal: false,
            skipped_ms: 0,
            postgres_clock: is_postgres.then(|| (connect(&*database), Timestamp::EPOCH)),
        }
    }

    fn before_flush(&mut self) {
        if self.fails_at_flush {
            self.fault = Some(DatabaseFault::Down);
        }
    }

    fn before_statement(&mut self) -> Result<()> {
        if self.fault == Some(DatabaseFault::Down) {
            return Err(injected(ErrorKind::Unavailable));
        }
        if let Some((connection, now)) = &mut self.postgres_clock
            && *now != clock::timestamp()
        {
            *now = clock::timestamp();
            connection.query_rows("SELECT setval('virtual_clock', $1)", &[&*now])?;
        }
        Ok(())
    }
}

/// Opens a connection for the simulator itself, which no fault affects.
pub(crate) fn connect(database: &dyn Database) -> Box<dyn Reader> {
    let mut reader = database.reader().expect("failed to connect");
    if database.postgres_url().is_some() {
        let rename = "SELECT set_config('application_name', 'simulation', false)";
        let renamed = reader.query_rows(rename, &[]);
        renamed.expect("failed to name the connection");
    }
    reader
}

/// Undoes the changes of [`Injector::new`] to the schema.
pub(crate) fn remove_virtual_clock(storage: &Storage) {
    if storage.postgres_url().is_some() {
        let original = storage.new_with_same_backend();
        drop(original.open("simulation"));
        let function = original.sql("SELECT pg_get_functiondef('now_ms'::regproc)");
        storage.sql(&format!(
            "{}; DROP SEQUENCE virtual_clock",
            function.join("\n")
        ));
    }
}

fn injected(kind: ErrorKind) -> Error {
    Error::new(kind, format!("injected fault: {kind:?}"))
}

/// A [`Database`], [`Transaction`] or [`Reader`] that fails as its [`Injector`] directs.
pub(crate) struct Faulty<T: ?Sized> {
    inner: Box<T>,
    injector: Arc<Mutex<Injector>>,
    /// Whether this is a transaction whose commit flushes the database to disk.
    is_sync: bool,
}

impl<T: ?Sized> Faulty<T> {
    pub(crate) fn new(inner: Box<T>, injector: &Arc<Mutex<Injector>>) -> Box<Self> {
        Box::new(Faulty {
            inner,
            injector: injector.clone(),
            is_sync: false,
        })
    }
}

/// Delegates fallible methods that take `&mut self`, unless the database is down.
macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&mut self, $($argument: $type),*) -> Result<$output> {
            self.injector.lock().before_statement()?;
            self.inner.$name($($argument),*)
        }
    )*};
}

impl Database for Faulty<dyn Database> {
    fn server(&self) -> u16 {
        self.inner.server()
    }

    fn last_hlc(&self) -> Hlc {
        self.inner.last_hlc()
    }

    fn reconnects(&self) -> u64 {
        self.inner.reconnects()
    }

    fn origin(&self) -> &str {
        self.inner.origin()
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Faulty::new(self.inner.reader()?, &self.injector))
    }

    fn concurrent_writer(&self) -> Option<Box<dyn Database>> {
        Some(Faulty::new(self.inner.concurrent_writer()?, &self.injector))
    }

    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>> {
        self.injector.lock().before_statement()?;
        let skipped_ms = std::mem::take(&mut self.injector.lock().skipped_ms);
        if skipped_ms > 0 {
            let mut transaction = self.inner.begin(Durability::Relaxed, &[])?;
            transaction.execute("UPDATE hub SET alive_ms = alive_ms + $1", &[&skipped_ms])?;
            transaction.commit()?;
        }
        let mut transaction = Faulty::new(self.inner.begin(durability, intents)?, &self.injector);
        transaction.is_sync = durability == Durability::Sync;
        Ok(transaction)
    }

    fn cleanup_batch(&self, size: BatchSize) -> usize {
        self.inner.cleanup_batch(size)
    }

    fn clean(&mut self, expiry: Expiry, budget: Option<Budget>, limit: usize) -> Result<bool> {
        let mut injector = self.injector.lock();
        injector.before_statement()?;
        // A cleanup commits a transaction of its own.
        if injector.fault == Some(DatabaseFault::RejectsCommits) {
            return Err(injected(ErrorKind::Unavailable));
        }
        self.inner.clean(expiry, budget, limit)
    }

    fn sync(&mut self) -> Result<()> {
        let mut injector = self.injector.lock();
        injector.before_flush();
        injector.before_statement()?;
        self.inner.sync()
    }

    delegate! {
        fn checkpoint() -> ();
        fn scrub() -> ();
        fn finish() -> ();
    }
}

impl<T: Sql + ?Sized> Sql for Faulty<T> {
    fn dialect(&self) -> SqlDialect {
        self.inner.dialect()
    }

    fn request_scrub(&mut self) {
        self.inner.request_scrub();
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>> {
        self.injector.lock().before_statement()?;
        let executions = self.inner.execute_many(sql, rows)?;
        let counts = executions.iter().map(|execution| execution.rows.len());
        self.injector.lock().rows_read += counts.sum::<usize>();
        Ok(executions)
    }
}

impl Reader for Faulty<dyn Reader> {
    fn generation(&self) -> u64 {
        self.inner.generation()
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.inner.set_expiry(expiry);
    }

    fn expiry(&self) -> Expiry {
        self.inner.expiry()
    }

    delegate! {
        fn with_snapshot(work: &mut dyn FnMut(&mut dyn Reader) -> Result<()>) -> ();
    }
}

impl HubLock for Faulty<dyn Transaction + '_> {}

impl Transaction for Faulty<dyn Transaction + '_> {
    fn lock_hub(&mut self) -> Result<&mut dyn HubLock> {
        self.injector.lock().before_statement()?;
        self.inner.lock_hub()?;
        Ok(self)
    }

    fn check_disk(&mut self) -> Result<Option<DiskSpace>> {
        Ok(self.injector.lock().disk)
    }

    fn append_to_journal(&mut self, id: i64, origin: &str, entries: &[u8]) -> Result<()> {
        let mut injector = self.injector.lock();
        injector.before_statement()?;
        if injector.discards_journal {
            return Ok(());
        }
        // Servers flush every journal row on PostgreSQL. Here they take it for SQLite, because
        // `postgres_url` is not delegated: they would connect to it outside the simulation.
        self.is_sync |= injector.postgres_clock.is_some();
        self.inner.append_to_journal(id, origin, entries)
    }

    fn commit(self: Box<Self>) -> Result<()> {
        let mut injector = self.injector.lock();
        injector.commits += 1;
        if self.is_sync {
            injector.before_flush();
        }
        match injector.fault {
            None => self.inner.commit(),
            Some(DatabaseFault::Down | DatabaseFault::RejectsCommits) => {
                Err(injected(ErrorKind::Unavailable))
            }
            Some(DatabaseFault::Full) => Err(injected(ErrorKind::Full)),
            Some(DatabaseFault::LosesConfirmations) => {
                self.inner.commit().and(Err(injected(ErrorKind::InDoubt)))
            }
            Some(DatabaseFault::LosesCommits) => Err(injected(ErrorKind::InDoubt)),
        }
    }

    delegate! {
        fn append(channel: &str, floor: Seq, record: &Record<'_>) -> Seq;
        fn last_position() -> Position;
        fn init_durable_seq(channel: &str, seq: Seq) -> ();
        fn save(channel: &str, record: &Record<'_>) -> ();
        fn stage(channel: &str, records: &[Record<'_>], published: u64, limits: (u64, u64)) -> bool;
        fn merge_staged() -> ();
        fn update_counters(channel: &str, last_seq: Seq, published: u64, now: Timestamp) -> ();
        fn channel_state(name: &str) -> ChannelState;
        fn flush_channel(name: &str) -> ();
        fn reset_channel(name: &str) -> ();
        fn evict_channel(name: &str) -> Hlc;
        fn find_dedup_records(channel: &str, prefix: &str, numbers: Range<u64>) -> Vec<DedupRecord>;
        fn save_dedup_record(channel: &str, prefix: &str, record: &DedupRecord, now: Timestamp) -> ();
        fn groups_version() -> i64;
        fn sessions_version() -> i64;
        fn enqueue_for_groups(groups: &[QueueId], jobs: &[NewJob<'_>]) -> ();
        fn skip_zeroing() -> ();
        fn savepoint() -> ();
        fn release_savepoint() -> ();
        fn roll_back_to_savepoint() -> ();
    }
}
