//! Looks at what others do in PostgreSQL, over a connection of its own: applications and replicas. It never
//! writes, so it answers while commits wait.

use super::address::Address;
use super::connection::Connection;
use crate::{Error, Promise, Watch};
use std::time::Duration;

/// The connection that listens.
pub struct PostgresWatch {
    address: Address,
    connection: Option<Connection>,
    /// Whether this server publishes for applications. Any could, but all would queue for the same rows.
    is_in_charge: bool,
}

impl PostgresWatch {
    pub fn new(address: Address) -> PostgresWatch {
        PostgresWatch { address, connection: None, is_in_charge: false }
    }

    fn connection(&mut self) -> Result<&mut Connection, Error> {
        self.connection.take_if(|connection| !connection.is_open());
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                self.is_in_charge = false;
                let mut connection = Connection::open(&self.address)?;
                connection.script("LISTEN hubbub")?;
                connection
            }
        };
        Ok(self.connection.insert(connection))
    }
}

impl Watch for PostgresWatch {
    fn wait(&mut self, most: Duration) -> Result<(), Error> {
        self.connection()?.listen(most).map(drop)
    }

    fn incoming(&mut self, most: usize) -> Result<Vec<String>, Error> {
        if !self.is_in_charge {
            self.is_in_charge = self.connection()?.one("SELECT pg_try_advisory_lock(7411, -3)", &[])?.get(0);
        }
        // The one in charge may hang.
        let select = "SELECT DISTINCT channel FROM (SELECT channel, at FROM hubbub.incoming ORDER BY id LIMIT $1) AS first
            WHERE $2 OR at < now() - interval '2 seconds'";
        let is_in_charge = self.is_in_charge;
        let rows = self.connection()?.rows(select, &[&(most as i64), &is_in_charge])?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    fn promise(&mut self) -> Result<Promise, Error> {
        // Without the role pg_monitor, the states are null. A commit waits for the right replica all the same.
        let select = "SELECT current_setting('synchronous_standby_names') <> '',
                count(*) FILTER (WHERE coalesce(sync_state, 'sync') IN ('sync', 'quorum')) > 0, count(*) > 0
            FROM pg_stat_replication WHERE coalesce(state = 'streaming', application_name <> 'pg_basebackup')
                AND application_name <> 'pg_receivewal'
                AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical')";
        let row = self.connection()?.one(select, &[])?;
        let (is_awaited, has_awaited, has_any) = (row.get(0), row.get(1), row.get(2));
        Ok(match is_awaited {
            true if has_awaited => Promise::TwoMachines,
            true => Promise::NoReplica,
            false if has_any => Promise::TwoMachinesSoon,
            false => Promise::OneMachine,
        })
    }
}
