//! The [`Watch`] of an SQLite file.

use super::SqliteReader;
use crate::{Error, Promise, Watch};
use std::time::Duration;

/// Applications cannot publish through an SQLite file, and it has no replicas.
impl Watch for SqliteReader {
    fn wait(&mut self, most: Duration) -> Result<(), Error> {
        std::thread::sleep(most);
        Ok(())
    }

    fn incoming(&mut self, _: usize) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn promise(&mut self) -> Result<Promise, Error> {
        Ok(Promise::LocalFile)
    }
}
