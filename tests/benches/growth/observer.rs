//! Follows the server's background work in the database.

use anyhow::{Error, Result, ensure};
use hubbub_store::{Postgres, Sql, SqlExt, SqliteReader};
use hubbub_tests::{Storage, wait};
use std::time::{Duration, Instant};

/// The server leaves fewer messages than this unindexed.
const INDEX_BATCH: usize = 512;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The benchmark's own connection to the database.
pub(crate) struct Observer {
    reader: Box<dyn Sql>,
}

impl Observer {
    /// Connects without migrating the schema, because the hub may be of another version.
    pub(crate) fn open(storage: &Storage) -> Result<Observer> {
        let reader = match storage.postgres_url() {
            Some(url) => Postgres::connect_without_migrating(&url.parse().map_err(Error::msg)?)?,
            None => Box::new(SqliteReader::open(storage.path())?),
        };
        Ok(Observer { reader })
    }

    /// Returns the pid of the PostgreSQL process that answers the queries.
    pub(crate) fn backend_pid(&mut self) -> Result<u32> {
        Ok(self.reader.query_one("SELECT pg_backend_pid()", &[])?)
    }

    /// Returns the number of stored messages in `channels`.
    pub(crate) fn count(&mut self, channels: &[String]) -> Result<usize> {
        let select = "SELECT CAST(coalesce(sum(messages), 0) AS BIGINT) + (
                SELECT count(*) FROM staged_message
                WHERE channel IN (SELECT id FROM channel WHERE name = ANY($1)))
            FROM channel
            WHERE name = ANY($1)";
        Ok(self.reader.query_one(select, &[&channels])?)
    }

    /// Returns `true` if the server has nothing to add to the search index.
    pub(crate) fn is_indexed(&mut self) -> Result<bool> {
        Ok(self.missing_for_index()? > 0)
    }

    /// Returns how many more messages it takes until the server indexes its backlog.
    pub(crate) fn missing_for_index(&mut self) -> Result<usize> {
        let select = "SELECT count(*) FROM (
            SELECT 1 FROM message
            WHERE server = 0 AND hlc > (SELECT durable_hlc FROM search_progress)
            UNION ALL SELECT 1 FROM message
            WHERE server <> 0 AND hlc > (SELECT write_behind_hlc FROM search_progress)
            UNION ALL SELECT 1 FROM search_queue, search_progress
            WHERE hlc <= CASE WHEN server = 0 THEN durable_hlc ELSE write_behind_hlc END
            LIMIT $1) AS backlog";
        let backlog: usize = self.reader.query_one(select, &[&INDEX_BATCH])?;
        Ok(INDEX_BATCH - backlog)
    }

    /// Returns `true` if a durable channel has messages that are past its retention.
    pub(crate) fn has_expired(&mut self) -> Result<bool> {
        let select = "SELECT 1 FROM channel WHERE is_durable AND oldest_ms + max_age_ms < now_ms()
            ORDER BY oldest_ms + max_age_ms LIMIT 1";
        Ok(self.reader.exists(select, &[])?)
    }

    /// Polls until `condition` holds.
    pub(crate) fn wait_until(
        &mut self,
        description: &str,
        mut condition: impl FnMut(&mut Observer) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + 10 * wait::current_timeout();
        while !condition(self)? {
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for {description}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
