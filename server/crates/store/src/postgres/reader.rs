//! The PostgreSQL reader, which connects lazily.

use super::connection::PgConnection;
use super::url::PostgresUrl;
use crate::messages::channels::take_retention;
use crate::sql::SqlDialect;
use crate::{ChannelRow, Error, Execution, Expiry, Param, Reader, Sql};
use hubbub_shared::clock;
use std::time::{Duration, Instant};

/// How long reads fail fast after a failed connect. Otherwise, each queued read would block for
/// seconds.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The number of channels that [`Reader::for_each_channel`] fetches at a time. Bounds memory use.
const PAGE_CHANNELS: i64 = 10_000;

pub(super) struct PostgresReader {
    url: PostgresUrl,
    connection: Option<PgConnection>,
    /// Incremented on each connect. See [`Reader::generation`].
    generation: u64,
    connect_failed_at: Option<Instant>,
    /// Prevents a reconnect, which would silently leave the snapshot.
    is_in_snapshot: bool,
    expiry: Expiry,
    /// The number that identifies this server in message ids.
    server: u16,
}

impl PostgresReader {
    pub(super) fn new(url: PostgresUrl, server: u16) -> PostgresReader {
        PostgresReader {
            url,
            connection: None,
            generation: 0,
            connect_failed_at: None,
            is_in_snapshot: false,
            expiry: Expiry::NEVER,
            server,
        }
    }

    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        let may_connect = self
            .connect_failed_at
            .is_none_or(|at| clock::since(at) > RECONNECT_DELAY);
        if self.connection.is_none() && !self.is_in_snapshot && may_connect {
            let opened = PgConnection::open(&self.url);
            self.connect_failed_at = opened.is_err().then(clock::now);
            self.connection = Some(opened?);
            self.generation += 1;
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

    fn for_each_channel(&mut self, visit: &mut dyn FnMut(ChannelRow<'_>)) -> Result<(), Error> {
        let select =
            "SELECT id, name, created_ms, coalesce(channel_counter.last_seq, 0) AS last_seq,
                coalesce(published, 0) AS published, is_permanent, is_durable, max_age_ms, max_bytes,
                messages > 0 AS has_messages, disk_share IS NOT NULL AS has_disk_share
            FROM hubbub.channel
            LEFT JOIN hubbub.channel_counter
                ON channel_counter.channel = id AND channel_counter.channel > $2 AND server = $1
            WHERE id > $2 AND name IS NOT NULL
            ORDER BY id LIMIT $3";
        let server = self.server;
        let mut after = 0_i64;
        loop {
            let rows = self.query_rows(select, &[&server, &after, &PAGE_CHANNELS])?;
            if rows.is_empty() {
                return Ok(());
            }
            for mut row in rows {
                after = row.take("id")?;
                visit(ChannelRow {
                    name: &row.take::<String>("name")?,
                    created_at: row.take("created_ms")?,
                    last_seq: row.take("last_seq")?,
                    published: row.take("published")?,
                    is_permanent: row.take("is_permanent")?,
                    retention: take_retention(&mut row)?,
                    has_messages: row.take("has_messages")?,
                    has_disk_share: row.take("has_disk_share")?,
                });
            }
        }
    }
}
