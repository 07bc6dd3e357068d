//! The [`Watch`] implementation for SQLite.

use super::SqliteReader;
use crate::{Error, Replication, Watch};
use std::time::Duration;

/// There is nothing to monitor, because SQLite has no replicas and does not support publishing
/// through SQL.
impl Watch for SqliteReader {
    fn wait(&mut self, timeout: Duration) -> Result<(), Error> {
        std::thread::sleep(timeout);
        Ok(())
    }

    fn channels_with_sql_messages(&mut self, _: usize) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn replication(&mut self) -> Result<Replication, Error> {
        Ok(Replication::LocalFile)
    }
}
