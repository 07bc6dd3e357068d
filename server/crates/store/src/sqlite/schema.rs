//! SQLite schema creation and migration.

use super::dialect::translate_migration;
use crate::Error;
use crate::migrations::{SHARED, shared};
use rusqlite::{Connection, Result};

/// Identifies a Hubbub database in the file header: `Hubb` in ASCII.
pub(super) const APPLICATION_ID: i32 = 0x4875_6262;

/// The SQLite-specific migrations, which run before [`SHARED`].
const SQLITE_MIGRATIONS: &[&str] = &[
    include_str!("../../migrations/sqlite/v1.sql"),
    include_str!("../../migrations/sqlite/v2.sql"),
    include_str!("../../migrations/sqlite/v3.sql"),
    include_str!("../../migrations/sqlite/v4.sql"),
    include_str!("../../migrations/sqlite/v5.sql"),
];

/// The first schema version that several servers can share.
pub(super) const FIRST_SHARED_VERSION: usize = 5;

/// The schema version after all migrations.
pub(super) const LATEST_VERSION: usize = SQLITE_MIGRATIONS.len() + SHARED.len();

/// Returns all migrations, in order.
pub(super) fn migrations() -> Vec<String> {
    SQLITE_MIGRATIONS
        .iter()
        .map(|&sql| sql.to_owned())
        .chain(shared("sqlite").map(|sql| translate_migration(&sql)))
        .collect()
}

/// Returns the schema version, which is 0 for a new file.
pub(super) fn version(connection: &Connection) -> Result<usize> {
    connection
        .query_row("PRAGMA user_version", [], |row| row.get::<_, u32>(0))
        .map(|version| version as usize)
}

/// Applies the pending migrations in `steps`, each in its own transaction.
pub(super) fn upgrade(connection: &Connection, steps: &[String]) -> Result<(), Error> {
    for (version, step) in steps.iter().enumerate().skip(version(connection)?) {
        let transaction = connection.unchecked_transaction()?;
        transaction.execute_batch(step)?;
        transaction.pragma_update(None, "user_version", version as u32 + 1)?;
        transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
        transaction.commit()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A hypothetical future migration.
    const FUTURE_MIGRATION: &str = "
        ALTER TABLE channel ADD COLUMN colour TEXT;
        DROP VIEW history;
        CREATE VIEW history AS SELECT payload AS message FROM message;";

    fn messages(connection: &Connection) -> Vec<String> {
        let mut select = connection.prepare("SELECT message FROM history").unwrap();
        select
            .query_map([], |row| row.get(0))
            .unwrap()
            .map(Result::unwrap)
            .collect()
    }

    #[test]
    fn upgrade_moves_mqtt_will_timers_to_separate_queue() {
        let connection = Connection::open_in_memory().unwrap();
        let steps = migrations();
        let sessions_step = steps
            .iter()
            .position(|step| step.contains("CREATE TABLE mqtt_session"))
            .unwrap();
        upgrade(&connection, &steps[..=sessions_step]).unwrap();
        let old = "INSERT INTO queue (id, name) VALUES (70, 'mqtt/timers');
            INSERT INTO job (queue, key, created_ms, due_ms, bytes, metadata, payload)
            VALUES (70, 'expiry/1', 0, 9, 0, '', x''), (70, 'will/0a', 0, 5, 0, '{}', x'');";
        connection.execute_batch(old).unwrap();
        upgrade(&connection, &steps).unwrap();

        let select = "SELECT group_concat(name || ' ' || key || ' ' || due_ms, ', ' ORDER BY name)
            FROM job JOIN queue ON queue.id = job.queue";
        let jobs: String = connection.query_row(select, [], |row| row.get(0)).unwrap();
        assert_eq!(jobs, "mqtt/timers expiry/1 9, mqtt/wills 0a 5");
    }

    #[test]
    fn upgrade_from_version_1_preserves_messages() {
        let connection = Connection::open_in_memory().unwrap();
        upgrade(&connection, &migrations()[..1]).unwrap();
        let old = "INSERT INTO channel (id, name, created_ms) VALUES (1, 'ops', 5);
            INSERT INTO origin (id, name) VALUES (1, 'alpha-1');
            INSERT INTO message VALUES (1, 8192, 1, 1, 1, 'ann', NULL, NULL, 0, 'hello');";
        connection.execute_batch(old).unwrap();
        let steps = [migrations(), vec![FUTURE_MIGRATION.to_owned()]].concat();
        upgrade(&connection, &steps).unwrap();
        upgrade(&connection, &steps).unwrap();
        assert_eq!(
            (version(&connection), messages(&connection)),
            (Ok(steps.len()), vec!["hello".to_owned()])
        );
    }

    #[test]
    fn failed_migration_is_rolled_back() {
        let connection = Connection::open_in_memory().unwrap();
        upgrade(&connection, &migrations()).unwrap();
        let steps = [
            migrations(),
            vec!["DROP VIEW history; DROP TABLE absent".to_owned()],
        ]
        .concat();
        assert!(upgrade(&connection, &steps).is_err());
        assert_eq!(
            (version(&connection), messages(&connection)),
            (Ok(LATEST_VERSION), vec![])
        );
    }
}
