//! The PostgreSQL backend, shared by servers on any number of machines.
//!
//! Durable messages are totally ordered. A transaction that writes durable messages holds locks on
//! the `durable_position` row and on the rows of its channels until it commits. To avoid deadlocks,
//! it locks `durable_position` first, and then the channels in id order.
//!
//! All advisory locks use 7411 as their first key. While a server is connected, it holds the lock
//! whose second key is its server number. The second key -1 guards schema migrations, -2 guards
//! cleanup, -3 guards the processing of messages that applications publish through SQL, and -4
//! guards the rebuilding of indexes. Every connection that relies on the schema shares the lock -5,
//! which a migration needs exclusively.

mod columns;
mod connection;
mod dialect;
mod privileges;
mod reader;
mod reindex;
mod schema;
mod socket;
mod timeline;
mod tls;
mod transaction;
mod url;
mod watch;

pub use reindex::rebuild_indexes;
pub use timeline::{Timeline, TimelineFence};
pub use url::PostgresUrl;
pub use watch::{PostgresWatch, take_incoming};

use crate::messages::retention::Cleaner;
use crate::{
    BatchSize, Budget, Database, Durability, Error, ErrorKind, Expiry, Reader, Sql, SqlExt,
    Transaction, WriteIntent,
};
use connection::PgConnection;
use hubbub_shared::message::id::Hlc;
use reader::PostgresReader;
use schema::RUNNING_SERVERS;
use transaction::PostgresTransaction;

/// A server's write connection to a PostgreSQL database.
pub struct Postgres {
    url: PostgresUrl,
    /// `None` after a connection failure. The next transaction reconnects.
    connection: Option<PgConnection>,
    reconnects: u64,
    /// The number that identifies this server in message ids.
    server: u16,
    /// The pid of the PostgreSQL backend process that served the latest session, or `None` for a
    /// [`Database::concurrent_writer`], which does not hold the server's advisory lock.
    backend_pid: Option<i64>,
    /// The greatest hybrid logical clock (HLC) value that was stored when the database was opened.
    last_hlc: Hlc,
    /// The name that identifies this database as the source of sequence numbers.
    origin: String,
    cleaner: Cleaner,
}

impl Postgres {
    /// Opens the database for the server called `name`, creating or migrating the schema as needed.
    pub fn open(url: PostgresUrl, name: &str) -> Result<Postgres, Error> {
        PgConnection::check_listen_support(&url)?;
        let mut connection = PgConnection::open(&url)?;
        // A server must be able to start while the replica is down, so do not wait for replication.
        // These writes are replicated no later than the server's first durable commit.
        connection.execute_batch("SET synchronous_commit = local")?;
        schema::upgrade(&mut connection)?;
        schema::pin(&mut connection)?;

        // Assign a random unused number to this server, unless its name already has one.
        let insert = "INSERT INTO hubbub.server (number, name)
            SELECT number, $1 FROM (
                SELECT 1 + (random() * 65534)::integer AS number, n
                FROM generate_series(1, 100) AS n) AS candidate
            WHERE NOT EXISTS (SELECT FROM hubbub.server WHERE server.number = candidate.number)
            ORDER BY n LIMIT 1
            ON CONFLICT (name) DO NOTHING";
        connection.execute(insert, &[&name])?;
        wait_for_previous_session(&mut connection, name)?;

        // Remove stopped servers from the `peer` table. If this also removes a server that is
        // merely reconnecting, that server registers again.
        connection.execute_batch(&format!(
            "DELETE FROM peer WHERE name NOT IN ({RUNNING_SERVERS})"
        ))?;
        connection.execute_batch("RESET synchronous_commit")?;

        let select = "SELECT number, (SELECT origin FROM hubbub.hub),
                (SELECT coalesce(max(last_hlc), 0) FROM hubbub.channel)
            FROM hubbub.server
            WHERE name = $1";
        let (server, origin, last_hlc) = connection.query_one(select, &[&name])?;
        let Some(backend_pid) = try_lock_server(&mut connection, server)? else {
            let message = format!(
                "a server called {name} is already using this database; stop it or choose a \
                 different --name"
            );
            return Err(Error::new(ErrorKind::InUse, message));
        };
        Ok(Postgres {
            url,
            connection: Some(connection),
            reconnects: 0,
            server,
            backend_pid: Some(backend_pid),
            last_hlc,
            origin,
            cleaner: Cleaner::default(),
        })
    }

    /// Like [`Postgres::open`], but fails with [`ErrorKind::Corrupt`] instead of creating the
    /// schema.
    pub fn open_existing(url: PostgresUrl, name: &str) -> Result<Postgres, Error> {
        if !schema::exists(&mut PgConnection::open(&url)?)? {
            return Err(Error::corrupt("the schema hubbub is missing or empty"));
        }
        Postgres::open(url, name)
    }

    /// Opens a connection that neither creates nor migrates the schema, so tables may be missing.
    pub fn connect_without_migrating(url: &PostgresUrl) -> Result<Box<dyn Sql>, Error> {
        Ok(Box::new(PgConnection::open(url)?))
    }

    /// Returns the current connection, reconnecting if necessary.
    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.reconnect().inspect(|_| self.reconnects += 1)?,
        };
        Ok(self.connection.insert(connection))
    }

    /// Reconnects after ensuring that the previous session has ended, so that the outcome of its
    /// last transaction is final.
    ///
    /// A session whose commit is waiting for the replica is not terminated, because subscribers
    /// would then receive unreplicated messages.
    fn reconnect(&mut self) -> Result<PgConnection, Error> {
        let mut connection = schema::connect(&self.url)?;
        let Some(previous_pid) = self.backend_pid else {
            return Ok(connection);
        };
        let terminate =
            "SELECT pg_terminate_backend(pid, 2000) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE pid = $1 AND locktype = 'advisory' AND classid = 7411 AND objid = $2::integer::oid
            AND wait_event_type IN ('Client', 'Lock')";
        connection.query_rows(terminate, &[&previous_pid, &self.server])?;
        let message = "PostgreSQL is still processing the previous commit, or another server with \
                       this name is connected";
        let backend_pid = try_lock_server(&mut connection, self.server)?
            .ok_or_else(|| Error::unavailable(message))?;
        self.backend_pid = Some(backend_pid);
        Ok(connection)
    }
}

/// Waits, for at most `lock_timeout`, until no session holds this server's advisory lock. A session
/// can briefly outlive its client process.
fn wait_for_previous_session(connection: &mut PgConnection, name: &str) -> Result<(), Error> {
    let select = "SELECT number FROM hubbub.server WHERE name = $1";
    let server: u16 = connection.query_one(select, &[&name])?;
    connection.execute_batch(&format!(
        "DO $$ BEGIN PERFORM pg_advisory_xact_lock(7411, {server}); EXCEPTION WHEN \
         lock_not_available THEN NULL; END $$"
    ))
}

/// Acquires the advisory lock that marks a server as running. The lock is held until the connection
/// closes. Returns the backend pid, or `None` if another session holds the lock.
fn try_lock_server(connection: &mut PgConnection, server: u16) -> Result<Option<i64>, Error> {
    let select = "SELECT pg_backend_pid() WHERE pg_try_advisory_lock(7411, $1)";
    connection.query_opt(select, &[&server])
}

impl Database for Postgres {
    fn server(&self) -> u16 {
        self.server
    }

    fn last_hlc(&self) -> Hlc {
        self.last_hlc
    }

    fn origin(&self) -> &str {
        &self.origin
    }

    fn reader(&self) -> Result<Box<dyn Reader>, Error> {
        Ok(Box::new(PostgresReader::new(self.url.clone())))
    }

    fn reconnects(&self) -> u64 {
        self.reconnects
    }

    fn postgres_url(&self) -> Option<&PostgresUrl> {
        Some(&self.url)
    }

    fn concurrent_writer(&self) -> Option<Box<dyn Database>> {
        Some(Box::new(Postgres {
            url: self.url.clone(),
            connection: None,
            reconnects: 0,
            server: self.server,
            backend_pid: None,
            last_hlc: self.last_hlc,
            origin: self.origin.clone(),
            cleaner: Cleaner::default(),
        }))
    }

    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error> {
        if durability == Durability::Sync {
            self.cleaner.record_writes(intents);
        }
        let server = self.server;
        let connection = self.connection()?;
        let transaction = PostgresTransaction::begin(connection, server, durability, intents)?;
        Ok(Box::new(transaction))
    }

    fn sync(&mut self) -> Result<(), Error> {
        // PostgreSQL flushes asynchronous commits automatically within a second.
        Ok(())
    }

    fn clean(
        &mut self,
        expiry: Expiry,
        budget: Option<Budget>,
        limit: usize,
    ) -> Result<bool, Error> {
        // Move the cleaner out of `self`, so that an error resets its progress.
        let mut cleaner = std::mem::take(&mut self.cleaner);
        cleaner.sweep = budget.or(cleaner.sweep);

        let mut transaction = self.begin(Durability::Relaxed, &[])?;
        // Skip this round if another server is already cleaning.
        let has_lock = transaction.query_one("SELECT pg_try_advisory_xact_lock(7411, -2)", &[])?;
        let has_more = has_lock && cleaner.clean(&mut *transaction, expiry, limit)?;

        transaction.commit()?;
        self.cleaner = cleaner;
        Ok(has_more)
    }

    fn cleanup_batch(&self, size: BatchSize) -> usize {
        // Deletes are cheaper than in SQLite, because they only mark rows as dead.
        match size {
            BatchSize::Small => 1_000,
            BatchSize::Large => 20_000,
        }
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.connection = None;
        Ok(())
    }
}
