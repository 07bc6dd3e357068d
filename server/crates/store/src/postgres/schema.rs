//! PostgreSQL schema creation and migration. All tables are in the `hubbub` schema.
//!
//! Every connection checks the schema's version, and holds a shared lock that keeps migrations out.

use super::connection::PgConnection;
use super::privileges;
use super::url::PostgresUrl;
use crate::migrations::{self, LATEST_VERSION, MIGRATIONS};
use crate::upgrade_notices::UpgradeNotices;
use crate::{Error, SqlExt};
use std::time::Duration;

/// The timeout of a migration's statements, which may have to read every message.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// Serializes the migrations of servers that start concurrently.
const LOCK: &str = "SELECT pg_advisory_xact_lock(7411, -1)";

/// Selects the names of the servers that are connected, each of which holds its advisory lock.
pub(super) const RUNNING_SERVERS: &str = "SELECT name FROM hubbub.server JOIN pg_locks
    ON locktype = 'advisory' AND classid = 7411 AND objid = number::oid
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Creates the schema or migrates it to the latest version, in one transaction. Fails with
/// [`crate::ErrorKind::InUse`] if a server of an older release is connected.
pub(super) fn upgrade(connection: &mut PgConnection) -> Result<(), Error> {
    // After an error, the caller drops the connection, which ends the transaction.
    connection.execute_batch("BEGIN")?;
    // Another server may be migrating.
    connection.execute_batch("SET LOCAL lock_timeout = 0")?;
    connection.execute_within(MIGRATION_TIMEOUT, LOCK)?;
    let version = if exists(connection)? {
        connection.query_one("SELECT version FROM hubbub.hub", &[])?
    } else {
        connection.execute_batch("CREATE SCHEMA IF NOT EXISTS hubbub")?;
        0
    };

    migrations::check_version("the database", version)?;
    if migrations::is_outdated(version) {
        let names: Vec<String> = connection.query(RUNNING_SERVERS, &[])?;
        let is_unpinned: bool =
            connection.query_one("SELECT pg_try_advisory_xact_lock(7411, -5)", &[])?;
        if !names.is_empty() || !is_unpinned {
            return Err(migrations::in_use_error(&names));
        }
        log::warn!("upgrading the database; earlier releases will no longer be able to use it");
    }

    let notices = UpgradeNotices::collect(version, |select| connection.query(select, &[]))?;
    for (_, migration) in migrations::pending(MIGRATIONS, version) {
        connection.execute_within(MIGRATION_TIMEOUT, migration.common)?;
        connection.execute_within(MIGRATION_TIMEOUT, migration.postgres)?;
    }
    // In a published database, `hub` can be updated only once a migration has given it a primary key.
    if version != LATEST_VERSION {
        connection.execute_batch(&format!("UPDATE hubbub.hub SET version = {LATEST_VERSION}"))?;
    }
    privileges::revoke_defaults(connection)?;
    connection.execute_within(MIGRATION_TIMEOUT, "COMMIT")?;
    notices.log();
    Ok(())
}

/// Opens a connection, and [`pin`]s the schema.
pub(super) fn connect(url: &PostgresUrl) -> Result<PgConnection, Error> {
    let mut connection = PgConnection::open(url)?;
    pin(&mut connection)?;
    Ok(connection)
}

/// Prevents migrations until the connection closes, after waiting for one that is in progress. Fails
/// with [`crate::ErrorKind::Unavailable`] unless the schema is that of this release.
pub(super) fn pin(connection: &mut PgConnection) -> Result<(), Error> {
    connection.execute_batch("SELECT pg_advisory_lock_shared(7411, -5)")?;
    let version: u32 = connection.query_one("SELECT version FROM hubbub.hub", &[])?;
    if version != LATEST_VERSION {
        return Err(Error::unavailable(format!(
            "the database now belongs to another release of Hubbub (schema version {version}, this \
             server needs {LATEST_VERSION}); restart this server with the same release as the others"
        )));
    }
    Ok(())
}

/// Returns `true` if any version of the schema exists.
pub(super) fn exists(connection: &mut PgConnection) -> Result<bool, Error> {
    let select =
        "SELECT count(*) > 0 FROM pg_tables WHERE schemaname = 'hubbub' AND tablename = 'hub'";
    connection.query_one(select, &[])
}
