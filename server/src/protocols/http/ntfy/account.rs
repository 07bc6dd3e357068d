//! What clients of ntfy ask about the server and about themselves before they publish or listen.

use super::super::problem::Problem;
use crate::operations::{Caller, Server};
use hubbub_hub::Stamp;
use hubbub_shared::reply::StatsReply;
use serde::{Deserialize, Serialize};
use serde_json::{json, Map, Value};

/// The answer to `GET /v1/health`, `version` or `account`.
pub fn describe(name: &str, caller: &Caller, server: &Server) -> Value {
    match name {
        "health" => match server.store.as_ref().and_then(|store| store.health()) {
            Some(store) => json!({"healthy": store.writable, "store": store}),
            None => json!({"healthy": true}),
        },
        "version" => json!({"version": env!("CARGO_PKG_VERSION"), "commit": "", "date": ""}),
        _ => {
            let account = caller.login.as_ref().and_then(|login| login.account());
            let role = match account {
                None => "anonymous",
                Some(_) if server.access.is_admin(caller.login.as_deref()) => "admin",
                Some(_) => "user",
            };
            let stats = ["messages", "emails", "calls", "reservations", "attachment_total_size"];
            let stats = stats.iter().flat_map(|name| [(*name).to_owned(), format!("{name}_remaining")]);
            let stats: Map<_, _> = stats.map(|name| (name, 0.into())).collect();
            json!({"username": account.unwrap_or("*"), "role": role, "stats": stats})
        }
    }
}

/// The hub's counters, and the two that clients of ntfy know.
#[derive(Serialize)]
pub struct Stats {
    #[serde(flatten)]
    all: StatsReply,
    messages: u64,
    messages_rate: f64,
}

impl From<StatsReply> for Stats {
    fn from(all: StatsReply) -> Stats {
        Stats {
            messages: all.messages_in,
            messages_rate: all.messages_in as f64 / all.uptime_s.max(1.0),
            all,
        }
    }
}

/// The token that a client wants for its own account.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Wanted {
    label: Option<String>,
    /// When it ends, in Unix seconds; 0 for never.
    expires: Option<i64>,
}

/// The arguments of the command `token` for `POST /v1/account/token`.
pub fn token(caller: &Caller, body: &[u8]) -> Result<String, Problem> {
    let account = caller.login.as_ref().and_then(|login| login.account());
    let account =
        account.ok_or_else(|| Problem::new(40101, "only an account can have tokens: log in first"))?;
    let wanted: Wanted = serde_json::from_slice(body)
        .map_err(|error| Problem::new(40024, format!("the body does not describe a token: {error}")))?;
    let mut arguments = json!({"action": "create", "of": account, "label": wanted.label.unwrap_or_default()});
    if let Some(seconds) = wanted.expires.filter(|seconds| *seconds != 0) {
        arguments["expires"] = Stamp::of(seconds.saturating_mul(1000)).to_string().into();
    }
    Ok(arguments.to_string())
}
