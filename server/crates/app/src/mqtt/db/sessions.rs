//! Persistent MQTT sessions: subscriptions, QoS 2 state and timers. Their messages are in
//! [`super::session_queue`].
//!
//! Each connection gets a fencing token, which invalidates the writes of earlier connections.

use super::{redeliveries, session_queue};
use hubbub_shared::Timestamp;
use hubbub_shared::principal::Principal;
use hubbub_shared::tenant::Tenant;
use hubbub_store::feed::{self, FeedChanges, FeedCursor, FeedVersion};
use hubbub_store::queue::{self, NewJob, QueueId};
use hubbub_store::{Error, FromRow, HubLock, Param, Reader, Row, Sql, SqlExt, Transaction};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};

pub(crate) const FEED: &str = "sessions";
/// A version lower than that of any subscription.
const ALL_VERSIONS: i64 = -1;
/// The queue of session expiry timers. Pass its jobs to [`expire`].
pub const EXPIRIES: &str = "mqtt/timers";
/// The queue of timers for delayed will messages. Each job's metadata is the will message.
pub const WILLS: &str = "mqtt/wills";
/// The quota bytes charged for each QoS 2 packet id that a client has not yet released. Estimates
/// the size of its row and index entry.
pub const PACKET_BYTES: usize = 32;

/// The id of a session and of its queue. It is never reused.
pub type SessionId = QueueId;

/// A connection's exclusive write access to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    pub session: SessionId,
    /// The fencing token.
    pub token: i64,
}

/// The client that a session belongs to, and its connection parameters.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MqttIdentity {
    /// Identifies the session: a hash of the account and the client id.
    pub key: String,
    pub client_id: String,
    /// The client's name in the hub.
    pub name: String,
    /// The principal of the latest connection.
    pub principal: Principal,
    /// The tenant that the session is charged to.
    pub owner: Tenant,
    /// The size of the will message and the QoS 2 packet ids, which counts toward the tenant's
    /// quota.
    pub extra_bytes: usize,
    /// The server that the client is connected to, if any. It is identified by its origin, a name
    /// that is unique to each start of a server.
    pub connected_server: Option<String>,
    /// The session expiry interval, in seconds.
    pub expiry_s: u32,
}

/// A stored session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SessionRow {
    /// The session's id and current fencing token.
    pub fence: Fence,
    /// The feed version of the latest change.
    pub version: i64,
    pub identity: MqttIdentity,
    /// The time of the last disconnect.
    #[serde(rename = "disconnected_ms")]
    pub disconnected_at: Option<Timestamp>,
    /// The number of undelivered messages.
    pub queued: u64,
    /// The subscriptions, ordered by number.
    pub subscriptions: Vec<SubscriptionRow>,
}

/// A session's entry in the change feed.
#[derive(Debug)]
pub struct SessionUpdate {
    pub session: SessionRow,
    /// The numbers of the deleted subscriptions, to be applied first. If this is `Some`, `session`
    /// contains only new and changed subscriptions.
    pub unsubscribed: Option<Vec<u64>>,
}

/// A subscription of a session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SubscriptionRow {
    /// Identifies the subscription within its session.
    pub number: u64,
    /// The topic filter.
    pub filter: String,
    /// The subscription options byte (MQTT 5.0 §3.8.3.1).
    pub options: u16,
    /// The subscription identifier, or 0.
    pub identifier: u32,
    /// Whether some of the retained messages that match the filter have yet to be sent.
    pub retained_pending: bool,
}

/// A modification of a session.
#[derive(Debug, Clone)]
pub enum Mutation {
    /// Adds or replaces a subscription.
    Subscribe(SubscriptionRow),
    /// Deletes the subscription with this number.
    Unsubscribe(u64),
    /// Records that the retained messages of all subscriptions have been sent.
    RetainedSent,
    /// Records the packet id of a received QoS 2 message.
    Receive(u16),
    /// Releases a QoS 2 packet id.
    Release(u16),
    /// Records a disconnect, and starts the timers for the session's expiry and its will message.
    Detach {
        /// The seconds until the session expires. 0 deletes it immediately.
        expiry_s: u32,
        /// The delay in seconds and the serialized will message, to be queued in [`WILLS`].
        will: Option<(u32, String)>,
    },
    /// Reverts a [`Mutation::Detach`] made by a peer that wrongly considered this server dead.
    /// Contains the value to restore in [`MqttIdentity::connected_server`].
    Reattach(String),
    /// Deletes the session.
    Delete,
}

impl Mutation {
    /// Returns `true` if the change affects state that servers cache. Packet ids are not cached, so
    /// each step of a QoS 2 exchange writes only one small row.
    pub fn affects_cache(&self) -> bool {
        !matches!(
            self,
            Self::Receive(_) | Self::Release(_) | Self::RetainedSent
        )
    }

    /// Returns the packet id that the change records or releases, and `true` if it records it.
    pub fn packet_id(&self) -> Option<(u16, bool)> {
        match *self {
            Self::Receive(packet) => Some((packet, true)),
            Self::Release(packet) => Some((packet, false)),
            _ => None,
        }
    }

    /// Returns `true` if the change deletes the session.
    pub fn is_deletion(&self) -> bool {
        matches!(self, Self::Detach { expiry_s: 0, .. } | Self::Delete)
    }
}

/// A connection's request to take over or create a session.
#[derive(Debug, Clone)]
pub struct AttachRequest {
    /// The identity of the new connection.
    pub identity: MqttIdentity,
    /// The stored session that the caller last saw, for optimistic concurrency control.
    pub expected: Option<Fence>,
    /// Whether to discard the stored session.
    pub is_clean: bool,
    /// Whether to also discard the stored session if its expiry interval has elapsed.
    pub discard_if_expired: bool,
}

/// The result of [`attach`].
#[derive(Debug, Default)]
pub struct AttachOutcome {
    /// The new fencing token, or `None` if the connection needs no stored session.
    pub fence: Option<Fence>,
    /// Whether an earlier session was resumed.
    pub is_resumed: bool,
    /// The session's subscriptions, ordered by number.
    pub subscriptions: Vec<SubscriptionRow>,
    /// The session's unreleased QoS 2 packet ids.
    pub received: Vec<u16>,
    /// The delayed will message of a discarded session, which the caller must publish.
    pub will: Option<String>,
}

/// Creates, resumes or discards a session for a new connection. Returns `None` if the stored
/// session does not match `request.expected`.
pub fn attach(
    sql: &mut dyn Transaction,
    request: &AttachRequest,
) -> Result<Option<AttachOutcome>, Error> {
    let sql = sql.lock_hub()?;
    let version = feed::advance(sql, FEED)?;
    let identity = &request.identity;
    let select = "SELECT id, token, coalesce(disconnected_ms + 1000 * expiry_s <= now_ms(), false)
        FROM mqtt_session WHERE key = $1";
    let (stored, is_expired) = sql
        .query_opt::<(Fence, bool)>(select, &[&identity.key])?
        .unzip();
    if stored.is_some() && stored != request.expected {
        return Ok(None);
    }

    let starts_fresh = request.is_clean
        || stored.is_none()
        || is_expired == Some(true) && request.discard_if_expired;
    let wills = queue::open(sql, WILLS)?;
    let will = queue::get(sql, wills, &identity.key)?;
    queue::cancel(sql, wills, &identity.key)?;
    let mut outcome = AttachOutcome::default();
    if starts_fresh {
        outcome.will = will.map(|job| job.metadata);
    }

    let id = match stored {
        Some(Fence { session, .. }) if !starts_fresh => {
            cancel_expiry(sql, session)?;
            let select =
                "SELECT number, filter, options, identifier, retained_pending FROM mqtt_subscription
                WHERE session = $1 ORDER BY number";
            outcome.subscriptions = sql.query(select, &[&session])?;
            let select = "SELECT packet FROM mqtt_received WHERE session = $1";
            outcome.received = sql.query(select, &[&session])?;
            outcome.is_resumed = true;
            session_queue::recount(sql, session, &identity.owner.to_string())?;
            session
        }
        _ => {
            if let Some(old) = stored {
                remove(sql, version, old.session)?;
            }
            if identity.expiry_s == 0 {
                return Ok(Some(outcome));
            }
            queue::open(sql, &format!("mqtt/session/{}", identity.key))?
        }
    };

    let upsert = "INSERT INTO mqtt_session (id, key, version, token, client_id, name,
            principal, owner, extra_bytes, connected_server, expiry_s)
        VALUES ($1, $2, $3, $3, $4, $5, $6, $7, $8, $9, $10)
        ON CONFLICT (id) DO UPDATE
        SET version = $3, token = $3, client_id = $4, name = $5, principal = $6, owner = $7,
            extra_bytes = $8, connected_server = $9, expiry_s = $10, disconnected_ms = NULL";
    let extra_bytes = identity.extra_bytes + PACKET_BYTES * outcome.received.len();
    let number = version.number;
    sql.execute(
        upsert,
        &[
            &id,
            &identity.key,
            &number,
            &identity.client_id,
            &identity.name,
            &identity.principal.to_json(),
            &identity.owner.to_string(),
            &extra_bytes,
            &identity.connected_server,
            &identity.expiry_s,
        ],
    )?;
    outcome.fence = Some(Fence {
        session: id,
        token: number,
    });
    Ok(Some(outcome))
}

/// Applies changes in order. Returns `false`, without changing anything, if the token is stale or
/// the session no longer exists.
pub fn apply(sql: &mut dyn Transaction, fence: Fence, changes: &[Mutation]) -> Result<bool, Error> {
    let sql = sql.lock_hub()?;
    let id = fence.session;
    let select = "SELECT key FROM mqtt_session WHERE id = $1 AND token = $2";
    let Some(key) = sql.query_opt::<String>(select, &[&id, &fence.token])? else {
        return Ok(false);
    };

    let mut version = None;
    if changes.iter().any(Mutation::affects_cache) {
        let next = feed::advance(sql, FEED)?;
        version = Some(next);
        let update = "UPDATE mqtt_session SET version = $2 WHERE id = $1";
        sql.execute(update, &[&id, &next.number])?;
        let unsubscribed = changes.iter().filter_map(|change| match change {
            Mutation::Unsubscribe(number) => Some((format!("{key}/{number}"), next.now)),
            _ => None,
        });
        next.log_deletions(sql, &Vec::from_iter(unsubscribed))?;
    }

    write_packet_ids(sql, &[(fence, changes)])?;
    for change in changes {
        match change {
            Mutation::Subscribe(subscription) => {
                let upsert = "INSERT INTO mqtt_subscription
                        (session, number, filter, options, identifier, retained_pending, version)
                    VALUES ($1, $2, $3, $4, $5, $6, $7)
                    ON CONFLICT (session, number) DO UPDATE
                    SET filter = $3, options = $4, identifier = $5,
                        retained_pending = $6, version = $7";
                let version = version.map_or(0, |version| version.number);
                sql.execute(
                    upsert,
                    &[
                        &id,
                        &subscription.number,
                        &subscription.filter,
                        &subscription.options,
                        &subscription.identifier,
                        &subscription.retained_pending,
                        &version,
                    ],
                )?;
            }
            Mutation::Unsubscribe(number) => {
                let delete = "DELETE FROM mqtt_subscription WHERE session = $1 AND number = $2";
                sql.execute(delete, &[&id, number])?;
            }
            Mutation::RetainedSent => {
                let update = "UPDATE mqtt_subscription
                    SET retained_pending = false
                    WHERE session = $1 AND retained_pending";
                sql.execute(update, &[&id])?;
            }
            Mutation::Receive(_) | Mutation::Release(_) => {}
            Mutation::Detach { expiry_s: 0, .. } | Mutation::Delete => {
                return version.map_or(Ok(false), |version| remove(sql, version, id));
            }
            Mutation::Detach { expiry_s, will } => detach(sql, id, &key, *expiry_s, will.as_ref())?,
            Mutation::Reattach(server_origin) => {
                let update = "UPDATE mqtt_session SET connected_server = $2, disconnected_ms = NULL
                    WHERE id = $1";
                sql.execute(update, &[&id, server_origin])?;
                cancel_expiry(sql, id)?;
            }
        }
    }
    Ok(true)
}

/// Like [`apply`] for many sessions at once, in a constant number of round trips. Applies only the
/// changes that have a [`Mutation::packet_id`]. Returns the fencing tokens that are stale.
pub fn apply_packet_ids(
    sql: &mut dyn Transaction,
    changes: &[(Fence, &[Mutation])],
) -> Result<HashSet<i64>, Error> {
    if changes.is_empty() {
        return Ok(HashSet::new());
    }
    let sql = sql.lock_hub()?;
    let ids: Vec<_> = changes.iter().map(|(fence, _)| fence.session).collect();
    let select = "SELECT id, token FROM mqtt_session WHERE id = ANY($1)";
    let current = HashSet::<Fence>::from_iter(sql.query(select, &[&ids])?);

    let (valid, stale): (Vec<_>, Vec<_>) = changes
        .iter()
        .copied()
        .partition(|(fence, _)| current.contains(fence));
    write_packet_ids(sql, &valid)?;
    Ok(stale.iter().map(|(fence, _)| fence.token).collect())
}

/// Deletes the session of a claimed [`EXPIRIES`] job, unless its client has reconnected in the
/// meantime.
pub fn expire(sql: &mut dyn Transaction, job: &queue::Job) -> Result<(), Error> {
    let sql = sql.lock_hub()?;
    let key = job.key.as_deref().unwrap_or_default();
    let session = key.strip_prefix("expiry/").and_then(|id| id.parse().ok());
    if let ([true], Some(session)) = (&queue::ack(sql, &[job.lease])?[..], session) {
        delete(sql, session)?;
    }
    Ok(())
}

/// Deletes a session regardless of its fencing token. Returns whether it existed.
pub fn delete(sql: &mut dyn HubLock, session: SessionId) -> Result<bool, Error> {
    let version = feed::advance(sql, FEED)?;
    remove(sql, version, session)
}

/// Selects the columns of a [`SessionRow`].
macro_rules! select_sessions {
    ($rest:literal) => {
        concat!(
            "SELECT id, token, version, key, client_id, name, principal, owner,
                extra_bytes, connected_server, expiry_s, disconnected_ms, queued
            FROM mqtt_session ",
            $rest
        )
    };
}

/// Returns the changes after a cursor. Deletions are reported by key.
///
/// A session is returned with all its subscriptions only if a connection has attached to it since
/// the cursor. Otherwise, only the changed subscriptions are returned, so that the cost of a
/// `SUBSCRIBE` does not grow with the number of existing subscriptions.
pub fn changes(
    sql: &mut dyn Reader,
    since: FeedCursor,
) -> Result<FeedChanges<SessionUpdate>, Error> {
    let mut changes = feed::changes(sql, FEED, since, |sql, after| {
        let rows: Vec<SessionRow> = sql.query(select_sessions!("WHERE version > $1"), &[&after])?;
        let (updated, reattached): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.fence.token <= after);
        let mut sessions = load_subscriptions(sql, updated, after)?;
        sessions.extend(load_subscriptions(sql, reattached, ALL_VERSIONS)?);
        let updates = sessions.into_iter().map(|session| SessionUpdate {
            unsubscribed: (session.fence.token <= after).then(Vec::new),
            session,
        });
        Ok(updates.collect())
    })?;

    // A deleted key of the form `SESSION/NUMBER` stands for a subscription rather than a session.
    let mut unsubscribed = HashMap::<String, Vec<u64>>::new();
    changes.deleted.retain(|key| {
        let Some((key, number)) = key.split_once('/') else {
            return true;
        };
        let numbers = unsubscribed.entry(key.to_owned()).or_default();
        numbers.extend(number.parse::<u64>());
        false
    });
    for row in &mut changes.rows {
        if let Some(numbers) = &mut row.unsubscribed {
            let key = &row.session.identity.key;
            *numbers = unsubscribed.remove(key).unwrap_or_default();
        }
    }
    Ok(changes)
}

/// Returns the sessions whose latest change is newer than `version`, with all their subscriptions.
pub fn changed_after(sql: &mut dyn Sql, version: i64) -> Result<Vec<SessionRow>, Error> {
    let rows = sql.query(select_sessions!("WHERE version > $1"), &[&version])?;
    load_subscriptions(sql, rows, ALL_VERSIONS)
}

/// Lists up to `limit` sessions in id order, optionally filtered by client id or name.
pub fn list(sql: &mut dyn Sql, name: Option<&str>, limit: usize) -> Result<Vec<SessionRow>, Error> {
    let select = select_sessions!(
        "WHERE CAST($1 AS TEXT) IS NULL OR client_id = $1 OR name = $1 ORDER BY id LIMIT $2"
    );
    let rows = sql.query(select, &[&name, &limit])?;
    load_subscriptions(sql, rows, ALL_VERSIONS)
}

/// Records and releases packet ids. Of several changes to one id, the last one applies.
fn write_packet_ids(sql: &mut dyn Sql, changes: &[(Fence, &[Mutation])]) -> Result<(), Error> {
    let mut latest = BTreeMap::new();
    for (fence, changes) in changes {
        for (packet, is_received) in changes.iter().filter_map(Mutation::packet_id) {
            latest.insert((fence.session, packet), is_received);
        }
    }

    let mut received = Vec::new();
    let mut released = Vec::new();
    for ((session, packet), is_received) in latest {
        let row = vec![Param::Int(session), Param::Int(packet.into())];
        if is_received {
            received.push(row);
        } else {
            released.push(row);
        }
    }
    let insert =
        "INSERT INTO mqtt_received (session, packet) VALUES ($1, $2) ON CONFLICT DO NOTHING";
    sql.execute_many(insert, &received)?;
    let delete = "DELETE FROM mqtt_received WHERE session = $1 AND packet = $2";
    sql.execute_many(delete, &released).map(drop)
}

fn detach(
    sql: &mut dyn Sql,
    id: SessionId,
    key: &str,
    expiry_s: u32,
    will: Option<&(u32, String)>,
) -> Result<(), Error> {
    let update = "UPDATE mqtt_session SET connected_server = NULL,
        disconnected_ms = now_ms(), expiry_s = $2,
            extra_bytes = $3 + $4 * (SELECT count(*) FROM mqtt_received WHERE session = $1)
        WHERE id = $1 RETURNING disconnected_ms";
    let will_bytes = will.map_or(0, |(_, will)| will.len());
    let disconnected_at: Timestamp =
        sql.query_one(update, &[&id, &expiry_s, &will_bytes, &PACKET_BYTES])?;

    let mut set_timer = |name, key, seconds: u32, metadata| {
        let due_at = Some(disconnected_at.add_ms(1000 * i64::from(seconds.min(expiry_s))));
        let timer = NewJob {
            key: Some(key),
            due_at,
            metadata,
            ..NewJob::default()
        };
        queue::set_timer(sql, name, timer)
    };
    let expiry_key = expiry_key(id);
    set_timer(EXPIRIES, &expiry_key, expiry_s, "")?;
    will.map_or(Ok(()), |(delay_s, will)| {
        set_timer(WILLS, key, *delay_s, will)
    })
}

/// Deletes a session and its queue. Its delayed will message becomes due (MQTT 5.0 §3.1.3.2.2), and
/// its shared-subscription messages are queued for redelivery to other subscribers (§4.8.2).
fn remove(sql: &mut dyn Sql, version: FeedVersion, id: SessionId) -> Result<bool, Error> {
    let delete =
        "DELETE FROM mqtt_session WHERE id = $1 RETURNING key, owner, queued_bytes, principal";
    let row: Option<(String, String, i64, Principal)> = sql.query_opt(delete, &[&id])?;
    let Some((key, owner, queued_bytes, principal)) = row else {
        return Ok(false);
    };
    let moved = redeliveries::move_from_session(sql, id, &owner, &principal)?;
    session_queue::charge(sql, &owner, moved - queued_bytes)?;
    queue::delete(sql, id)?;

    cancel_expiry(sql, id)?;
    let make_due =
        "UPDATE job SET due_ms = now_ms() WHERE queue = $1 AND key = $2 AND NOT is_leased";
    let wills = queue::open(sql, WILLS)?;
    sql.execute(make_due, &[&wills, &key])?;
    version.log_deletions(sql, &[(&key, version.now)])?;
    Ok(true)
}

/// Adds to each session its subscriptions whose version exceeds `after`.
fn load_subscriptions(
    sql: &mut dyn Sql,
    mut sessions: Vec<SessionRow>,
    after: i64,
) -> Result<Vec<SessionRow>, Error> {
    if sessions.is_empty() {
        return Ok(sessions);
    }
    let ids: Vec<_> = sessions.iter().map(|row| row.fence.session).collect();
    let select = "SELECT session, number, filter, options, identifier, retained_pending
        FROM mqtt_subscription
        WHERE session = ANY($1) AND version > $2";
    let mut subscriptions = HashMap::<SessionId, Vec<SubscriptionRow>>::new();
    for (session, subscription) in sql.query(select, &[&ids, &after])? {
        subscriptions.entry(session).or_default().push(subscription);
    }

    for row in &mut sessions {
        row.subscriptions = subscriptions.remove(&row.fence.session).unwrap_or_default();
        // Sort here, because `ORDER BY` could make the planner choose the primary key and read every
        // subscription.
        row.subscriptions.sort_by_key(|it| it.number);
    }
    Ok(sessions)
}

/// Leaves the subscriptions empty.
impl FromRow for SessionRow {
    fn from_row(row: &mut Row) -> Result<SessionRow, Error> {
        Ok(SessionRow {
            fence: Fence::from_row(row)?,
            version: row.take("version")?,
            identity: MqttIdentity {
                key: row.take("key")?,
                client_id: row.take("client_id")?,
                name: row.take("name")?,
                principal: row.take("principal")?,
                owner: row.take("owner")?,
                extra_bytes: row.take("extra_bytes")?,
                connected_server: row.take("connected_server")?,
                expiry_s: row.take("expiry_s")?,
            },
            disconnected_at: row.take("disconnected_ms")?,
            queued: row.take("queued")?,
            subscriptions: Vec::new(),
        })
    }
}

impl FromRow for Fence {
    fn from_row(row: &mut Row) -> Result<Fence, Error> {
        Ok(Fence {
            session: row.take("id")?,
            token: row.take("token")?,
        })
    }
}

impl FromRow for SubscriptionRow {
    fn from_row(row: &mut Row) -> Result<SubscriptionRow, Error> {
        Ok(SubscriptionRow {
            number: row.take("number")?,
            filter: row.take("filter")?,
            options: row.take("options")?,
            identifier: row.take("identifier")?,
            retained_pending: row.take("retained_pending")?,
        })
    }
}

fn expiry_key(session: SessionId) -> String {
    format!("expiry/{session}")
}

fn cancel_expiry(sql: &mut dyn Sql, session: SessionId) -> Result<(), Error> {
    let timers = queue::open(sql, EXPIRIES)?;
    queue::cancel(sql, timers, &expiry_key(session)).map(drop)
}
