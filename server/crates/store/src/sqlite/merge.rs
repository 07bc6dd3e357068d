//! Merges a per-server database from an earlier version into the shared one, for `hubbubd migrate`.

use super::space::Purpose;
use super::transaction::MESSAGE_BYTES_SQL;
use super::{Sqlite, SqliteReader};
use crate::migrations::TABLES;
use crate::{Durability, Error, ErrorKind, Sql, Transaction};
use std::fs;
use std::path::Path;

/// Tables that a server populates even if no client ever connects.
const ALWAYS_USED: &[&str] = &["queue", "mqtt_feed"];

impl Sqlite {
    /// Merges the history of the database in `source` into this one. Its other data is copied to
    /// intermediate tables, which the server imports at startup. Ids are preserved, and the source
    /// is not modified. If one database has deleted something that the other contains, the deletion
    /// wins.
    ///
    /// Runs as a single transaction. Returns `false` if the source was already merged.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Other`] if the source was already upgraded and contains more than history, or
    /// is a copy of a database that was merged earlier.
    pub fn merge(&mut self, source: &Path) -> Result<bool, Error> {
        // The source's schema must be migrated first. Do that on a copy, so that the source is not
        // modified.
        let scratch = self.writer.files.companion(".merging");
        let _ = fs::remove_dir_all(&scratch);
        fs::create_dir(&scratch)
            .map_err(|error| Error::io(format!("cannot create {}", scratch.display()), error))?;
        let result = self.merge_copy(source, &scratch);
        let _ = self.connection.execute_batch("DETACH source");
        let _ = fs::remove_dir_all(&scratch);
        result
    }

    fn merge_copy(&mut self, source: &Path, scratch: &Path) -> Result<bool, Error> {
        let file = scratch.join("hubbub.db");
        SqliteReader::open(source)?.backup(&file)?;
        let copy = Sqlite::open_existing(scratch)?;
        for table in TABLES.iter().filter(|table| !ALWAYS_USED.contains(table)) {
            if copy
                .connection
                .prepare(&format!("SELECT * FROM {table}"))?
                .exists([])?
            {
                let message = format!(
                    "the source was already upgraded and has rows in the table {table}, which \
                     cannot be merged; make it the target with --data-dir, or merge a backup from \
                     before the upgrade"
                );
                return Err(Error::new(ErrorKind::Other, message));
            }
        }
        drop(copy);

        self.connection
            .execute("ATTACH ?1 AS source", [file.to_string_lossy()])?;
        let mut transaction = self.begin_write(Durability::Sync, Purpose::Other)?;
        let path = &*source.to_string_lossy();
        let select_merged_path = "SELECT path
            FROM source.server JOIN main.merged_file ON merged_file.server = number
            WHERE slot = 0";
        if let Some(row) = transaction.query_opt(select_merged_path, &[])? {
            let Some(earlier_path) = row
                .get::<Option<&str>>(0)?
                .filter(|earlier_path| *earlier_path != path)
            else {
                return Ok(false);
            };
            let message = format!(
                "the source has the same server number as the database from {earlier_path} and is \
                 probably a copy, so message ids would collide; move its channels with `hubbub \
                 history --export` and `hubbub import`"
            );
            return Err(Error::new(ErrorKind::Other, message));
        }

        transaction.execute(
            "INSERT OR IGNORE INTO main.merged_file SELECT number, $1 FROM source.server",
            &[&path],
        )?;
        let script = include_str!("merge.sql").replace("{BYTES}", MESSAGE_BYTES_SQL);
        transaction.run(|transaction| {
            transaction.writer.channels.clear();
            transaction.writer.versions = None;
            transaction.connection.execute_batch(&script)
        })?;
        Box::new(transaction).commit().map(|()| true)
    }
}
