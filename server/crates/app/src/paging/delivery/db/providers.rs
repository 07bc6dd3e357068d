//! Providers: the hub's accounts with the services that send mail or reach phones.
//!
//! Servers cache their settings together with the destinations, under [`destinations::version`].

use super::destinations;
use hubbub_shared::Timestamp;
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt};

/// A stored provider.
#[derive(Clone)]
pub(crate) struct StoredProvider {
    pub kind: String,
    /// The address of the service, with the credentials.
    pub url: String,
    /// The mail address or phone number that the hub sends from.
    pub sender: Option<String>,
    /// When it was last set or tested.
    pub updated_at: Timestamp,
    /// Whether it has been tested since it was set.
    pub is_tested: bool,
    /// The error of the latest test, if that failed.
    pub error: Option<String>,
    /// Whether that test has failed because the service was down.
    pub is_outage: bool,
}

/// Returns all providers, by kind.
pub(crate) fn all(sql: &mut dyn Sql) -> Result<Vec<StoredProvider>, Error> {
    let select = "SELECT kind, url, sender, updated_ms, is_tested, error, is_outage FROM provider ORDER BY kind";
    sql.query(select, &[])
}

/// Returns the provider of this kind, if it is set.
pub(crate) fn get(sql: &mut dyn Sql, kind: &str) -> Result<Option<StoredProvider>, Error> {
    Ok(all(sql)?.into_iter().find(|it| it.kind == kind))
}

/// Creates or replaces a provider, which is then untested.
pub(crate) fn set(
    sql: &mut dyn HubLock,
    kind: &str,
    url: &str,
    sender: Option<&str>,
) -> Result<(), Error> {
    delete(sql, kind)?;
    let insert = "INSERT INTO provider (kind, url, sender, updated_ms, is_tested)
        VALUES ($1, $2, $3, now_ms(), false)";
    sql.execute(insert, &[&kind, &url, &sender]).map(drop)
}

/// Deletes a provider, if it exists.
pub(crate) fn delete(sql: &mut dyn HubLock, kind: &str) -> Result<(), Error> {
    if sql.execute("DELETE FROM provider WHERE kind = $1", &[&kind])? > 0 {
        sql.request_scrub();
    }
    destinations::bump_version(sql, &[])
}

/// Records the result of a test, unless the settings have changed since `tested` was read.
pub(crate) fn record_test(
    sql: &mut dyn Sql,
    tested: &StoredProvider,
    error: Option<&str>,
    is_outage: bool,
) -> Result<(), Error> {
    let update = "UPDATE provider SET updated_ms = now_ms(), is_tested = true, error = $4,
            is_outage = $5
        WHERE kind = $1 AND url = $2 AND coalesce(sender, '') = $3";
    let sender = tested.sender.as_deref().unwrap_or_default();
    sql.execute(
        update,
        &[&tested.kind, &tested.url, &sender, &error, &is_outage],
    )
    .map(drop)
}

/// Counts `count` paid tests toward the current day (UTC). Returns `false`, and counts nothing, if
/// that would exceed `limit`.
pub(crate) fn charge_tests(sql: &mut dyn Sql, count: u64, limit: u64) -> Result<bool, Error> {
    let upsert = "INSERT INTO paid_test (day, count) VALUES (now_ms() / 86400000, $1)
        ON CONFLICT (day) DO UPDATE SET count = paid_test.count + $1 WHERE paid_test.count + $1 <= $2";
    Ok(count <= limit && sql.execute(upsert, &[&count, &limit])? > 0)
}

impl FromRow for StoredProvider {
    fn from_row(row: &mut Row) -> Result<StoredProvider, Error> {
        Ok(StoredProvider {
            kind: row.take("kind")?,
            url: row.take("url")?,
            sender: row.take("sender")?,
            updated_at: row.take("updated_ms")?,
            is_tested: row.take("is_tested")?,
            error: row.take("error")?,
            is_outage: row.take("is_outage")?,
        })
    }
}
