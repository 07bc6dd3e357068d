//! Read-only SQLite connections.

use super::database::{BUSY_TIMEOUT, check_compatibility};
use super::dialect::{self, CACHED_STATEMENTS};
use super::files::Files;
use super::{backup, space};
use crate::sql::SqlDialect;
use crate::{Error, Execution, Expiry, Param, Reader, Sql};
use rusqlite::{Connection, OpenFlags};
use std::path::Path;

/// A read-only connection.
#[derive(Debug)]
pub struct SqliteReader {
    pub(super) connection: Connection,
    files: Files,
    expiry: Expiry,
}

impl SqliteReader {
    /// Opens the database in `dir` for reading. Other processes may be writing to it.
    pub fn open(dir: &Path) -> Result<SqliteReader, Error> {
        let reader = SqliteReader::connect(Files::new(dir))?;
        if check_compatibility(&reader.connection, &reader.files)? == 0 {
            let path = reader.files.database.display();
            return Err(Error::other(format!("{path} is empty")));
        }
        Ok(reader)
    }

    pub(crate) fn connect(files: Files) -> Result<SqliteReader, Error> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
            | OpenFlags::SQLITE_OPEN_URI
            | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(&files.database, flags).map_err(|error| {
            let path = files.database.display();
            let message = format!("cannot open {path}: is this the data directory?");
            Error::new(Error::from(error).kind, message)
        })?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.pragma_update(None, "mmap_size", 0)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        Ok(SqliteReader {
            connection,
            files,
            expiry: Expiry::NEVER,
        })
    }

    /// Writes a consistent copy to a new file without blocking the writer. Fails if `target`
    /// already exists.
    pub fn backup(&self, target: &Path) -> Result<(), Error> {
        backup::write(&self.connection, target)
    }

    /// Like [`SqliteReader::backup`], but returns the copy as an open file in `dir` that has no name.
    /// Fails with [`crate::ErrorKind::Full`] if it would leave that disk too full for a hub to work.
    pub fn temporary_backup(&self, dir: &Path) -> Result<std::fs::File, Error> {
        backup::write_temporary(&self.connection, dir)
    }
}

impl Sql for SqliteReader {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Sqlite
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        dialect::execute(&self.connection, sql, rows)
            .map_err(|error| self.files.convert_error(error))
    }
}

impl Reader for SqliteReader {
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.execute("BEGIN", &[])?;
        let result = work(self);
        result.and(self.execute("ROLLBACK", &[]).map(drop))
    }

    fn log_bytes(&self) -> u64 {
        space::length(&self.files.companion("-wal"))
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn expiry(&self) -> Expiry {
        self.expiry
    }
}
