//! Imports the MQTT state of earlier versions from the `access` table, where its keys start with
//! `value/mqtt/`. A row whose `entry` is `NULL` represents a deletion.

use hubbub_hub::quota::Tenant;
use hubbub_hub::{AccountId, Credential, Principal};
use hubbub_shared::message::Message;
use hubbub_store::repository::mqtt::retained::{self, Retained};
use hubbub_store::repository::mqtt::session_queue::{self, Writes};
use hubbub_store::repository::mqtt::sessions::{
    self, AttachRequest, Change, Identity, SessionId, Subscription,
};
use hubbub_store::repository::queue::NewJob;
use hubbub_store::{Error, Row, Transaction};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A stored value and the tenant whose quota it was charged to.
#[derive(Deserialize)]
struct Charged<T> {
    quota: Option<String>,
    #[serde(flatten)]
    value: T,
}

impl<T> Charged<T> {
    fn owner(&self) -> String {
        self.quota
            .clone()
            .unwrap_or_else(|| Tenant::default().to_string())
    }
}

pub(super) fn import_retained(sql: &mut dyn Transaction) -> Result<(), Error> {
    for row in take_rows(sql, "value/mqtt/retained/")? {
        let channel = row.get::<&str>(0)?;
        let at_ms = row.get(1)?;
        let message = row
            .get::<Option<&str>>(2)?
            .and_then(parse::<Charged<Message<'_>>>)
            .map(|stored| {
                let expires_ms = stored
                    .value
                    .headers
                    .get("mqtt-expires")
                    .and_then(|at_ms| at_ms.parse().ok());
                Retained {
                    owner: stored.owner(),
                    expires_ms,
                    message: stored.value,
                }
            });
        retained::import(sql, channel, message.as_ref(), at_ms)?;
    }
    Ok(())
}

/// A session in the format of earlier versions.
#[derive(Deserialize)]
struct Session {
    name: String,
    #[serde(alias = "login")]
    principal: StoredPrincipal,
    /// The time of the last disconnect, in Unix milliseconds, or `None` if the client was
    /// connected.
    left_ms: Option<i64>,
    expiry_s: u32,
    filters: Vec<Filter>,
    /// The QoS 2 packet ids that the client has not yet released.
    received: Vec<u16>,
    will: Option<Value>,
}

/// A principal. The oldest records store an account name and a token id instead.
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredPrincipal {
    Current(Principal),
    Legacy(Option<String>, Option<String>),
}

impl From<StoredPrincipal> for Principal {
    fn from(stored: StoredPrincipal) -> Principal {
        match stored {
            StoredPrincipal::Current(principal) => principal,
            StoredPrincipal::Legacy(None, None) => Principal::Anonymous,
            StoredPrincipal::Legacy(None, Some(_)) => Principal::Operator,
            StoredPrincipal::Legacy(Some(name), token) => {
                let credential =
                    token.map_or(Credential::Password(0), |id| Credential::Token(id.into()));
                Principal::Account(
                    AccountId {
                        name: name.into(),
                        serial: 0,
                    },
                    credential,
                )
            }
        }
    }
}

#[derive(Deserialize)]
struct Filter {
    text: String,
    options: u16,
    id: u32,
    number: u64,
    lacks_retained: bool,
}

/// A queued message in the format of earlier versions.
#[derive(Deserialize)]
struct QueuedMessage {
    delivery: Value,
    message: Option<(String, Message<'static>)>,
    is_released: bool,
}

/// Imports sessions and their queues. If a session already exists, only its queued messages are
/// imported.
pub(super) fn import_sessions(sql: &mut dyn Transaction) -> Result<(), Error> {
    for row in take_rows(sql, "value/mqtt/session/")? {
        let key: &str = row.get(0)?;
        let at_ms: i64 = row.get(1)?;
        match (row.get::<Option<&str>>(2)?, sessions::find(sql, key)?) {
            (Some(json), None) => {
                parse(json).map_or(Ok(()), |session| import_session(sql, key, session))?
            }
            (None, Some((fence, Some(left_ms)))) if left_ms < at_ms => {
                sessions::delete(sql, fence.session)?;
            }
            _ => {}
        }
    }

    let mut entries = take_rows(sql, "value/mqtt/queue/")?;
    // The keys are SESSION/MESSAGE/SUBSCRIPTION, and message ids sort by time.
    entries.sort_by(|a, b| a.get::<&str>(0).ok().cmp(&b.get::<&str>(0).ok()));
    for row in entries {
        let Some((key, job_key)) = row.get::<&str>(0)?.split_once('/') else {
            continue;
        };
        if let Some((fence, _)) = sessions::find(sql, key)? {
            import_queued_message(
                sql,
                fence.session,
                job_key,
                row.get::<Option<&str>>(2)?.and_then(parse),
            )?;
        }
    }
    // Discard the remaining `value/` rows, which hold addresses that earlier versions stored for
    // the NATS protocol.
    take_rows(sql, "value/").map(drop)
}

fn import_session(
    sql: &mut dyn Transaction,
    key: &str,
    stored: Charged<Session>,
) -> Result<(), Error> {
    let owner = stored.owner();
    let Session {
        name,
        principal,
        left_ms,
        expiry_s,
        filters,
        received,
        will,
    } = stored.value;
    let principal = json!(Principal::from(principal));
    // Drop the will message of a client that was still connected when its server stopped, because
    // the client itself did not fail.
    let will = will.filter(|_| left_ms.is_some()).map(|will| {
        let delay_s = will["delay_s"].as_u64().unwrap_or_default() as u32;
        (
            delay_s,
            json!({ "will": will, "name": name, "principal": principal, "owner": owner })
                .to_string(),
        )
    });
    let principal = principal.to_string();
    let identity = Identity {
        key: key.to_owned(),
        name,
        principal,
        owner,
        expiry_s,
        ..Identity::default()
    };
    let attached = sessions::attach(
        sql,
        &AttachRequest {
            identity,
            expected: None,
            is_clean: true,
            discard_if_expired: false,
        },
    )?;
    let Some(fence) = attached.and_then(|attached| attached.fence) else {
        return Ok(());
    };

    let subscriptions = filters.into_iter().map(|filter| {
        Change::Subscribe(Subscription {
            number: filter.number,
            filter: filter.text,
            options: filter.options,
            identifier: filter.id,
            lacks_retained: filter.lacks_retained,
        })
    });
    let changes = subscriptions.chain(received.into_iter().map(Change::Receive));
    sessions::apply(
        sql,
        fence,
        &changes
            .chain([Change::Detach { expiry_s, will }])
            .collect::<Vec<_>>(),
    )?;
    // `Detach` recorded the current time. Move it back to when the client actually disconnected.
    if let (Some(left_ms), Some((_, Some(now_ms)))) = (left_ms, sessions::find(sql, key)?) {
        sessions::backdate(sql, fence.session, key, (now_ms - left_ms).max(0))?;
    }
    Ok(())
}

/// Replaces or deletes one queued message.
fn import_queued_message(
    sql: &mut dyn Transaction,
    session: SessionId,
    key: &str,
    entry: Option<QueuedMessage>,
) -> Result<(), Error> {
    let mut write = |writes: Writes<'_>| {
        session_queue::write(sql, &BTreeMap::from([(session, writes)]), |_, _, _| true).map(drop)
    };
    write(Writes {
        remove: vec![key.to_owned()],
        ..Writes::default()
    })?;
    let Some(QueuedMessage {
        delivery,
        message,
        is_released,
    }) = entry
    else {
        return Ok(());
    };

    let channel = message.as_ref().map(|(channel, _)| channel.as_str());
    let message = message.as_ref().map(|(_, message)| message);
    let (headers, reply) = message
        .map(|message| (message.headers.as_json(), message.reply.as_deref()))
        .unwrap_or_default();
    let metadata = json!({
        "delivery": delivery,
        "is_released": is_released,
        "headers": headers,
        "reply": reply,
    });
    let metadata = metadata.to_string();
    let payload = message.map(Message::to_bytes).unwrap_or_default();
    let job = NewJob {
        key: Some(key),
        channel,
        metadata: &metadata,
        payload: &payload,
        ..NewJob::default()
    };
    write(Writes {
        add: vec![job],
        ..Writes::default()
    })
}

/// Deletes the rows whose key starts with `prefix`, and returns the key suffix, timestamp and entry
/// of each.
fn take_rows(sql: &mut dyn Transaction, prefix: &str) -> Result<Vec<Row>, Error> {
    let delete = "DELETE FROM access WHERE substr(key, 1, length(CAST($1 AS TEXT))) = $1
        RETURNING substr(key, length(CAST($1 AS TEXT)) + 1), at_ms, entry";
    sql.query(delete, &[&prefix])
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Option<T> {
    serde_json::from_str(json)
        .inspect_err(|error| log::warn!("dropped unreadable MQTT state: {error}"))
        .ok()
}
