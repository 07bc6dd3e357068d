//! The [`Watch`] implementation for SQLite.

use super::SqliteReader;
use crate::{Error, Replication, Watch};
use std::time::Duration;

/// Applications cannot publish through an SQLite file, and it has no replicas.
impl Watch for SqliteReader {
    fn wait(&mut self, timeout: Duration) -> Result<(), Error> {
        std::thread::sleep(timeout);
        Ok(())
    }

    fn incoming_channels(&mut self, _: usize) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn replication(&mut self) -> Result<Replication, Error> {
        Ok(Replication::LocalFile)
    }
}
