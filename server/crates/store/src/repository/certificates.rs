//! Certificates that are obtained by ACME, and their renewal timers.
//!
//! Each certificate has a queue of its own for its timer, so a server never claims the renewal of
//! a certificate for which it is not configured.

use super::queue::{self, ClaimLimits, Lease, NewJob};
use super::{lock_hub, now_ms};
use crate::{Error, Sql};
use std::time::Duration;

const TIMER_KEY: &str = "renewal";
/// If a retry is overdue by this much, no server uses the certificate any more.
const ABANDONED_MS: i64 = 600_000;

/// The results of a certificate's orders.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CertificateState {
    /// The private key and the chain from the latest successful order.
    pub pem: Option<String>,
    /// Why the latest order has failed.
    pub error: Option<String>,
}

/// The exclusive right to order a certificate.
pub struct Renewal {
    pub lease: Lease,
    /// The number of orders since the last successful one, including this one.
    pub attempts: u32,
    /// The private key of the ACME account, as PEM.
    pub account_key: String,
}

/// Adds a certificate whose renewal is due at once, unless it exists. Clears the errors of all
/// others, which belong to earlier configurations.
pub fn register(sql: &mut dyn Sql, name: &str, account_key: &str) -> Result<(), Error> {
    lock_hub(sql)?;
    let clear = "UPDATE certificate SET error = NULL WHERE name <> $1";
    sql.execute(clear, &[&name])?;

    let insert = "INSERT INTO certificate (name, account_key) VALUES ($1, $2)
        ON CONFLICT (name) DO NOTHING";
    if sql.execute(insert, &[&name, &account_key])? > 0 {
        set_timer(sql, name, Duration::ZERO)?;
    }
    Ok(())
}

/// Returns the state of a certificate, which is empty before its first order.
pub fn state(sql: &mut dyn Sql, name: &str) -> Result<CertificateState, Error> {
    let select = "SELECT pem, error FROM certificate WHERE name = $1";
    let Some(row) = sql.query_opt(select, &[&name])? else {
        return Ok(CertificateState::default());
    };
    Ok(CertificateState {
        pem: row.get(0)?,
        error: row.get(1)?,
    })
}

/// Returns the number of orders since the last successful one, if the next one is due.
pub fn attempts_if_due(sql: &mut dyn Sql, name: &str) -> Result<Option<u32>, Error> {
    let Some(queue) = queue::find(sql, &queue_name(name))? else {
        return Ok(None);
    };
    let now_ms = now_ms(sql)?;
    let due = queue::get(sql, queue, TIMER_KEY)?.filter(|timer| timer.due_ms <= now_ms);
    Ok(due.map(|timer| timer.attempts))
}

/// Leases the renewal timer, if it is due.
pub fn claim(
    sql: &mut dyn Sql,
    name: &str,
    lease_duration: Duration,
) -> Result<Option<Renewal>, Error> {
    let limits = ClaimLimits {
        max_jobs: 1,
        max_bytes: 0,
        lease_duration,
    };
    let queue = queue::open(sql, &queue_name(name))?;
    let Some(timer) = queue::claim(sql, queue, limits)?.pop() else {
        return Ok(None);
    };

    let select = "SELECT account_key FROM certificate WHERE name = $1";
    Ok(Some(Renewal {
        lease: timer.lease,
        attempts: timer.attempts,
        account_key: sql.query_one(select, &[&name])?.get(0)?,
    }))
}

/// Stores the response to an HTTP-01 challenge, in place of the previous one.
pub fn set_challenge(
    sql: &mut dyn Sql,
    name: &str,
    token: &str,
    response: &str,
) -> Result<(), Error> {
    let update = "UPDATE certificate SET token = $2, key_authorization = $3 WHERE name = $1";
    sql.execute(update, &[&name, &token, &response]).map(drop)
}

/// Returns the response to the HTTP-01 challenge with this token.
pub fn challenge_response(sql: &mut dyn Sql, token: &str) -> Result<Option<String>, Error> {
    let select = "SELECT key_authorization FROM certificate WHERE token = $1";
    sql.query_opt(select, &[&token])?
        .map(|row| row.get(0))
        .transpose()
}

/// Stores a new key and chain, and makes their renewal due after `delay`. Needs no lease, because a
/// certificate that arrives late is as good as any.
pub fn record_success(
    sql: &mut dyn Sql,
    name: &str,
    pem: &str,
    delay: Duration,
) -> Result<(), Error> {
    set_timer(sql, name, delay)?;
    let update = "UPDATE certificate SET pem = $2, error = NULL, token = NULL WHERE name = $1";
    sql.execute(update, &[&name, &pem]).map(drop)
}

/// Stores why an order has failed, and makes the next one due after `delay`. Does nothing if the
/// lease is no longer valid.
pub fn record_failure(
    sql: &mut dyn Sql,
    name: &str,
    lease: Lease,
    error: &str,
    delay: Duration,
) -> Result<(), Error> {
    if queue::nack(sql, &[lease], delay)? == [true] {
        let update = "UPDATE certificate SET error = $2, retry_ms = now_ms() + $3, token = NULL
            WHERE name = $1";
        sql.execute(update, &[&name, &error, &(delay.as_millis() as i64)])?;
    }
    Ok(())
}

/// Returns the latest error of a certificate that the servers are still trying to obtain.
pub fn current_error(sql: &mut dyn Sql) -> Result<Option<String>, Error> {
    let select = "SELECT error FROM certificate
        WHERE error IS NOT NULL AND retry_ms > now_ms() - $1 ORDER BY name LIMIT 1";
    sql.query_opt(select, &[&ABANDONED_MS])?
        .map(|row| row.get(0))
        .transpose()
}

fn set_timer(sql: &mut dyn Sql, name: &str, delay: Duration) -> Result<(), Error> {
    let timer = NewJob {
        key: Some(TIMER_KEY),
        due_ms: Some(now_ms(sql)? + delay.as_millis() as i64),
        ..NewJob::default()
    };
    queue::set_timer(sql, &queue_name(name), timer)
}

fn queue_name(name: &str) -> String {
    format!("certificate {name}")
}
