//! Copies a whole hub from one database to another, for `hubbubd migrate`. The source is never changed.
//!
//! Until the copy is complete, the target is marked, so that no server starts on it and an interrupted copy can be repeated.

use crate::migrations::TABLES;
use crate::repository::channels;
use crate::repository::history::{self, Query};
use crate::{Adds, Channel, Database, Durability, Error, Kind, Reader, Sql, Sqlite, ToParam, Transaction};

/// Messages in one transaction, and their maximum size in bytes. A guess.
const PAGE: usize = 5_000;
const PAGE_BYTES: usize = 8 << 20;
/// Rows of other tables in one transaction. A guess: a row may have a megabyte.
const ROWS: usize = 200;

/// How much was copied.
#[derive(Debug, Clone, Default)]
pub struct Copied {
    /// The number of channels.
    pub channels: u64,
    /// The number of their messages.
    pub messages: u64,
    /// The other tables that have rows, with the number of these.
    pub tables: Vec<(&'static str, u64)>,
}

/// Copies everything, and keeps all ids. `progress` receives the number of messages copied, and their total.
///
/// No server may use either database, and the source must have no staged rows of an earlier version.
///
/// # Errors
/// [`Kind::Other`] if the target has channels or accounts, unless they come from an interrupted copy of the same source.
pub fn copy(
    from: &dyn Database,
    to: &mut dyn Database,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Copied, Error> {
    // One lists while the other reads.
    let (mut lists, mut reader) = (from.reader()?, from.reader()?);
    commit(to, Durability::Disk, |sql| begin(sql, from.origin()))?;

    let total = "SELECT CAST(coalesce(sum(messages), 0) AS BIGINT) FROM channel WHERE name IS NOT NULL";
    let (total, mut copied, mut result) =
        (reader.query_one(total, &[])?.get::<u64>(0)?, Copied::default(), Ok(()));
    lists.channels(&mut |channel| {
        if result.is_ok() {
            copied.channels += 1;
            result = copy_channel(&mut *reader, &channel, to, &mut |messages| {
                copied.messages += messages;
                progress(copied.messages, total.max(copied.messages));
            });
        }
    })?;
    result?;

    let schema = Sqlite::in_memory(usize::MAX >> 32)?;
    for table in tables() {
        let rows = Table::describe(&mut *schema.reader()?, table)?.copy(&mut *reader, to)?;
        copied.tables.extend((rows > 0).then_some((table, rows)));
    }
    commit(to, Durability::Disk, |sql| {
        sql.advance_sequences()?;
        sql.execute("UPDATE hub SET copying_from = NULL", &[]).map(drop)
    })?;
    to.finish()?;
    Ok(copied)
}

/// Fails with [`Kind::Other`] if a database is the target of an unfinished copy.
pub fn check_complete(sql: &mut dyn Sql) -> Result<(), Error> {
    if sql.query_opt("SELECT 1 FROM hub WHERE copying_from IS NOT NULL", &[])?.is_some() {
        return Err(Error::new(
            Kind::Other,
            "`hubbubd migrate` has not finished copying to it: run that again",
        ));
    }
    Ok(())
}

/// Returns the tables to copy, parents first. `access` has the stored options, and the keys that were imported.
fn tables() -> impl DoubleEndedIterator<Item = &'static str> {
    TABLES.iter().copied().chain(["access"])
}

fn begin(sql: &mut dyn Transaction, source: &str) -> Result<(), Error> {
    let is_taken = "SELECT 1 FROM hub WHERE coalesce(copying_from <> $1,
        EXISTS (SELECT 1 FROM channel WHERE name NOT LIKE '$sys.%') OR EXISTS (SELECT 1 FROM acl_state))";
    if sql.query_opt(is_taken, &[&source])?.is_some() {
        let message = "the target already has the data of a hub: use an empty database. To move several servers' files, \
            merge them first";
        return Err(Error::new(Kind::Other, message));
    }

    for table in tables().rev() {
        sql.execute(statement(format!("DELETE FROM {table}")), &[])?;
    }
    // Durable channels continue their sequence numbers under the same origin.
    sql.execute("UPDATE origin SET name = $1 WHERE name = (SELECT origin FROM hub)", &[&source])?;
    sql.execute("UPDATE hub SET origin = $1, copying_from = $1", &[&source]).map(drop)
}

fn copy_channel(
    reader: &mut dyn Reader,
    channel: &Channel<'_>,
    to: &mut dyn Database,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Error> {
    let name = channel.name;
    let mut next = Some(0);
    while let Some(after) = next {
        let (names, accept) = (Some(&[name][..]), &|channel: &str| channel == name);
        let query =
            Query { after: Some(after), position: after, names, accept, most: PAGE, bytes: PAGE_BYTES };
        let page = history::read(reader, &query)?;
        next = page.resume_after();

        let mut transaction =
            to.begin(Durability::Soon, &[Adds { channel: name.to_owned(), keys: Vec::new() }])?;
        for (_, record) in page.iter() {
            transaction.save(name, &record)?;
        }
        transaction.count(name, channel.last_seq, channel.published, channel.created_ms)?;
        channels::copy(reader, &mut *transaction, name)?;
        if next.is_none() && channel.keep.is_some() {
            let last_stored = page.iter().map(|(_, record)| record.seq).max().unwrap_or(0);
            transaction.continue_after(name, channel.last_seq.max(last_stored))?;
        }
        transaction.commit()?;
        progress(page.len() as u64);
    }
    Ok(())
}

/// The statements that copy one table in pages, by its primary key or else by a unique column.
struct Table {
    first_page: &'static str,
    next_page: &'static str,
    insert: &'static str,
    /// The number of key columns. They come first.
    keys: usize,
}

impl Table {
    fn describe(schema: &mut dyn Sql, table: &str) -> Result<Table, Error> {
        let rows =
            schema.query("SELECT name, pk FROM pragma_table_info($1) ORDER BY pk = 0, pk, cid", &[&table])?;
        let names = rows.iter().map(|row| row.get(0)).collect::<Result<Vec<&str>, _>>()?;
        // The first column of a table without a primary key must be unique.
        let keys = rows.iter().filter(|row| row.get(1).unwrap_or(false)).count().max(1);

        let params = |count| (1..=count).map(|n| format!("${n}")).collect::<Vec<_>>().join(", ");
        let (columns, key) = (names.join(", "), names[..keys].join(", "));
        let page = |filter: &str| {
            statement(format!("SELECT {columns} FROM {table} {filter} ORDER BY {key} LIMIT {ROWS}"))
        };
        Ok(Table {
            first_page: page(""),
            next_page: page(&format!("WHERE ({key}) > ({})", params(keys))),
            insert: statement(format!("INSERT INTO {table} ({columns}) VALUES ({})", params(names.len()))),
            keys,
        })
    }

    /// Returns the number of rows.
    fn copy(&self, from: &mut dyn Sql, to: &mut dyn Database) -> Result<u64, Error> {
        let (mut page, mut copied) = (from.query(self.first_page, &[])?, 0);
        while let Some(last) = page.last() {
            let rows: Vec<_> = page.iter().map(|row| row.0.iter().map(ToParam::to_param).collect()).collect();
            commit(to, Durability::Soon, |sql| sql.execute_many(self.insert, &rows).map(drop))?;
            copied += rows.len() as u64;

            let key: Vec<_> = last.0[..self.keys].iter().map(|value| value as &dyn ToParam).collect();
            page = from.query(self.next_page, &key)?;
        }
        Ok(copied)
    }
}

fn commit(
    database: &mut dyn Database,
    durability: Durability,
    work: impl FnOnce(&mut dyn Transaction) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut transaction = database.begin(durability, &[])?;
    work(&mut *transaction)?;
    transaction.commit()
}

/// Prepared statements are cached by their static text. This leaks a few per table, in a process that then ends.
fn statement(sql: String) -> &'static str {
    sql.leak()
}
