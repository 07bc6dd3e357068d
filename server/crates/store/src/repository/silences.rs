//! Silences: periods during which destinations do not send the messages of a channel or pattern.
//!
//! Servers cache the silences together with the destinations, under [`destinations::version`]. Functions that
//! write require [`super::lock_hub`]. [`super::liveness::stamp`] deletes those that have ended.

use super::destinations;
use crate::{Error, Row, Sql};

/// A stored silence. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Silence {
    /// The channel or pattern, which identifies the silence.
    pub pattern: String,
    /// The tenant whose quota the silence counts toward.
    pub tenant: String,
    /// The name that lists show as the author.
    pub author: String,
    /// The principal that set the silence, as JSON.
    pub principal: String,
    pub reason: String,
    pub since_ms: i64,
    pub until_ms: i64,
}

/// Returns the silences that have not ended, sorted by their end.
pub fn current(sql: &mut dyn Sql) -> Result<Vec<Silence>, Error> {
    let select =
        "SELECT pattern, tenant, author, reason, since_ms, until_ms, principal FROM silence
        WHERE until_ms > now_ms() ORDER BY until_ms, pattern";
    let decode = |row: &Row| {
        Ok(Silence {
            pattern: row.get(0)?,
            tenant: row.get(1)?,
            author: row.get(2)?,
            reason: row.get(3)?,
            since_ms: row.get(4)?,
            until_ms: row.get(5)?,
            principal: row.get(6)?,
        })
    };
    sql.query(select, &[])?.iter().map(decode).collect()
}

/// Stores a silence, replacing any with the same pattern.
pub fn put(sql: &mut dyn Sql, silence: &Silence) -> Result<(), Error> {
    sql.execute(
        "DELETE FROM silence WHERE pattern = $1",
        &[&silence.pattern],
    )?;
    let insert = "INSERT INTO silence
            (pattern, tenant, author, reason, since_ms, until_ms, principal)
        VALUES ($1, $2, $3, $4, $5, $6, $7)";
    sql.execute(
        insert,
        &[
            &silence.pattern,
            &silence.tenant,
            &silence.author,
            &silence.reason,
            &silence.since_ms,
            &silence.until_ms,
            &silence.principal,
        ],
    )?;
    destinations::bump_version(sql, &[])
}

/// Ends the silence with this pattern. Returns `false` if there is none.
pub fn delete(sql: &mut dyn Sql, pattern: &str) -> Result<bool, Error> {
    let delete = "DELETE FROM silence WHERE pattern = $1 AND until_ms > now_ms()";
    if sql.execute(delete, &[&pattern])? == 0 {
        return Ok(false);
    }
    destinations::bump_version(sql, &[]).map(|()| true)
}
