//! PostgreSQL schema creation and migration. All tables are in the `hubbub` schema.

use super::connection::Connection;
use crate::{Error, ErrorKind, migrations};

/// The PostgreSQL-specific migrations, which run before [`migrations::SHARED`].
const POSTGRES_MIGRATIONS: &[&str] = &[
    include_str!("../../migrations/postgres/v1.sql"),
    include_str!("../../migrations/postgres/v2.sql"),
    include_str!("../../migrations/postgres/v3.sql"),
];

/// Serializes the migrations of servers that start concurrently.
const LOCK: &str = "SELECT pg_advisory_xact_lock(7411, -1)";

/// Creates the schema or migrates it to the latest version.
pub(super) fn upgrade(connection: &mut Connection) -> Result<(), Error> {
    connection.execute_batch("BEGIN")?;
    // After an error, the caller drops the connection.
    apply_migrations(connection)?;
    connection.execute_batch("COMMIT")
}

/// Returns `true` if any version of the schema exists.
pub(super) fn exists(connection: &mut Connection) -> Result<bool, Error> {
    let select =
        "SELECT count(*) > 0 FROM pg_tables WHERE schemaname = 'hubbub' AND tablename = 'hub'";
    Ok(connection.fetch_one(select, &[])?.get(0))
}

fn apply_migrations(connection: &mut Connection) -> Result<(), Error> {
    connection.execute_batch(LOCK)?;
    let version = if exists(connection)? {
        connection
            .fetch_one("SELECT version FROM hubbub.hub", &[])?
            .get::<_, i32>(0) as usize
    } else {
        connection.execute_batch("CREATE SCHEMA IF NOT EXISTS hubbub")?;
        0
    };

    let steps: Vec<_> = POSTGRES_MIGRATIONS
        .iter()
        .map(|&sql| sql.to_owned())
        .chain(migrations::shared("postgres"))
        .collect();
    if version > steps.len() {
        let message = format!(
            "the database was written by a newer version of Hubbub (schema version {version}, \
             this server supports up to {}); upgrade the server",
            steps.len()
        );
        return Err(Error::new(ErrorKind::Other, message));
    }

    for step in &steps[version..] {
        connection.execute_batch(step)?;
    }
    if version < steps.len() {
        connection.execute_batch(&format!("UPDATE hubbub.hub SET version = {}", steps.len()))?;
    }
    Ok(())
}
