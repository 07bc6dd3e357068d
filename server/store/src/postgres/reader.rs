//! Reads from PostgreSQL, over a connection of its own that is opened when it is needed.

use super::address::Address;
use super::connection::Connection;
use crate::page::{from_columns, is_dense, Found, SCAN_FACTOR};
use crate::repository::retention::is_live;
use crate::{Channel, Error, Expiry, Keep, Kind, Page, Range, Reader, Sql, ToParam};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_postgres::types::ToSql;
use tokio_postgres::Row;

/// Messages in one page, at the most. Only a limit for the memory here: callers want fewer.
const MAX_ROWS: usize = 50_000;
/// After a failure to connect, reads fail at once for so long: each of those that wait would take seconds. A guess.
const AGAIN: Duration = Duration::from_millis(100);

/// A reader.
pub struct PostgresReader {
    address: Address,
    connection: RefCell<Option<Connection>>,
    failed: Cell<Option<Instant>>,
    expiry: Expiry,
    server: i32,
}

/// The columns of a message: a page needs them in this order.
macro_rules! columns {
    () => {
        "message.channel, place, seq, message.origin, at_ms, is_json, sender, headers, reply, payload, message.server,
         origin.name, payload_bytes"
    };
}

impl PostgresReader {
    pub fn new(address: Address, server: i32) -> PostgresReader {
        PostgresReader {
            address,
            connection: RefCell::new(None),
            failed: Cell::new(None),
            expiry: Expiry::NEVER,
            server,
        }
    }

    fn rows(&self, text: &'static str, values: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, Error> {
        self.with_connection(|connection| connection.rows(text, values))
    }

    fn with_connection<T>(&self, work: impl FnOnce(&mut Connection) -> Result<T, Error>) -> Result<T, Error> {
        let mut open = self.connection.borrow_mut();
        open.take_if(|connection| !connection.is_open());
        if open.is_none() && self.failed.get().is_none_or(|at| at.elapsed() > AGAIN) {
            *open =
                Some(Connection::open(&self.address).inspect_err(|_| self.failed.set(Some(Instant::now())))?);
        }
        match open.as_mut() {
            Some(connection) => work(connection),
            None => Err(Error::new(Kind::Away, "there is no connection to PostgreSQL")),
        }
    }

    /// Scans a bounded part of the index of places. Returns `None` if too few of its messages are accepted.
    fn replay_by_place(
        &self,
        after: i64,
        accept: &mut dyn FnMut(&str) -> bool,
        (most, bytes): (usize, usize),
    ) -> Result<Option<Page>, Error> {
        let Expiry { now_ms, max_age_ms } = self.expiry;
        let select = concat!(
            "SELECT channel, (SELECT name FROM hubbub.channel WHERE id = message.channel AND ",
            is_live!("$3", "$4"),
            "), place FROM hubbub.message WHERE server <> 0 AND place > $1 ORDER BY place, server LIMIT $2"
        );
        let mut found = self.rows(select, &[&after, &((most * SCAN_FACTOR) as i64), &now_ms, &max_age_ms])?;
        let has_more = found.len() == most * SCAN_FACTOR;
        found.retain(|row| row.get::<_, Option<&str>>(1).is_some_and(&mut *accept));
        let place = |row: &Row| row.get::<_, i64>(2);
        if has_more && !is_dense(found.chunk_by(|a, b| place(a) == place(b)).count(), most) {
            return Ok(None);
        }

        found.truncate(most + 1);
        let Some(last) = found.last().map(place) else { return Ok(Some(Page::default())) };
        let names: HashMap<i64, &str> = found.iter().map(|row| (row.get(0), row.get(1))).collect();
        // The inner query is materialized, so that no plan looks up each channel.
        let select = concat!(
            "WITH scanned AS MATERIALIZED (SELECT * FROM hubbub.message WHERE server <> 0 AND place > $2 AND place <= $3)
            SELECT ",
            columns!(),
            " FROM (
                SELECT *, sum(bytes) OVER (ORDER BY place, server, channel) - bytes AS earlier FROM scanned
                WHERE channel IN (SELECT unnest($1::bigint[])) AND (SELECT ",
            is_live!("$5", "$6"),
            " FROM hubbub.channel WHERE id = scanned.channel)
            ) AS message JOIN hubbub.origin ON origin.id = message.origin
            WHERE earlier <= $4 ORDER BY place, message.server"
        );
        let ids: Vec<i64> = names.keys().copied().collect();
        let mut page = Page::default();
        for row in self.rows(select, &[&ids, &after, &last, &signed(bytes as u64), &now_ms, &max_age_ms])? {
            let channel = page.add_channel(names[&row.get(0)]);
            if !self.push(&mut page, &row, channel, (most, bytes)) {
                break;
            }
        }
        page.has_more |= has_more;
        page.end_between_places();
        // Everything that the scan found may have been deleted since.
        Ok(Some(page).filter(|page| !page.is_empty()))
    }

    /// Merges the first messages of each channel. `channels` has their ids and names.
    fn replay_by_channel(
        &self,
        after: i64,
        channels: &[Row],
        (most, bytes): (usize, usize),
    ) -> Result<Page, Error> {
        if channels.is_empty() {
            return Ok(Page::default());
        }
        let ids: Vec<i64> = channels.iter().map(|row| row.get(0)).collect();
        // A part of each channel: what comes after the last of a part is for the next page.
        let part = (4 * most / ids.len()).max(16).min(most) as i64 + 1;
        // `server + 0` keeps the planner from choosing the index of places.
        let select = concat!(
            "SELECT ",
            columns!(),
            " FROM (
                SELECT message.*, sum(message.bytes) OVER (ORDER BY place, server, id) - message.bytes AS earlier
                FROM hubbub.channel CROSS JOIN LATERAL (SELECT * FROM hubbub.message
                    WHERE message.channel = id AND place > $2 AND place <= write_behind_place AND server + 0 <> 0 AND ",
            is_live!("$6", "$7"),
            " ORDER BY place, server LIMIT $3) AS message
                WHERE id = ANY($1)
            ) AS message JOIN hubbub.origin ON origin.id = message.origin
            WHERE earlier <= $4 ORDER BY place, message.server LIMIT $5"
        );
        let limits = (signed(bytes as u64), signed(most as u64 + 1));
        let Expiry { now_ms, max_age_ms } = self.expiry;
        let rows = self.rows(select, &[&ids, &after, &part, &limits.0, &limits.1, &now_ms, &max_age_ms])?;
        let mut page = Page::default();
        let names: HashMap<i64, &str> = channels.iter().map(|row| (row.get(0), row.get(1))).collect();
        let mut known: HashMap<i64, (u32, i64)> = HashMap::new();
        for row in &rows {
            let id: i64 = row.get(0);
            let (channel, count) =
                known.entry(id).or_insert_with(|| (page.add_channel(names.get(&id).unwrap_or(&"")), 0));
            *count += 1;
            if !self.push(&mut page, row, *channel, (most, bytes)) {
                break;
            }
            if *count == part {
                page.has_more = true;
                break;
            }
        }
        page.end_between_places();
        Ok(page)
    }

    /// Adds a row to a page, unless it is beyond the limits. Returns whether it was added.
    fn push(&self, page: &mut Page, row: &Row, channel: u32, limits: (usize, usize)) -> bool {
        let (origin, server): (i32, i32) = (row.get(3), row.get(10));
        let found = Found {
            place: row.get::<_, i64>(1) as u64,
            seq: row.get::<_, i64>(2) as u64,
            at_ms: row.get(4),
            // Several servers have messages with the common origin.
            origin: i64::from(origin) << 16 | i64::from(server),
            texts: [Some(row.get(6)), row.get(7), row.get(8)],
            payload: from_columns(row.get(5), row.get(9), row.get(12)),
        };
        let name = || {
            let other = (server != self.server).then_some(server as u16);
            Ok::<_, Infallible>((row.get::<_, &str>(11).into(), other))
        };
        // The statements leave out what follows a message that fills the page alone.
        page.has_more |= found.len() > limits.1;
        page.push(&found, channel, limits, name).unwrap_or_else(|never| match never {})
    }
}

fn signed(place: u64) -> i64 {
    place.min(i64::MAX as u64) as i64
}

impl Sql for PostgresReader {
    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<crate::Row>, Error> {
        self.with_connection(|connection| connection.query(sql, params))
    }

    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        self.with_connection(|connection| Sql::execute(connection, sql, params))
    }
}

impl Reader for PostgresReader {
    fn snapshot(&mut self, work: &mut dyn FnMut(&mut dyn Sql) -> Result<(), Error>) -> Result<(), Error> {
        self.with_connection(|connection| {
            connection.script("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
            let result = work(connection);
            result.and(connection.script("ROLLBACK"))
        })
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn expiry(&self) -> Expiry {
        self.expiry
    }

    fn newest(&self, channel: &str, range: Range, most: usize, bytes: usize) -> Result<Page, Error> {
        let most = most.min(MAX_ROWS);
        let select = concat!(
            "SELECT ",
            columns!(),
            " FROM (
                SELECT message.*, sum(bytes) OVER (ORDER BY place DESC, server DESC) - bytes AS later FROM (
                    SELECT message.* FROM hubbub.channel CROSS JOIN LATERAL (SELECT * FROM hubbub.message
                        WHERE message.channel = id AND place > $2 AND place < $3 AND ",
            is_live!("$6", "$7"),
            " ORDER BY place DESC, server DESC LIMIT $4) AS message WHERE name = $1
                ) AS message
            ) AS message JOIN hubbub.origin ON origin.id = message.origin
            WHERE later <= $5 ORDER BY place DESC, server DESC"
        );
        let (after, before) = (signed(range.after), signed(range.before));
        let limits = (signed(most as u64 + 1), signed(bytes as u64));
        let Expiry { now_ms, max_age_ms } = self.expiry;
        let rows =
            self.rows(select, &[&channel, &after, &before, &limits.0, &limits.1, &now_ms, &max_age_ms])?;
        let mut page = Page::default();
        let name = page.add_channel(channel);
        for row in &rows {
            if !self.push(&mut page, row, name, (most, bytes)) {
                break;
            }
        }
        page.reverse();
        Ok(page)
    }

    fn is_durable(&self, channel: &str) -> Result<bool, Error> {
        let select = "SELECT 1 FROM hubbub.channel WHERE name = $1 AND kept";
        Ok(!self.rows(select, &[&channel])?.is_empty())
    }

    fn replay(
        &self,
        after: u64,
        names: Option<&[&str]>,
        accept: &mut dyn FnMut(&str) -> bool,
        most: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        let most = most.min(MAX_ROWS);
        let limits = (most, bytes);
        if names.is_none() {
            if let Some(page) = self.replay_by_place(signed(after), accept, limits)? {
                return Ok(page);
            }
        }

        let mut channels = match names {
            Some(names) => {
                let select =
                    "SELECT id, name FROM hubbub.channel WHERE write_behind_place > $1 AND name = ANY($2)";
                self.rows(select, &[&signed(after), &names])?
            }
            None => {
                let select =
                    "SELECT id, name FROM hubbub.channel WHERE write_behind_place > $1 AND name IS NOT NULL";
                self.rows(select, &[&signed(after)])?
            }
        };
        channels.retain(|row| names.is_some() || accept(row.get(1)));
        self.replay_by_channel(signed(after), &channels, limits)
    }

    fn messages(&self) -> Result<u64, Error> {
        let select = "SELECT coalesce(sum(messages), 0)::bigint FROM hubbub.channel WHERE name IS NOT NULL";
        Ok(self.rows(select, &[])?.first().map_or(0, |row| row.get::<_, i64>(0) as u64))
    }

    fn channels(&self, each: &mut dyn FnMut(Channel<'_>)) -> Result<(), Error> {
        let select = "SELECT name, created_ms, coalesce(counted.last_seq, 0), coalesce(published, 0), stays, kept, keep_ms,
            keep_bytes, messages > 0
            FROM hubbub.channel LEFT JOIN hubbub.counted ON counted.channel = id AND server = $1 WHERE name IS NOT NULL";
        for row in self.rows(select, &[&self.server])? {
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

    fn backup(&self, _: &Path) -> Result<(), Error> {
        let message = "the hub keeps its data in PostgreSQL: copy that with pg_dump";
        Err(Error::new(Kind::Other, message))
    }
}
