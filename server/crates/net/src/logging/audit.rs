//! Audit logging of logins, and of changes to access and paging. Secrets are never logged.

use hubbub_broker::{Client, Credential, LogLimit, Principal};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::LazyLock;

/// The length of the window in which each rate limiter below counts log lines, in seconds.
const BURST_SECS: u32 = 60;

/// The rate limiters for logging failed logins, keyed by login method and by whether the attempt
/// was throttled. They are separate so that a flood of one kind of failure cannot keep password
/// guesses out of the log.
static LIMITS: Mutex<BTreeMap<(&str, bool), LogLimit>> = Mutex::new(BTreeMap::new());

/// Login counters, labeled by `method` and `result`.
pub static LOGINS: LazyLock<Family<[(&str, &str); 2], Counter>> = LazyLock::new(Family::default);

/// Counts a successful login. `method` is `password`, `token` or `certificate`.
pub fn login_succeeded(method: &'static str) {
    LOGINS
        .get_or_create(&[("method", method), ("result", "accepted")])
        .inc();
}

/// Logs that the password of `account` is used from the client's address for the first time since
/// the server has started.
pub fn first_password_use(client: &Client, account: &str) {
    log::info!(
        addr:% = client.ip(),
        account,
        protocol = client.format().name;
        "password used from a new address"
    );
}

/// Counts a failed login and logs it, subject to a rate limit. `method` is `password`, `token`,
/// `code`, `certificate`, `invitation` or `url`.
pub fn login_failed(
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
        .try_acquire(clock::now())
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

/// The author of a change. An account is identified by its account name, never by the name of its
/// connection, which the client chooses.
#[derive(Clone)]
pub struct Actor {
    /// The identity in the audit log: an account name, an e-mail address, or a role that starts
    /// with `$`.
    pub id: String,
    /// The name that lists show as the author of the change.
    pub name: String,
    /// The principal whose permissions allow the change.
    pub principal: Principal,
    /// What has proved the identity, such as `password`, `token/ID` or `link`, or else `-`.
    pub credential: Cow<'static, str>,
    /// The client's address. Deferred work, such as a scheduled message, has none.
    pub addr: Option<IpAddr>,
}

impl Actor {
    /// Identifies a principal. `client_name` is used only if it is anonymous.
    pub fn new(principal: &Principal, client_name: &str, addr: Option<IpAddr>) -> Actor {
        let (id, name) = match principal {
            Principal::Account(account, _) => (&*account.name, principal.to_string()),
            Principal::Operator => ("$operator", principal.to_string()),
            Principal::Anonymous => ("$anonymous", client_name.to_owned()),
        };
        let credential = match principal {
            Principal::Account(_, Credential::Password(_)) => "password".into(),
            Principal::Account(_, Credential::Token(id)) => format!("token/{id}").into(),
            Principal::Account(_, Credential::External) => "certificate".into(),
            Principal::Operator => "operator.token".into(),
            Principal::Anonymous => "-".into(),
        };
        Actor {
            id: id.to_owned(),
            credential,
            name,
            principal: principal.clone(),
            addr,
        }
    }

    /// Writes a change to the audit log. Not rate-limited.
    ///
    /// Call it from the task that commits the change. The code that replies to a command does not
    /// run if the client has disconnected.
    pub fn log(&self, object: &str, change: &str) {
        let addr = self.addr.map(|addr| addr.to_string());
        log::info!(
            by = self.id.as_str(),
            addr = addr.as_deref().unwrap_or("-"),
            object,
            change,
            credential = &*self.credential;
            "access changed"
        );
    }
}
