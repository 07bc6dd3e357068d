//! Certificates that are obtained by ACME, and their renewal timers.
//!
//! Each certificate has a queue of its own for its timer, so a server never claims the renewal of
//! a certificate for which it is not configured.

use hubbub_shared::Timestamp;
use hubbub_shared::token_bucket::{Rate, TokenBucket};
use hubbub_store::queue::{self, ClaimLimits, Lease, NewJob};
use hubbub_store::{Error, Sql, SqlExt, Transaction, now};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use std::time::Duration;

const TIMER_KEY: &str = "renewal";
/// If a retry is overdue by this much, no server uses the certificate any more.
const ABANDONED_MS: i64 = 600_000;
/// The rate of failed validations that Let's Encrypt allows.
const ORDER_RATE: Rate = Rate {
    burst: 5,
    interval: Duration::from_secs(12 * 60),
};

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

/// Adds a certificate whose renewal is due at once, or ends the backoff of an existing one. Clears
/// the errors of all others, which belong to earlier configurations.
pub fn register(sql: &mut dyn Transaction, name: &str, account_key: &str) -> Result<(), Error> {
    let sql = sql.lock_hub()?;
    let clear = "UPDATE certificate SET error = NULL WHERE name <> $1";
    sql.execute(clear, &[&name])?;

    let insert = "INSERT INTO certificate (name, account_key) VALUES ($1, $2)
        ON CONFLICT (name) DO NOTHING";
    if sql.execute(insert, &[&name, &account_key])? > 0 {
        set_timer(sql, name, Duration::ZERO)?;
    } else if state(sql, name)?.error.is_some() {
        let queue = queue::open(sql, &queue_name(name))?;
        queue::expedite(sql, queue, TIMER_KEY, 0)?;
    }
    Ok(())
}

/// Generates the private key of an ACME account, as PEM.
pub(crate) fn new_account_key() -> String {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
    key.expect("P-256 keys can be generated").serialize_pem()
}

/// Returns the names of the certificates that an authority has issued.
pub fn issued(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    sql.query("SELECT name FROM certificate WHERE pem IS NOT NULL", &[])
}

/// Gives a certificate a new ACME account, and makes its renewal due, which also replaces its key.
pub fn replace_keys(sql: &mut dyn Sql, name: &str) -> Result<(), Error> {
    let update = "UPDATE certificate SET account_key = $2 WHERE name = $1";
    sql.execute(update, &[&name, &new_account_key()])?;
    set_timer(sql, name, Duration::ZERO)
}

/// Returns the state of a certificate, which is empty before its first order.
pub fn state(sql: &mut dyn Sql, name: &str) -> Result<CertificateState, Error> {
    let select = "SELECT pem, error FROM certificate WHERE name = $1";
    let (pem, error) = sql.query_opt(select, &[&name])?.unwrap_or_default();
    Ok(CertificateState { pem, error })
}

/// Returns the time until the next order is due and allowed, or zero while one is in progress.
pub fn idle_time(sql: &mut dyn Sql, name: &str) -> Result<Duration, Error> {
    let Some(queue) = queue::find(sql, &queue_name(name))? else {
        return Ok(Duration::ZERO);
    };
    match queue::get(sql, queue, TIMER_KEY)? {
        Some(timer) if !timer.is_leased => {
            Ok(time_until(sql, timer.due_at)?.max(time_until_allowed(sql, name)?))
        }
        _ => Ok(Duration::ZERO),
    }
}

/// Returns the time until the rate limits allow an order.
pub fn time_until_allowed(sql: &mut dyn Sql, name: &str) -> Result<Duration, Error> {
    let select = "SELECT allowed_ms FROM certificate WHERE name = $1";
    match sql.query_opt(select, &[&name])? {
        Some(allowed_at) => time_until(sql, allowed_at),
        None => Ok(Duration::ZERO),
    }
}

/// Allows no further order for at least `delay`, unless the current one succeeds.
pub fn hold(sql: &mut dyn Sql, name: &str, delay: Duration) -> Result<(), Error> {
    let until = now(sql)? + delay;
    let update = "UPDATE certificate SET allowed_ms = $2 WHERE name = $1 AND allowed_ms < $2";
    sql.execute(update, &[&name, &until]).map(drop)
}

/// Leases the renewal timer if an order is due and allowed, and counts it toward the rate limit.
pub fn claim(
    sql: &mut dyn Sql,
    name: &str,
    lease_duration: Duration,
) -> Result<Option<Renewal>, Error> {
    if !time_until_allowed(sql, name)?.is_zero() {
        return Ok(None);
    }
    let limits = ClaimLimits {
        max_jobs: 1,
        max_bytes: 0,
        lease_duration,
    };
    let queue = queue::open(sql, &queue_name(name))?;
    let Some(timer) = queue::claim(sql, queue, limits)?.pop() else {
        return Ok(None);
    };

    let select = "SELECT account_key, allowed_ms FROM certificate WHERE name = $1";
    let (account_key, allowed_at) = sql.query_one(select, &[&name])?;
    let allowed_at = count_order(allowed_at, now(sql)?);
    let update = "UPDATE certificate SET allowed_ms = $2 WHERE name = $1";
    sql.execute(update, &[&name, &allowed_at])?;
    Ok(Some(Renewal {
        lease: timer.lease,
        attempts: timer.attempts,
        account_key,
    }))
}

/// Takes a token for an order, and returns the new `allowed_ms`: the time from which the bucket has
/// a token.
fn count_order(allowed_at: Timestamp, now: Timestamp) -> Timestamp {
    let tolerance = ORDER_RATE.interval * (ORDER_RATE.burst - 1);
    let mut bucket = TokenBucket::new(allowed_at + tolerance);
    bucket.take(ORDER_RATE, now);
    bucket.full_at - tolerance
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
    sql.query_opt(select, &[&token])
}

/// Stores a new key and chain, and makes their renewal due after `delay`. Needs no lease, because a
/// certificate is valid even if the lease of its order has expired.
pub fn record_success(
    sql: &mut dyn Sql,
    name: &str,
    pem: &str,
    delay: Duration,
) -> Result<(), Error> {
    set_timer(sql, name, delay)?;
    let update = "UPDATE certificate SET pem = $2, error = NULL, token = NULL, allowed_ms = 0
        WHERE name = $1";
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
        sql.execute(update, &[&name, &error, &delay])?;
    }
    Ok(())
}

/// Returns the latest error of a certificate that the servers are still trying to obtain.
pub fn current_error(sql: &mut dyn Sql) -> Result<Option<String>, Error> {
    let select = "SELECT error FROM certificate
        WHERE error IS NOT NULL AND retry_ms > now_ms() - $1 ORDER BY name LIMIT 1";
    sql.query_opt(select, &[&ABANDONED_MS])
}

fn time_until(sql: &mut dyn Sql, at: Timestamp) -> Result<Duration, Error> {
    Ok(at.since(now(sql)?))
}

fn set_timer(sql: &mut dyn Sql, name: &str, delay: Duration) -> Result<(), Error> {
    let timer = NewJob {
        key: Some(TIMER_KEY),
        due_at: Some(now(sql)? + delay),
        ..NewJob::default()
    };
    queue::set_timer(sql, &queue_name(name), timer)
}

fn queue_name(name: &str) -> String {
    format!("certificate {name}")
}
