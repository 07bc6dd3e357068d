//! Reads from PostgreSQL, over a connection of its own that is opened when it is needed.

use super::address::Address;
use super::connection::Connection;
use crate::{Channel, Error, Expiry, Keep, Kind, Reader, Row, Sql, ToParam};
use std::time::{Duration, Instant};

/// After a failure to connect, reads fail at once for so long: each of those that wait would take seconds. A guess.
const AGAIN: Duration = Duration::from_millis(100);

/// A reader.
pub struct PostgresReader {
    address: Address,
    connection: Option<Connection>,
    generation: u64,
    failed: Option<Instant>,
    expiry: Expiry,
    server: i32,
}

impl PostgresReader {
    pub fn new(address: Address, server: i32) -> PostgresReader {
        PostgresReader {
            address,
            connection: None,
            generation: 0,
            failed: None,
            expiry: Expiry::NEVER,
            server,
        }
    }

    fn connection(&mut self) -> Result<&mut Connection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        if self.connection.is_none() && self.failed.is_none_or(|at| at.elapsed() > AGAIN) {
            self.connection =
                Some(Connection::open(&self.address).inspect_err(|_| self.failed = Some(Instant::now()))?);
            self.generation += 1;
        }
        self.connection.as_mut().ok_or_else(|| Error::new(Kind::Away, "there is no connection to PostgreSQL"))
    }
}

impl Sql for PostgresReader {
    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<Row>, Error> {
        self.connection()?.query(sql, params)
    }

    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        Sql::execute(self.connection()?, sql, params)
    }
}

impl Reader for PostgresReader {
    fn snapshot(&mut self, work: &mut dyn FnMut(&mut dyn Sql) -> Result<(), Error>) -> Result<(), Error> {
        let connection = self.connection()?;
        connection.script("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
        let result = work(connection);
        result.and(connection.script("ROLLBACK"))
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

    fn channels(&mut self, each: &mut dyn FnMut(Channel<'_>)) -> Result<(), Error> {
        let select = "SELECT name, created_ms, coalesce(counted.last_seq, 0), coalesce(published, 0), stays, kept, keep_ms,
            keep_bytes, messages > 0
            FROM hubbub.channel LEFT JOIN hubbub.counted ON counted.channel = id AND server = $1 WHERE name IS NOT NULL";
        let server = self.server;
        for row in self.connection()?.rows(select, &[&server])? {
            let number = |column| row.get::<_, Option<i64>>(column).map(|number| number as u64);
            each(Channel {
                name: row.get(0),
                created_ms: row.get(1),
                last_seq: number(2).unwrap_or_default(),
                published: number(3).unwrap_or_default(),
                stays: row.get(4),
                keep: row.get::<_, bool>(5).then(|| Keep { ms: number(6), bytes: number(7) }),
                has_messages: row.get(8),
            });
        }
        Ok(())
    }
}
