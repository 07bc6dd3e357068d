//! Audit logging of failed logins and access control changes. Secrets are never logged.

use hubbub_hub::{Client, LogLimit, Principal};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Instant;

/// The length of the window in which each rate limiter below counts log lines, in seconds.
const BURST_SECS: u32 = 60;

/// The rate limiters for logging failed logins, keyed by login method and by whether the attempt
/// was throttled. They are separate so that a flood of one kind of failure cannot keep password
/// guesses out of the log.
static LIMITS: Mutex<BTreeMap<(&str, bool), LogLimit>> = Mutex::new(BTreeMap::new());

/// Login counters, labeled by `method` and `result`.
pub(crate) static LOGINS: LazyLock<Family<[(&str, &str); 2], Counter>> =
    LazyLock::new(Family::default);

/// Counts a successful login. `method` is `password`, `token` or `certificate`.
pub(crate) fn login_succeeded(method: &'static str) {
    LOGINS
        .get_or_create(&[("method", method), ("result", "accepted")])
        .inc();
}

/// Counts a failed login and logs it, subject to a rate limit. `method` is `password`, `token`,
/// `certificate` or `invitation`.
pub(crate) fn login_failed(
    client: &Client,
    method: &'static str,
    account: Option<&str>,
    error: &ProtocolError,
) {
    let is_throttled = error.code == Code::RateLimited;
    let result = if is_throttled { "throttled" } else { "refused" };
    LOGINS
        .get_or_create(&[("method", method), ("result", result)])
        .inc();

    let Some(suppressed) = LIMITS
        .lock()
        .entry((method, is_throttled))
        .or_insert_with(|| LogLimit::with_burst(BURST_SECS))
        .try_acquire(Instant::now())
    else {
        return;
    };
    log::warn!(
        addr:% = client.ip(),
        account = account.unwrap_or("-"),
        method,
        protocol = client.format().name,
        reason:% = error,
        suppressed;
        "login failed"
    );
}

/// Logs an access control change made by `client`, such as editing an account, token, rule or ban,
/// or closing a connection. Not rate-limited.
pub(crate) fn access_changed(client: &Client, object: &str, change: &str) {
    let principal = client.principal();
    let by = match &principal {
        Principal::Account(account, _) => &*account.name,
        Principal::Operator => "$operator",
        Principal::Anonymous => "$anonymous",
    };
    log::info!(
        by,
        addr:% = client.ip(),
        object,
        change;
        "access changed"
    );
}
