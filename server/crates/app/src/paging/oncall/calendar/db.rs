//! The secrets of calendar feeds. An account, identified by its case-folded name, has at most one.

use hubbub_store::{Error, Sql, SqlExt};

/// Stores `secret` with its `digest`, unless the account already has one. Returns the account's
/// secret.
pub(crate) fn ensure(
    sql: &mut dyn Sql,
    account: &str,
    secret: &str,
    digest: &str,
) -> Result<String, Error> {
    let insert = "INSERT INTO calendar (account, secret, digest) VALUES ($1, $2, $3)
        ON CONFLICT DO NOTHING";
    sql.execute(insert, &[&account, &secret, &digest])?;
    let select = "SELECT secret FROM calendar WHERE account = $1";
    sql.query_one(select, &[&account])
}

/// Returns the account whose secret has this digest.
pub(crate) fn account(sql: &mut dyn Sql, digest: &str) -> Result<Option<String>, Error> {
    sql.query_opt("SELECT account FROM calendar WHERE digest = $1", &[&digest])
}

/// Returns the accounts that have a secret, sorted by name.
pub(crate) fn accounts(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    sql.query("SELECT account FROM calendar ORDER BY account", &[])
}

/// Deletes an account's secret. Returns `false` if it has none.
pub(crate) fn delete(sql: &mut dyn Sql, account: &str) -> Result<bool, Error> {
    Ok(sql.execute("DELETE FROM calendar WHERE account = $1", &[&account])? > 0)
}
