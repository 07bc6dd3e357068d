//! Monitors PostgreSQL's replication state, and the messages that applications publish through SQL.
//!
//! Uses a dedicated connection that never writes, so it stays responsive while commits are blocked.

use super::connection::PgConnection;
use super::url::PostgresUrl;
use crate::{Error, Replication, SqlExt};
use std::time::Duration;

/// A connection that monitors PostgreSQL. It connects on first use.
pub struct PostgresWatch {
    url: PostgresUrl,
    connection: Option<PgConnection>,
    /// Whether this server processes the messages published through SQL. Any server could, but they
    /// would all contend for the same rows.
    is_leader: bool,
}

impl PostgresWatch {
    pub fn new(url: PostgresUrl) -> PostgresWatch {
        PostgresWatch {
            url,
            connection: None,
            is_leader: false,
        }
    }

    /// Blocks until an application may have published a message, or `timeout` elapses.
    pub fn wait(&mut self, timeout: Duration) -> Result<(), Error> {
        self.connection()?.wait_for_notification(timeout).map(drop)
    }

    /// Returns the channels of the oldest `limit` messages published through SQL. Returns nothing
    /// if another server is responsible for processing them.
    pub fn channels_with_sql_messages(&mut self, limit: usize) -> Result<Vec<String>, Error> {
        // The server that holds this advisory lock is the leader.
        if !self.is_leader {
            let lock = "SELECT pg_try_advisory_lock(7411, -3)";
            self.is_leader = self.connection()?.query_one(lock, &[])?;
        }
        // Other servers pick up messages that are older than two seconds, in case the leader hangs.
        let select = "SELECT DISTINCT channel
            FROM (SELECT channel, at FROM hubbub.incoming ORDER BY id LIMIT $1) AS first
            WHERE $2 OR at < now() - interval '2 seconds'";
        let is_leader = self.is_leader;
        self.connection()?.query(select, &[&limit, &is_leader])
    }

    /// Returns the current replication state.
    pub fn replication(&mut self) -> Result<Replication, Error> {
        // Without the `pg_monitor` role, the state columns are null, and any connected replica is
        // assumed to be synchronous. That affects only the reported state, not which replica a
        // commit waits for.
        let select = "SELECT current_setting('synchronous_standby_names') <> '',
                count(*) FILTER (WHERE coalesce(sync_state, 'sync') IN ('sync', 'quorum')) > 0,
                count(*) > 0
            FROM pg_stat_replication
            WHERE coalesce(state = 'streaming', application_name <> 'pg_basebackup')
                AND application_name <> 'pg_receivewal'
                AND NOT EXISTS (SELECT FROM pg_replication_slots
                    WHERE active_pid = pid AND slot_type = 'logical')";
        let (requires_sync, has_sync_replica, has_replica) =
            self.connection()?.query_one(select, &[])?;
        Ok(match (requires_sync, has_sync_replica, has_replica) {
            (true, true, _) => Replication::Sync,
            (true, false, _) => Replication::ReplicaDown,
            (false, _, true) => Replication::Async,
            (false, _, false) => Replication::Standalone,
        })
    }

    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                self.is_leader = false;
                let mut connection = PgConnection::open(&self.url)?;
                connection.execute_batch("LISTEN hubbub")?;
                connection
            }
        };
        Ok(self.connection.insert(connection))
    }
}
