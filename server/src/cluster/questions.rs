//! The questions that servers ask each other, so that lists and names cover the whole cluster. A question
//! travels as a request to the service [`PEER_QUERY_SERVICE`](crate::services::PEER_QUERY_SERVICE), as JSON, and so does the
//! answer. [`crate::operations`] asks, [`super::answers`] answers.

use super::lists::{self, Listing};
use crate::access::{AccessControl, Visibility};
use crate::services::{Services, DATABASE_TIMEOUT};
use hubbub_hub::groups::GroupDefinition;
use hubbub_hub::once::PublishReceipt;
use hubbub_hub::{TurnContext, Client, Hub, Principal, Since, Timestamp};
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{DirectRef, Payload, PayloadBuf};
use hubbub_shared::limits::{MAX_LIST_ROWS, MAX_RECIPIENTS};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{validate_client_name, Pattern};
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_shared::reply::ClientInfo;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A question to another server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Clients of the server.
    Clients {
        /// `open`, `closed` or `all`.
        state: String,
        /// A pattern for names.
        matching: Option<String>,
        /// The most rows.
        limit: usize,
    },
    /// Channels of the server.
    Channels {
        /// A pattern for names.
        matching: Option<String>,
    },
    /// The server's clients that receive a channel's messages; null if it has no such channel.
    Who {
        /// The channel.
        channel: String,
    },
    /// Whoever has a name on the server.
    Whois {
        /// The name.
        name: String,
    },
    /// The messages of a channel that the server accepted; null if it has no such channel.
    History {
        /// The channel.
        channel: String,
        /// The most messages, latest first.
        limit: usize,
        /// The earliest message.
        since: Since,
    },
    /// The first messages after an id that the server accepted, in all channels that the patterns cover: a [`Page`](crate::services::Page).
    After {
        /// The channels and patterns.
        patterns: Vec<String>,
        /// The id.
        id: MessageId,
    },
    /// A direct message to whoever has a name on the server. The answer is [`DirectReceipt`].
    Direct(ForwardedDirect),
    /// Services offered on the server.
    Services,
    /// The id and the number of members of each consumer group that has members on the server.
    GroupMembers,
    /// Adds committed consumer groups to the server's cache. Answered once its publishes match them.
    AddGroups(Vec<GroupDefinition>),
    /// What the server knows of messages with keys: a list of [`RemoteReceipt`].
    #[serde(rename = "Once")] Receipts {
        /// The channel.
        channel: String,
        /// What the keys have in common.
        stem: String,
        /// The number of the first key.
        number: u64,
    },
    /// Answered when everything sent before has arrived.
    Sync,
    /// A list, restricted to the rows that a caller may see.
    Filtered(Principal, Box<PeerRequest>),
}

/// Messages with keys that a server knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoteReceipt {
    /// The number of the first key.
    pub number: u64,
    /// How many.
    pub count: u64,
    /// Whether this server took them.
    pub is_own: bool,
    /// The server run that took them.
    pub origin: String,
    /// The `seq` of the first message.
    pub seq: u64,
    /// The id of the first message.
    pub id: MessageId,
    /// How many clients each was queued to.
    pub subscribers: u64,
}

/// A direct message from a client of another server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ForwardedDirect {
    /// The recipient's name.
    pub to: String,
    /// The sender's name.
    pub from: String,
    /// The sender's id, which decides whether the two have met.
    pub from_id: String,
    /// When it was sent, in milliseconds since 1970.
    pub at_ms: i64,
    /// The payload.
    pub payload: PayloadBuf<'static>,
    /// Its key, if it may come again.
    #[serde(rename = "once")] pub idempotency_key: Option<String>,
}

/// The answer to a direct message that was queued for somebody's connections on one server.
#[derive(Debug, Serialize, Deserialize)]
pub struct DirectReceipt {
    /// Their ids.
    pub delivered_to: Vec<String>,
    /// The name, in its own spelling.
    pub name: String,
    /// The welcome, if the sender has not seen it yet.
    pub welcome: Option<String>,
}

impl PeerRequest {
    /// Adds the caller's ACL filter if the other server truncates this list.
    pub fn filtered(self, visibility: &Visibility) -> PeerRequest {
        match (&self, visibility.viewer()) {
            (PeerRequest::History { .. }, _) | (_, None) => self,
            (_, Some(viewer)) => PeerRequest::Filtered(viewer, Box::new(self)),
        }
    }

    /// Whether the answer may be long. Such answers wait until the link has room for them.
    pub fn has_large_response(&self) -> bool {
        !matches!(self, PeerRequest::Direct(_) | PeerRequest::Receipts { .. } | PeerRequest::AddGroups(_) | PeerRequest::Sync)
    }

    /// The most rows of the list.
    pub fn limit(&self) -> usize {
        match self {
            PeerRequest::Clients { limit, .. } | PeerRequest::History { limit, .. } => *limit,
            _ => MAX_LIST_ROWS,
        }
    }

    /// The channel of a list about one channel.
    pub fn channel(&self) -> Option<&str> {
        match self {
            PeerRequest::Who { channel } | PeerRequest::History { channel, .. } => Some(channel),
            _ => None,
        }
    }

    /// Returns how long the other servers have to answer, given this server's `--peer-timeout`.
    pub fn timeout(&self, peer_timeout: Duration) -> Duration {
        match self {
            // A late confirmation is followed by a gap notice, so a subscription need not wait as long as a list.
            PeerRequest::Sync => peer_timeout / 4,
            PeerRequest::After { .. } => peer_timeout.max(DATABASE_TIMEOUT),
            _ => peer_timeout,
        }
    }
}

/// The answer to a question, as JSON. Each call makes a part of it, as for a [`Listing`].
pub type ResponseBuilder = Box<dyn FnMut(&Hub, &Services, &mut TurnContext) -> Option<Result<String, ProtocolError>> + Send>;

/// How to answer another server's question with this server's data.
pub fn dispatch(request: PeerRequest, origin: &Arc<str>, access: &Arc<AccessControl>) -> Result<ResponseBuilder, ProtocolError> {
    let (request, visibility) = match request {
        PeerRequest::Filtered(viewer, request) => (*request, Visibility::remote(access, viewer)),
        request => (request, Visibility::default()),
    };
    Ok(match request {
        PeerRequest::Filtered(..) => return Err(ProtocolError::bad_argument("a list has at most one filter")),
        PeerRequest::Clients { state, matching, limit } => from_listing(lists::clients(&state, matching, limit, visibility)),
        PeerRequest::Channels { matching } => {
            from_listing(lists::channels(matching.as_deref().map(Pattern::parse).transpose()?, visibility))
        }
        PeerRequest::Who { channel } => from_listing(lists::who(channel, visibility)),
        PeerRequest::History { channel, limit, since } => Box::new(move |hub, _, turn| {
            // The server that asks reads the database itself.
            Some(to_json(&lists::history(hub, &channel, limit, since, turn).0))
        }),
        PeerRequest::After { patterns, id } => {
            let patterns: Vec<_> =
                patterns.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>()?;
            let mut list = None;
            Box::new(move |hub, services, turn| {
                let hlc = lists::resume_hlc(id, hub);
                let list = list.get_or_insert_with(|| lists::messages_after(patterns.clone(), hlc));
                Some(to_json(&list(hub, services, turn)?.unwrap_or_default()))
            })
        }
        PeerRequest::Services => from_listing(lists::services(visibility)),
        PeerRequest::GroupMembers => Box::new(|hub, _, _| Some(to_json(&hub.groups.member_counts()))),
        PeerRequest::AddGroups(mut groups) => Box::new(move |hub, _, turn| {
            let mut unknown = groups.drain(..).filter(|group| hub.groups.get(group.id).is_none());
            Some(
                unknown
                    .try_for_each(|group| hub.groups.add(group, &hub.channels, turn))
                    .and_then(|()| to_json(&())),
            )
        }),
        PeerRequest::Whois { name } => Box::new(move |hub, _, turn| {
            let info = whois(&hub.clients.find(&name), hub, turn);
            Some(info.ok_or_else(|| no_such_client(hub, &name)).and_then(|info| to_json(&info)))
        }),
        PeerRequest::Direct(message) => {
            let origin = origin.clone();
            Box::new(move |hub, _, turn| {
                Some(deliver_forwarded(&message, &origin, hub, turn).and_then(|receipt| to_json(&receipt)))
            })
        }
        PeerRequest::Receipts { channel, stem, number } => Box::new(move |hub, _, _| {
            let receipts = hub.dedup.lock().entries_from(&channel, &stem, number, MAX_LIST_ROWS);
            let row = |(number, count, receipt): (u64, u64, PublishReceipt)| RemoteReceipt {
                number,
                count,
                is_own: receipt.origin.is_none(),
                origin: receipt.origin.map_or_else(|| hub.origin.clone(), |origin| origin.to_string()),
                seq: receipt.published.first_seq,
                id: receipt.published.first_id,
                subscribers: receipt.published.receivers,
            };
            Some(to_json(&receipts.into_iter().map(row).collect::<Vec<_>>()))
        }),
        PeerRequest::Sync => Box::new(|_, _, _| Some(to_json(&()))),
    })
}

fn from_listing<L: Serialize + 'static>(mut list: Listing<L>) -> ResponseBuilder {
    Box::new(move |hub, services, turn| list(hub, services, turn).map(|list| to_json(&list)))
}

/// The row of whoever has a name on this server: that of the latest connection, and how many there are.
pub fn whois(clients: &[Arc<Client>], hub: &Hub, turn: &mut TurnContext) -> Option<ClientInfo> {
    let mut info = clients.first()?.info(&hub.name, turn.now);
    info.connections = Some(clients.len() as u64);
    turn.consume_budget(lists::client_bytes(&info));
    Some(info)
}

/// Queues a direct message for somebody's connections on this server. `meets` is whether the sender has not seen the
/// welcome of a connection yet.
pub fn deliver_direct(
    to: &[Arc<Client>],
    direct: DirectRef<'_>,
    idempotency_key: Option<&str>,
    is_first_contact: impl Fn(&Client) -> bool,
    hub: &Hub,
    turn: &mut TurnContext,
) -> Result<DirectReceipt, ProtocolError> {
    let to = &to[..to.len().min(MAX_RECIPIENTS)];
    let delivered_to = hub.send_direct_to_all(to, direct, idempotency_key, turn)?;
    let welcome = to.iter().find_map(|client| client.welcome().filter(|_| is_first_contact(client)));
    let name = to.first().map(|client| client.name().to_string()).unwrap_or_default();
    Ok(DirectReceipt { delivered_to, name, welcome })
}

fn deliver_forwarded(
    message: &ForwardedDirect,
    origin: &str,
    hub: &Hub,
    turn: &mut TurnContext,
) -> Result<DirectReceipt, ProtocolError> {
    let ForwardedDirect { to, from, from_id, at_ms, payload, idempotency_key } = message;
    let clients = hub.clients.find(to);
    if clients.is_empty() {
        return Err(no_such_client(hub, to));
    }
    let payload = payload.get();
    if validate_client_name(from).is_err()
        || matches!(payload, Payload::Json(raw) if Scanner::new(raw).value().is_err())
    {
        return Err(ProtocolError::new(Code::BadArgument, "the message is not valid"));
    }
    let at = Timestamp::from_unix_ms(*at_ms);
    let direct = DirectRef { from, origin, at: at.as_str(), payload };
    deliver_direct(&clients, direct, idempotency_key.as_deref(), |client| client.record_remote_sender(from_id), hub, turn)
}

fn to_json(response: &impl Serialize) -> Result<String, ProtocolError> {
    serde_json::to_string(response).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))
}

fn no_such_client(hub: &Hub, name: &str) -> ProtocolError {
    let server = &hub.name;
    ProtocolError::new(
        Code::NoSuchClient,
        format!("no client called {name} is connected to {server}; the command clients lists all"),
    )
}
