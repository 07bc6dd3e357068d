//! SQLite schema creation and migration.

use crate::migrations::{self, Migration};
use crate::upgrade_notices::UpgradeNotices;
use hubbub_shared::clock;
use rusqlite::{Connection, Result};

/// Identifies a Hubbub database in the file header: `Hubb` in ASCII.
pub(super) const APPLICATION_ID: i32 = 0x4875_6262;

/// Returns the schema version, which is 0 for a new file.
pub(super) fn version(connection: &Connection) -> Result<u32> {
    connection.query_row("PRAGMA user_version", [], |row| row.get(0))
}

/// Applies those of `migrations` that are pending. They share one transaction, because no release
/// could use a version in between.
pub(super) fn upgrade(connection: &Connection, migrations: &[Migration]) -> Result<()> {
    let transaction = connection.unchecked_transaction()?;
    let old_version = version(connection)?;
    let notices = UpgradeNotices::collect(old_version, |select| {
        let mut select = transaction.prepare(select)?;
        select.query_map([], |row| row.get(0))?.collect()
    })?;

    for (version, migration) in migrations::pending(migrations, old_version) {
        // Like a PostgreSQL sequence, `AUTOINCREMENT` never reuses an id.
        let common = migration
            .common
            .replace("BIGSERIAL PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT")
            .replace("BYTEA", "BLOB")
            .replace("now_ms()", &clock::timestamp().unix_ms().to_string());
        transaction.execute_batch(&common)?;
        transaction.execute_batch(migration.sqlite)?;
        transaction.pragma_update(None, "user_version", version)?;
        transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
    }
    transaction.commit()?;
    notices.log();
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::migrations::{LATEST_VERSION, MIGRATIONS};

    /// Returns a database of the latest version, and a list with one more migration, which adds a
    /// column and then runs `sqlite`.
    fn with_future_migration(sqlite: &'static str) -> (Connection, Vec<Migration>) {
        let connection = Connection::open_in_memory().unwrap();
        upgrade(&connection, MIGRATIONS).unwrap();
        let mut migrations = MIGRATIONS.to_vec();
        migrations.push(Migration {
            common: "ALTER TABLE queue ADD COLUMN label TEXT",
            sqlite,
            postgres: "",
        });
        (connection, migrations)
    }

    #[test]
    fn migration_is_applied_once_to_existing_rows() {
        let (connection, migrations) = with_future_migration("UPDATE queue SET label = name");
        connection
            .execute_batch("INSERT INTO queue (name) VALUES ('jobs')")
            .unwrap();
        upgrade(&connection, &migrations).unwrap();
        upgrade(&connection, &migrations).unwrap();

        let label = connection.query_row("SELECT label FROM queue", [], |row| row.get(0));
        assert_eq!(label, Ok("jobs".to_owned()));
        assert_eq!(version(&connection), Ok(LATEST_VERSION + 1));
    }

    #[test]
    fn failed_migration_is_rolled_back() {
        let (connection, migrations) = with_future_migration("DROP TABLE absent");
        assert!(upgrade(&connection, &migrations).is_err());
        assert!(connection.prepare("SELECT label FROM queue").is_err());
        assert_eq!(version(&connection), Ok(LATEST_VERSION));
    }
}
