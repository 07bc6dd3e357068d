//! Second factors, and the record of what uses or guesses a password. None of it is cached.
//!
//! Accounts are identified by their case-folded names.

use hubbub_auth::second_factor::SecondFactor;
use hubbub_shared::Timestamp;
use hubbub_shared::duration::DAY;
use hubbub_store::{Error, HubLock, Sql, SqlExt};
use std::collections::BTreeSet;

/// How many addresses are kept for each account and protocol.
const MAX_ADDRESSES: usize = 20;

/// A login with an account's password.
pub(crate) struct PasswordLogin {
    pub account: String,
    pub protocol: String,
    pub addr: String,
    pub at: Timestamp,
}

pub(crate) fn second_factor(
    sql: &mut dyn Sql,
    account: &str,
) -> Result<Option<SecondFactor>, Error> {
    let select = "SELECT secret, recovery_hashes, last_step, failures, failed_ms
        FROM second_factor WHERE account = $1";
    let Some(mut row) = sql.query_rows(select, &[&account])?.pop() else {
        return Ok(None);
    };
    let hashes: String = row.take("recovery_hashes")?;
    Ok(Some(SecondFactor {
        secret: row.take("secret")?,
        recovery_hashes: hashes.split_whitespace().map(str::to_owned).collect(),
        last_step: row.take("last_step")?,
        failures: row.take("failures")?,
        failed_at: row.take("failed_ms")?,
    }))
}

pub(crate) fn put_second_factor(
    sql: &mut dyn HubLock,
    account: &str,
    factor: &SecondFactor,
) -> Result<(), Error> {
    let upsert = "INSERT INTO second_factor
        (account, secret, recovery_hashes, last_step, failures, failed_ms, reported_ms)
        VALUES ($1, $2, $3, $4, $5, $6, 0)
        ON CONFLICT (account) DO UPDATE
        SET secret = $2, recovery_hashes = $3, last_step = $4, failures = $5, failed_ms = $6";
    sql.execute(
        upsert,
        &[
            &account,
            &factor.secret,
            &factor.recovery_hashes.join(" "),
            &factor.last_step,
            &factor.failures,
            &factor.failed_at,
        ],
    )
    .map(drop)
}

pub(crate) fn delete_second_factor(sql: &mut dyn HubLock, account: &str) -> Result<(), Error> {
    let delete = "DELETE FROM second_factor WHERE account = $1";
    sql.execute(delete, &[&account]).map(drop)
}

/// Forgets the logins with an account's previous password, and the wrong codes entered with it.
pub(crate) fn forget_password(sql: &mut dyn HubLock, account: &str) -> Result<(), Error> {
    sql.execute("DELETE FROM password_use WHERE account = $1", &[&account])?;
    let update = "UPDATE second_factor SET failures = 0 WHERE account = $1";
    sql.execute(update, &[&account]).map(drop)
}

/// Stores `logins`, and keeps the latest [`MAX_ADDRESSES`] of their accounts and protocols.
pub(crate) fn save_password_logins(
    sql: &mut dyn HubLock,
    logins: &[PasswordLogin],
) -> Result<(), Error> {
    let upsert = "INSERT INTO password_use (account, protocol, addr, used_ms)
        SELECT key, $2, $3, $4 FROM account WHERE key = $1
        ON CONFLICT (account, protocol, addr) DO UPDATE SET used_ms = excluded.used_ms";
    let mut changed = BTreeSet::new();
    for login in logins {
        sql.execute(
            upsert,
            &[&login.account, &login.protocol, &login.addr, &login.at],
        )?;
        changed.insert((&login.account, &login.protocol));
    }
    let prune = "DELETE FROM password_use WHERE account = $1 AND protocol = $2 AND addr NOT IN (
        SELECT addr FROM password_use WHERE account = $1 AND protocol = $2
        ORDER BY used_ms DESC LIMIT $3)";
    for (account, protocol) in changed {
        sql.execute(prune, &[account, protocol, &MAX_ADDRESSES])?;
    }
    Ok(())
}

/// Returns the latest login with an account's password for each protocol and address, newest first.
pub(crate) fn password_logins(
    sql: &mut dyn Sql,
    account: &str,
) -> Result<Vec<PasswordLogin>, Error> {
    let select = "SELECT account, protocol, addr, used_ms FROM password_use WHERE account = $1
        ORDER BY used_ms DESC";
    let rows = sql.query(select, &[&account])?.into_iter();
    let logins = rows.map(|(account, protocol, addr, at)| PasswordLogin {
        account,
        protocol,
        addr,
        at,
    });
    Ok(logins.collect())
}

/// Records that the owner of an account is being told of guessing at its password. Returns `false`
/// if that has happened within a day.
pub(crate) fn mark_guessing_reported(sql: &mut dyn HubLock, account: &str) -> Result<bool, Error> {
    let update = "UPDATE account SET guessing_reported_ms = now_ms()
        WHERE key = $1 AND guessing_reported_ms <= now_ms() - $2";
    Ok(sql.execute(update, &[&account, &DAY])? > 0)
}

/// Records that the owner of an account is being told that its password has come without a valid
/// code. Returns `false` if that has happened within a day.
pub(crate) fn mark_missing_code_reported(
    sql: &mut dyn HubLock,
    account: &str,
) -> Result<bool, Error> {
    let update = "UPDATE second_factor SET reported_ms = now_ms()
        WHERE account = $1 AND reported_ms <= now_ms() - $2";
    Ok(sql.execute(update, &[&account, &DAY])? > 0)
}
