//! The PostgreSQL reader, which connects lazily.

use super::connection::PgConnection;
use super::url::PostgresUrl;
use crate::sql::SqlDialect;
use crate::{ChannelRow, Error, ErrorKind, Expiry, Reader, RetentionLimits, Row, Sql, ToParam};
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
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
    server: i32,
}

impl PostgresReader {
    pub(super) fn new(url: PostgresUrl, server: i32) -> PostgresReader {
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
        if self.connection.is_none()
            && !self.is_in_snapshot
            && self
                .connect_failed_at
                .is_none_or(|at| clock::since(at) > RECONNECT_DELAY)
        {
            self.connection = Some(
                PgConnection::open(&self.url)
                    .inspect_err(|_| self.connect_failed_at = Some(clock::now()))?,
            );
            self.generation += 1;
        }
        self.connection
            .as_mut()
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "not connected to PostgreSQL"))
    }
}

impl Sql for PostgresReader {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Postgres
    }

    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<Row>, Error> {
        self.connection()?.query(sql, params)
    }

    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        self.connection()?.execute(sql, params)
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
            "SELECT name, created_ms, coalesce(channel_counter.last_seq, 0), coalesce(published, 0),
                is_permanent, is_durable, max_age_ms, max_bytes, messages > 0, id,
                    disk_share IS NOT NULL
            FROM hubbub.channel
            LEFT JOIN hubbub.channel_counter
                ON channel_counter.channel = id AND channel_counter.channel > $2 AND server = $1
            WHERE id > $2 AND name IS NOT NULL
            ORDER BY id LIMIT $3";
        let server = self.server;
        let mut after = 0_i64;
        loop {
            let rows = self
                .connection()?
                .fetch_all(select, &[&server, &after, &PAGE_CHANNELS])?;
            let Some(last) = rows.last() else {
                return Ok(());
            };
            after = last.get(9);
            for row in &rows {
                visit(decode_channel(row));
            }
        }
    }
}

fn decode_channel(row: &tokio_postgres::Row) -> ChannelRow<'_> {
    let number = |column| {
        row.get::<_, Option<i64>>(column)
            .map(|number| number as u64)
    };
    ChannelRow {
        name: row.get(0),
        created_ms: row.get(1),
        last_seq: number(2).map_or(Seq::ZERO, Seq::new),
        published: number(3).unwrap_or_default(),
        is_permanent: row.get(4),
        retention: row.get::<_, bool>(5).then(|| RetentionLimits {
            max_age_ms: number(6),
            max_bytes: number(7),
        }),
        has_messages: row.get(8),
        has_disk_share: row.get(10),
    }
}
