//! The database that all servers of a cluster share, in PostgreSQL.
//!
//! Durable messages have one order. A transaction that adds some holds the row of `durable_position` and those of its channels
//! until it commits. To avoid deadlocks, it locks the former first, and the channels in the order of their ids.
//!
//! Advisory locks have the class 7411. A server holds that of its number as long as it is connected. -1 is for changing the
//! tables, -2 for deleting old messages, and -3 for publishing what comes from applications.

mod address;
mod columns;
mod connection;
mod dialect;
mod reader;
mod schema;
mod socket;
mod tls;
mod transaction;
mod watch;

pub use address::PostgresUrl;

use crate::repository::retention::Cleaner;
use crate::{WriteIntent, Budget, Database, Durability, Error, Expiry, ErrorKind, Reader, Transaction, Watch};
use connection::Connection;
use reader::PostgresReader;
use std::collections::HashMap;
use transaction::PostgresTransaction;
use watch::PostgresWatch;

/// So many times more rows are deleted at a time than in SQLite: PostgreSQL only marks them. A guess.
const CLEAN_BATCH_FACTOR: usize = 10;

/// The database as one server writes to it.
pub struct Postgres {
    url: PostgresUrl,
    /// `None` after it has failed. The next transaction opens another.
    session: Option<Session>,
    server: i32,
    /// The process of PostgreSQL that served the last session.
    backend_pid: i32,
    last_hlc: u64,
    origin: String,
    cleaner: Cleaner,
}

/// A connection, and what is known of the database as long as it lasts.
struct Session {
    connection: Connection,
    /// The numbers of origins.
    origins: HashMap<Box<str>, i32>,
}

impl Postgres {
    /// Opens the database for the server of this name, and creates its tables.
    pub fn open(url: PostgresUrl, name: &str) -> Result<Postgres, Error> {
        Connection::check_direct(&url)?;
        let mut connection = Connection::open(&url)?;
        // A server may start while the replica is away. Its first durable commit takes this along.
        connection.execute_batch("SET synchronous_commit = local")?;
        schema::upgrade(&mut connection)?;
        let insert = "INSERT INTO hubbub.server (number, name)
            SELECT number, $1 FROM (
                SELECT 1 + (random() * 65534)::integer AS number, n
                FROM generate_series(1, 100) AS n) AS candidate
            WHERE NOT EXISTS (SELECT FROM hubbub.server WHERE server.number = candidate.number) ORDER BY n LIMIT 1
            ON CONFLICT (name) DO NOTHING";
        connection.execute(insert, &[&name])?;
        wait_for_previous_session(&mut connection, name)?;
        // A server that is merely reconnecting registers again.
        let delete_stopped = "DELETE FROM peer WHERE name NOT IN (SELECT name FROM server JOIN pg_locks
            ON locktype = 'advisory' AND classid = 7411 AND objid = number::oid
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))";
        connection.execute_batch(delete_stopped)?;
        connection.execute_batch("RESET synchronous_commit")?;
        let select = "SELECT number, (SELECT origin FROM hubbub.hub),
            (SELECT coalesce(max(last_place), 0) FROM hubbub.channel) FROM hubbub.server WHERE name = $1";
        let row = connection.fetch_one(select, &[&name])?;
        let (server, origin, last_hlc) = (row.get(0), row.get(1), row.get::<_, i64>(2) as u64);
        let Some(backend_pid) = try_lock_server(&mut connection, server)? else {
            let message =
                format!("a server called {name} uses this database: stop it, or choose another --name");
            return Err(Error::new(ErrorKind::InUse, message));
        };
        let session = Some(Session { connection, origins: HashMap::new() });
        Ok(Postgres { url, session, server, backend_pid, last_hlc, origin, cleaner: Cleaner::default() })
    }

    /// Like [`Postgres::open`], but fails with [`ErrorKind::Corrupt`] instead of creating the tables.
    pub fn open_existing(url: PostgresUrl, name: &str) -> Result<Postgres, Error> {
        Connection::check_direct(&url)?;
        if !schema::exists(&mut Connection::open(&url)?)? {
            return Err(Error::new(ErrorKind::Corrupt, "the schema hubbub is missing or empty"));
        }
        Postgres::open(url, name)
    }

    /// The connection, or a new one.
    fn session(&mut self) -> Result<&mut Session, Error> {
        self.session.take_if(|session| !session.connection.is_open());
        let session = match self.session.take() {
            Some(session) => session,
            None => Session { connection: self.reconnect()?, origins: HashMap::new() },
        };
        Ok(self.session.insert(session))
    }

    /// Connects when the last session is over, so that its last transaction is either committed or not. If that waits for
    /// the replica, it is left to wait: otherwise subscribers would get what only one machine has.
    fn reconnect(&mut self) -> Result<Connection, Error> {
        let mut connection = Connection::open(&self.url)?;
        let terminate = "SELECT pg_terminate_backend(pid, 2000) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE pid = $1 AND locktype = 'advisory' AND classid = 7411 AND objid = $2::integer::oid
            AND wait_event_type IN ('Client', 'Lock')";
        connection.fetch_all(terminate, &[&self.backend_pid, &self.server])?;
        let message = "PostgreSQL has not finished the last commit, or another server of this name uses it";
        self.backend_pid = try_lock_server(&mut connection, self.server)?.ok_or_else(|| Error::new(ErrorKind::Unavailable, message))?;
        Ok(connection)
    }
}

/// Waits, up to `lock_timeout`, until no session has the number of this server. A session outlives its process for a moment.
fn wait_for_previous_session(connection: &mut Connection, name: &str) -> Result<(), Error> {
    let server: i32 = connection.fetch_one("SELECT number FROM hubbub.server WHERE name = $1", &[&name])?.get(0);
    connection.execute_batch(&format!(
        "DO $$ BEGIN PERFORM pg_advisory_xact_lock(7411, {server}); EXCEPTION WHEN lock_not_available THEN NULL; END $$"
    ))
}

/// Shows others that a server lives, as long as the connection does. Returns the connection's process, unless another
/// one has the server's number.
fn try_lock_server(connection: &mut Connection, server: i32) -> Result<Option<i32>, Error> {
    let rows = connection.fetch_all("SELECT pg_backend_pid() WHERE pg_try_advisory_lock(7411, $1)", &[&server])?;
    Ok(rows.first().map(|row| row.get(0)))
}

impl Database for Postgres {
    fn server(&self) -> u16 {
        self.server as u16
    }

    fn last_hlc(&self) -> u64 {
        self.last_hlc
    }

    fn origin(&self) -> &str {
        &self.origin
    }

    fn reader(&self) -> Result<Box<dyn Reader>, Error> {
        Ok(Box::new(PostgresReader::new(self.url.clone(), self.server)))
    }

    fn watch(&self) -> Result<Box<dyn Watch>, Error> {
        Ok(Box::new(PostgresWatch::new(self.url.clone())))
    }

    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error> {
        let server = self.server;
        Ok(Box::new(PostgresTransaction::begin(self.session()?, server, durability, intents)?))
    }

    fn sync(&mut self) -> Result<(), Error> {
        // The server does that by itself within a second.
        Ok(())
    }

    fn clean(&mut self, expiry: Expiry, budget: Option<Budget>, limit: usize) -> Result<bool, Error> {
        // After an error, the plan is dropped.
        let (server, mut cleaner) = (self.server, std::mem::take(&mut self.cleaner));
        cleaner.sweep = budget.or(cleaner.sweep);
        let connection = &mut self.session()?.connection;
        let mut clean = || {
            connection.execute_batch("BEGIN; SET LOCAL synchronous_commit = off")?;
            connection.execute("UPDATE hubbub.server SET seen = now() WHERE number = $1", &[&server])?;
            // It never waits for another server's cleaning.
            let is_locked: bool = connection.fetch_one("SELECT pg_try_advisory_xact_lock(7411, -2)", &[])?.get(0);
            Ok(is_locked && cleaner.clean(connection, expiry, limit.saturating_mul(CLEAN_BATCH_FACTOR))?)
        };
        let clean_result: Result<bool, Error> = clean();
        let end_result = connection.execute_batch(if clean_result.is_ok() { "COMMIT" } else { "ROLLBACK" });
        let has_more = clean_result.and_then(|has_more| end_result.map(|()| has_more))?;
        self.cleaner = cleaner;
        Ok(has_more)
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.session = None;
        Ok(())
    }
}
