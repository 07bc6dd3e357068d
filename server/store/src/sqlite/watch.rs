//! Finds the durable messages that other processes have committed.

use super::schema::ACTIVE_SHIFT;
use super::SqliteReader;
use crate::{End, Error, Promise, Sql, Watch};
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

    fn ends(&mut self, after: u64, each: &mut dyn FnMut(&str, End)) -> Result<(), Error> {
        let select = "SELECT name, durable_seq, last_place FROM channel INDEXED BY channel_durable
            WHERE durable_seq > 0 AND active >= $1 AND last_place >= $2 AND name IS NOT NULL";
        for row in self.query(select, &[&(after >> ACTIVE_SHIFT), &after])? {
            each(row.get(0)?, End { seq: row.get(1)?, place: row.get(2)? });
        }
        Ok(())
    }

    fn promise(&mut self) -> Result<Promise, Error> {
        Ok(Promise::LocalFile)
    }
}
