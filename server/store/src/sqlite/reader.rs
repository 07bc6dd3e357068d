//! Reads beside the writer, from any thread. Each call sees one moment of the database and ends quickly.

use super::database::{check_owner, BUSY_TIMEOUT};
use super::dialect::{self, CACHED_STATEMENTS};
use super::files::Files;
use super::replay::{Keys, Search};
use crate::page::{from_columns, Found};
use crate::{Channel, Error, Expiry, Keep, Kind, Page, Range, Reader, Sql, ToParam};
use rusqlite::{Connection, OpenFlags, OptionalExtension, Result as Done, Row};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A read-only connection.
#[derive(Debug)]
pub struct SqliteReader {
    connection: Connection,
    files: Files,
    /// The number of the server that reads, if it is one.
    server: Option<u16>,
    expiry: Expiry,
}

impl SqliteReader {
    /// Opens the database of a folder for reading, also while another process writes.
    pub fn open(folder: &Path) -> Result<SqliteReader, Error> {
        let reader = SqliteReader::connect(Files::new(folder), None)?;
        if check_owner(&reader.connection, &reader.files)? == 0 {
            return Err(Error::new(Kind::Other, format!("{} is empty", reader.files.database.display())));
        }
        Ok(reader)
    }

    pub(crate) fn connect(files: Files, server: Option<u16>) -> Result<SqliteReader, Error> {
        let flags =
            OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(&files.database, flags).map_err(|error| {
            let path = files.database.display();
            Error::new(Error::from(error).kind, format!("cannot open {path}: is this the data folder?"))
        })?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.pragma_update(None, "mmap_size", 0)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        Ok(SqliteReader { connection, files, server, expiry: Expiry::NEVER })
    }

    /// Does something with one moment of the database.
    pub(crate) fn read<T>(&self, work: impl FnOnce(&Connection) -> Done<T>) -> Result<T, Error> {
        let work = || {
            // Only read, so it makes no difference how it ends.
            let transaction = self.connection.unchecked_transaction()?;
            work(&transaction)
        };
        work().map_err(|error| self.files.explain(error))
    }

    /// Adds a row of [`COLUMNS`] to a page, unless it is beyond the limits. Returns whether it was added.
    fn push(&self, page: &mut Page, row: &Row<'_>, channel: u32, limits: (usize, usize)) -> Done<bool> {
        let (origin, server): (i64, u16) = (row.get(2)?, row.get(9)?);
        let found = Found {
            place: row.get::<_, i64>(0)? as u64,
            seq: row.get::<_, i64>(1)? as u64,
            at_ms: row.get(3)?,
            // Several servers have messages with the common origin.
            origin: origin << 16 | i64::from(server),
            texts: [text(row, 5)?, text(row, 6)?, text(row, 7)?],
            payload: from_columns(
                row.get(4)?,
                row.get_ref(8)?.as_str()?,
                row.get_ref(10)?.as_blob_or_null()?,
            ),
        };
        page.push(&found, channel, limits, || {
            let mut select = self.connection.prepare_cached("SELECT name FROM origin WHERE id = ?1")?;
            let name: String = select.query_row([origin], |row| row.get(0))?;
            Ok((name.into(), Some(server).filter(|_| self.server != Some(server))))
        })
    }

    pub(crate) fn rows(&self, select: &str, mut each: impl FnMut(&Row<'_>) -> Done<()>) -> Result<(), Error> {
        self.read(|connection| {
            let mut select = connection.prepare(select)?;
            let mut rows = select.query([])?;
            while let Some(row) = rows.next()? {
                each(row)?;
            }
            Ok(())
        })
    }
}

impl Sql for SqliteReader {
    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<crate::Row>, Error> {
        dialect::query(&self.connection, sql, params).map_err(|error| self.files.explain(error))
    }

    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        dialect::execute(&self.connection, sql, params).map_err(|error| self.files.explain(error))
    }
}

impl Reader for SqliteReader {
    fn snapshot(&mut self, work: &mut dyn FnMut(&mut dyn Sql) -> Result<(), Error>) -> Result<(), Error> {
        self.execute("BEGIN", &[])?;
        let result = work(self);
        result.and(self.execute("ROLLBACK", &[]).map(drop))
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn expiry(&self) -> Expiry {
        self.expiry
    }

    fn newest(&self, channel: &str, range: Range, most: usize, bytes: usize) -> Result<Page, Error> {
        self.read(|connection| {
            let mut page = Page::default();
            let select = "SELECT id, ?2 - CASE WHEN kept THEN keep_ms ELSE ?3 END FROM channel WHERE name = ?1";
            let params = (channel, self.expiry.now_ms, self.expiry.max_age_ms);
            let found = connection.prepare_cached(select)?.query_row(params, |row| Ok((row.get(0)?, row.get(1)?)));
            let Some((id, cutoff_ms)): Option<(i64, Option<i64>)> = found.optional()? else { return Ok(page) };

            let name = page.add_channel(channel);
            let select = format!(
                "SELECT {COLUMNS} FROM message WHERE channel = ?1 AND place > ?2 AND place < ?3 AND at_ms >= ?4
                UNION ALL
                SELECT {COLUMNS} FROM staged_message WHERE id > ?2 AND channel = ?1 AND place > ?2 AND place < ?3 AND at_ms >= ?4
                ORDER BY place DESC, server DESC"
            );
            let mut select = connection.prepare_cached(&select)?;
            let mut rows = select.query([id, signed(range.after), signed(range.before), cutoff_ms.unwrap_or(i64::MIN)])?;
            while let Some(row) = rows.next()? {
                if !self.push(&mut page, row, name, (most, bytes))? {
                    break;
                }
            }
            page.reverse();
            Ok(page)
        })
    }

    fn is_durable(&self, channel: &str) -> Result<bool, Error> {
        self.read(|connection| {
            let select = "SELECT 1 FROM channel WHERE name = ?1 AND kept";
            connection.prepare_cached(select)?.exists([channel])
        })
    }

    fn replay(
        &self,
        after: u64,
        names: Option<&[&str]>,
        accept: &mut dyn FnMut(&str) -> bool,
        most: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        self.read(|connection| {
            let search = Search { connection, after: signed(after), most, expiry: self.expiry };
            let Keys { keys, has_more } = match names {
                Some(names) => search.named(names)?,
                None => search.matching(accept)?,
            };

            let mut page = Page::default();
            let mut stored =
                connection.prepare_cached(&format!("SELECT {COLUMNS} FROM message WHERE rowid = ?1"))?;
            let mut staged =
                connection.prepare_cached(&format!("SELECT {COLUMNS} FROM staged_message WHERE id = ?1"))?;
            for key in keys {
                let channel = page.add_channel(&key.channel);
                let select = if key.is_staged { &mut staged } else { &mut stored };
                if !select.query_row([key.rowid], |row| self.push(&mut page, row, channel, (most, bytes)))? {
                    break;
                }
            }
            page.has_more |= has_more;
            page.end_between_places();
            Ok(page)
        })
    }

    fn channels(&self, each: &mut dyn FnMut(Channel<'_>)) -> Result<(), Error> {
        let select =
            "SELECT name, created_ms, last_seq, published, stays, kept, keep_ms, keep_bytes, messages > 0
            FROM channel WHERE name IS NOT NULL";
        let other_slot = "SELECT 1 FROM server WHERE number = ?1 AND slot > 0";
        let has_counts = !self.read(|connection| connection.prepare(other_slot)?.exists([self.server]))?;
        self.rows(select, |row| {
            let number =
                |column| row.get::<_, Option<i64>>(column).map(|number| number.map(|number| number as u64));
            let keep = Keep { ms: number(6)?, bytes: number(7)? };
            each(Channel {
                name: text(row, 0)?.unwrap_or_default(),
                created_ms: row.get(1)?,
                last_seq: number(2)?.unwrap_or_default(),
                published: number(3)?.filter(|_| has_counts).unwrap_or_default(),
                stays: row.get(4)?,
                keep: row.get::<_, bool>(5)?.then_some(keep),
                has_messages: row.get(8)?,
            });
            Ok(())
        })
    }

    fn messages(&self) -> Result<u64, Error> {
        let select = "SELECT ifnull(sum(messages), 0) FROM channel WHERE name IS NOT NULL";
        self.read(|connection| connection.query_row(select, [], |row| Ok(row.get::<_, i64>(0)? as u64)))
    }

    fn backup(&self, to: &Path) -> Result<(), Error> {
        let cannot = |error| Error::io(format!("cannot write {}", to.display()), error);
        // SQLite fills an empty file. Only the owner may read it, as in the data folder.
        File::options().write(true).create_new(true).mode(0o600).open(to).map_err(cannot)?;
        let written = (|| {
            let path = to.to_str().ok_or_else(|| Error::new(Kind::Other, "the path is not UTF-8"))?;
            self.connection.execute("VACUUM INTO ?1", [path]).map_err(|error| self.files.explain(error))?;
            File::open(to).and_then(|file| file.sync_all()).map_err(cannot)
        })();
        if written.is_err() {
            // It is not complete.
            let _ = std::fs::remove_file(to);
        }
        written
    }
}

/// The columns that [`SqliteReader::push`] expects, of the table `message`.
const COLUMNS: &str =
    "place, seq, origin, at_ms, is_json, sender, headers, reply, payload, server, payload_bytes";

fn text<'a>(row: &'a Row<'_>, column: usize) -> Done<Option<&'a str>> {
    Ok(row.get_ref(column)?.as_str_or_null()?)
}

fn signed(place: u64) -> i64 {
    place.min(i64::MAX as u64) as i64
}
