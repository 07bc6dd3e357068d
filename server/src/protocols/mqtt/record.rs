//! What is stored of MQTT among the hub's values, and under which keys: sessions and their queues.

use super::filter::Filter;
use crate::translate::Draft;
use hubbub_hub::quota::{self, Tenant};
use hubbub_hub::{memory, AccountId, Credential, Hub, Principal, Values};
use hubbub_shared::limits::{MAX_SESSION_EXPIRY_S, MAX_SESSION_MESSAGES};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, Refusal};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The keys of all of it begin like this.
pub const ALL: &str = "mqtt/";
/// A session's key follows.
pub const SESSIONS: &str = "mqtt/session/";
/// A session's key and the id of an entry follow.
pub const QUEUES: &str = "mqtt/queue/";

/// How many percent of the room for values each may fill. Forgotten sessions must not keep out what is in use.
const ROOM_OF_LONG_QUEUES: usize = 50;
const ROOM_OF_QUEUES: usize = 75;
/// A queue is long from so many bytes on. A guess.
const LONG_QUEUE: usize = 64 << 10;

/// Which session. Each account has its own client ids, so nobody can take over the session of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key(u128);

impl Key {
    /// The session of a client.
    pub fn new(account: &str, client_id: &str) -> Key {
        let hash = Sha256::new()
            .chain_update(account.to_ascii_lowercase())
            .chain_update("/")
            .chain_update(client_id);
        Key(hash.finalize().iter().fold(0, |key, byte| key << 8 | u128::from(*byte)))
    }

    /// The session that the key of a value is about, if it has this prefix.
    pub fn within(key: &str, prefix: &str) -> Option<Key> {
        u128::from_str_radix(key.strip_prefix(prefix)?.get(..32)?, 16).ok().map(Key)
    }

    /// The key of its record, or the beginning of the keys of its queue.
    pub fn below(self, prefix: &str) -> String {
        format!("{prefix}{:032x}", self.0)
    }

    /// The key of an entry of its queue. They sort by time.
    pub fn entry(self, (id, number): (MessageId, u64)) -> String {
        format!("{}/{id}/{number}", self.below(QUEUES))
    }
}

/// A session, without its queue.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The name of its client.
    pub name: Box<str>,
    /// The principal of its last connection.
    #[serde(alias = "login", deserialize_with = "principal")]
    pub principal: Principal,
    /// The server that collects its messages. While that is not there, all others do.
    pub server: Box<str>,
    /// When its last connection began, in milliseconds since 1970.
    pub since_ms: i64,
    /// When that ended.
    pub left_ms: Option<i64>,
    /// For how many seconds it outlives a connection.
    pub expiry_s: u32,
    /// Its subscriptions.
    pub filters: Vec<Filter>,
    /// The packet ids of the client's messages with QoS 2 that are published and not yet released.
    pub received: BTreeSet<u16>,
    /// What is published if the client does not come back.
    pub will: Option<Box<Will>>,
}

/// Deserializes a principal, or the account name and token id of an older record.
fn principal<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Principal, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Current(Principal),
        Legacy(Option<String>, Option<String>),
    }

    Ok(match Stored::deserialize(deserializer)? {
        Stored::Current(principal) => principal,
        Stored::Legacy(None, None) => Principal::Anonymous,
        Stored::Legacy(None, Some(_)) => Principal::Operator,
        Stored::Legacy(Some(name), token) => {
            let credential = token.map_or(Credential::Password(0), |id| Credential::Token(id.into()));
            Principal::Account(AccountId { name: name.into(), serial: 0 }, credential)
        }
    })
}

impl Record {
    /// When it ends, if its client is not here. If nobody has seen the client leave, it may be on a server out of reach.
    pub fn ends_ms(&self, known_since_ms: i64) -> i64 {
        match self.left_ms {
            Some(left_ms) => left_ms + 1000 * i64::from(self.expiry_s),
            None => known_since_ms + 1000 * i64::from(MAX_SESSION_EXPIRY_S),
        }
    }
}

/// A will.
#[derive(Debug, Serialize, Deserialize)]
pub struct Will {
    /// Its channel.
    pub channel: String,
    /// The message.
    pub draft: Draft<'static>,
    /// For how many seconds the client may be away.
    pub delay_s: u32,
    /// After how many seconds the message expires.
    pub expiry_s: Option<u32>,
}

/// Serializes a struct for storage, charged to `owner`.
pub fn to_text(value: &impl Serialize, owner: Tenant) -> String {
    Values::tag(serde_json::to_string(value).expect("plain fields serialize to JSON"), owner)
}

/// Refuses what would take more room than there is, or than the quota of `owner` allows.
pub fn check_room(
    values: &Values,
    owner: Tenant,
    key: &str,
    bytes: usize,
    percent: usize,
) -> Result<(), Refusal> {
    if !values.has_room(key, bytes, percent) || !memory::may_hold(bytes) {
        return Err(Refusal::new(Code::TooMany, "there is no room for more retained messages and sessions"));
    }
    if !values.is_within_quota(owner, key, bytes, percent) {
        return Err(quota::exceeded("retained messages and sessions"));
    }
    Ok(())
}

/// Refuses to add a will or packet ids to a session whose owner is well over quota. The margin lets existing sessions
/// work while the quota is merely used up.
pub fn check_growth(values: &Values, owner: Tenant, bytes: usize) -> Result<(), Refusal> {
    if !values.is_within_quota(owner, "", bytes, 125) {
        return Err(quota::exceeded("retained messages and sessions"));
    }
    Ok(())
}

/// Whether a queue with so many messages and bytes may store one of this length.
pub fn may_queue(hub: &Hub, owner: Tenant, (count, bytes): (usize, usize), length: usize) -> bool {
    let percent = if bytes + length < LONG_QUEUE { ROOM_OF_QUEUES } else { ROOM_OF_LONG_QUEUES };
    count < MAX_SESSION_MESSAGES
        && bytes < hub.limits.max_queue
        && check_room(&hub.values, owner, "", 1 + length, percent).is_ok()
}
