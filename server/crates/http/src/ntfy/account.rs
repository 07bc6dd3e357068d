//! Response types of ntfy's account and server information endpoints.

use crate::error::HttpError;
use hubbub_app::{Caller, Server};
use hubbub_broker::Rfc3339;
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::reply::{StatsReply, StoreInfo};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The health of the server.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Health {
    /// Whether the server accepts durable messages and alerts.
    healthy: bool,
    /// The state of the database. Omitted if the database is SQLite and is working normally.
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreInfo>,
}

impl Health {
    pub(crate) fn new(server: &Server) -> Health {
        Health {
            healthy: server.is_database_healthy(),
            store: server.store.health(),
        }
    }
}

/// The result of a health check.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CheckResult {
    /// Whether the check has passed.
    pub healthy: bool,
    /// Why it has failed. Omitted if it has passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
}

/// The version of the server.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Version")]
pub(crate) struct VersionResponse {
    /// The Hubbub version.
    version: &'static str,
    /// Always empty. Required by ntfy clients.
    commit: &'static str,
    /// Always empty. Required by ntfy clients.
    date: &'static str,
}

/// The version of this build.
pub(crate) const VERSION: VersionResponse = VersionResponse {
    version: env!("CARGO_PKG_VERSION"),
    commit: "",
    date: "",
};

/// The caller's account.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Account")]
pub(crate) struct AccountResponse<'a> {
    /// The account name, or `*` for an anonymous caller.
    username: &'a str,
    /// `anonymous`, `user` or `admin`.
    role: &'static str,
    /// Usage counters required by ntfy clients. Always 0.
    stats: BTreeMap<String, u64>,
}

impl<'a> AccountResponse<'a> {
    /// Describes the account that `caller` is logged in to.
    pub(crate) fn new(caller: &'a Caller, server: &Server) -> Self {
        let account = caller.login.as_ref().and_then(|login| login.account());
        let role = match account {
            None => "anonymous",
            Some(_) if server.access.is_admin(caller.login.as_deref()) => "admin",
            Some(_) => "user",
        };
        let stats = [
            "messages",
            "emails",
            "calls",
            "reservations",
            "attachment_total_size",
        ];
        let stats = stats
            .iter()
            .flat_map(|name| [((*name).to_owned(), 0), (format!("{name}_remaining"), 0)]);
        AccountResponse {
            username: account.unwrap_or("*"),
            role,
            stats: stats.collect(),
        }
    }
}

/// The result of a successful permission check.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Authorized {
    /// Always true.
    pub success: bool,
}

/// The reply to `stats`, extended with the two counters of ntfy's API.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Stats {
    #[serde(flatten)]
    stats: StatsReply,
    /// An alias of `messages_in`.
    messages: u64,
    /// The mean number of messages per second since the server started.
    messages_rate: f64,
}

impl From<StatsReply> for Stats {
    fn from(stats: StatsReply) -> Stats {
        Stats {
            messages: stats.messages_in,
            messages_rate: stats.messages_in as f64 / stats.uptime_s.max(1.0),
            stats,
        }
    }
}

/// The body of `POST /v1/account/token`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenRequest {
    label: Option<String>,
    /// The expiry time in Unix seconds, or 0 for no expiry.
    expires: Option<i64>,
}

/// Converts the body of `POST /v1/account/token` to the JSON arguments of the `token` command.
pub(crate) fn token_arguments(caller: &Caller, body: &[u8]) -> Result<String, HttpError> {
    let account = caller.login.as_ref().and_then(|login| login.account());
    let account = account.ok_or_else(|| {
        HttpError::new(40101, "creating a token requires an account; log in first")
    })?;
    let request: Option<TokenRequest> = if body.trim_ascii().is_empty() {
        None
    } else {
        serde_json::from_slice(body)
            .map_err(|error| HttpError::new(40024, format!("invalid token request: {error}")))?
    };
    let request = request.unwrap_or_default();

    // `of` is the account that will own the token.
    let mut arguments =
        json!({"action": "create", "of": account, "label": request.label.unwrap_or_default()});
    if let Some(seconds) = request.expires.filter(|seconds| *seconds != 0) {
        let expires_at = Timestamp::from_unix_ms(seconds.saturating_mul(1000));
        arguments["expires"] = Rfc3339::new(expires_at).to_string().into();
    }
    Ok(arguments.to_string())
}
