//! The PostgreSQL reader, which connects lazily.

use super::connection::PgConnection;
use super::schema;
use super::url::PostgresUrl;
use crate::sql::SqlDialect;
use crate::{Error, Execution, Expiry, Param, Reader, Sql};
use hubbub_shared::clock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Numbers the connections of all readers, so that a later one has a greater number.
static GENERATIONS: AtomicU64 = AtomicU64::new(1);

/// How long reads fail fast after a failed connect. Otherwise, each queued read would block for
/// seconds.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

pub(super) struct PostgresReader {
    url: PostgresUrl,
    connection: Option<PgConnection>,
    /// Taken from [`GENERATIONS`] on each connect. See [`Reader::generation`].
    generation: u64,
    connect_failed_at: Option<Instant>,
    /// Prevents a reconnect, which would silently leave the snapshot.
    is_in_snapshot: bool,
    expiry: Expiry,
}

impl PostgresReader {
    pub(super) fn new(url: PostgresUrl) -> PostgresReader {
        PostgresReader {
            url,
            connection: None,
            generation: 0,
            connect_failed_at: None,
            is_in_snapshot: false,
            expiry: Expiry::NEVER,
        }
    }

    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        let may_connect = self
            .connect_failed_at
            .is_none_or(|at| clock::since(at) > RECONNECT_DELAY);
        if self.connection.is_none() && !self.is_in_snapshot && may_connect {
            let opened = schema::connect(&self.url);
            self.connect_failed_at = opened.is_err().then(clock::now);
            self.connection = Some(opened?);
            self.generation = GENERATIONS.fetch_add(1, Ordering::Relaxed);
        }
        self.connection
            .as_mut()
            .ok_or_else(|| Error::unavailable("not connected to PostgreSQL"))
    }
}

impl Sql for PostgresReader {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Postgres
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        self.connection()?.execute_many(sql, rows)
    }
}

impl Reader for PostgresReader {
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let connection = self.connection()?;
        connection.execute_batch("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
        self.is_in_snapshot = true;
        let result = work(self);
        let ended = self
            .connection()
            .and_then(|it| it.execute_batch("ROLLBACK"));
        self.is_in_snapshot = false;
        result.and(ended)
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn expiry(&self) -> Expiry {
        self.expiry
    }
}
