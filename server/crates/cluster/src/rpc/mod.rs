//! Requests between servers. They make lists, name lookups and direct messages work across the
//! whole cluster.
//!
//! A [`PeerRequest`] is sent as JSON to the internal service
//! [`PEER_QUERY_SERVICE`](hubbub_services::PEER_QUERY_SERVICE), and the response is JSON as well.

pub mod cache_scan;
pub mod history;
pub mod lists;
pub mod procedure;
pub(crate) mod responses;

use self::cache_scan::{CacheScan, PAGE_CHANNELS};
use self::lists::Listing;
use hubbub_auth::{AccessControl, Visibility};
use hubbub_hub::dedup::PublishReceipt;
use hubbub_hub::groups::GroupDefinition;
use hubbub_hub::{Client, CloseReason, Hub, Principal, ReadStart, Timestamp, TurnContext};
use hubbub_persistence::READ_TIMEOUT;
use hubbub_services::Services;
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{DirectRef, Payload, PayloadBuf};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{Pattern, validate_client_name};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_shared::protocol::limits::{MAX_LIST_ROWS, MAX_RECIPIENTS};
use hubbub_shared::protocol::reply::ClientInfo;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A request to another server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Lists the server's clients.
    Clients {
        /// `open`, `closed` or `all`.
        state: String,
        /// A glob pattern for client names.
        matching: Option<String>,
        /// The maximum number of rows.
        limit: usize,
    },
    /// Lists the server's channels.
    Channels {
        /// A pattern for channel names.
        matching: Option<String>,
    },
    /// Lists the server's subscribers to a channel. The response is null if the channel does not
    /// exist there.
    Who { channel: String },
    /// Looks up a client by name.
    Whois { name: String },
    /// Returns a [`history::HistoryPage`] of the latest messages that the server accepted on a channel.
    History {
        channel: String,
        /// The maximum number of messages.
        limit: usize,
        /// Only messages after this point are returned.
        since: ReadStart,
    },
    /// Returns a [`history::HistoryPage`] of the messages that the server accepted after
    /// `id`, on all channels that match `patterns`.
    After {
        patterns: Vec<String>,
        id: MessageId,
    },
    /// Delivers a direct message to a client of the server. The response is a [`DirectReceipt`].
    Direct(ForwardedDirect),
    /// Disconnects clients of the server. The response is the number of closed connections.
    Kick(Kick),
    /// Lists the services provided on the server.
    Services,
    /// Returns the ID and member count of each consumer group that has members on the server.
    GroupMembers,
    /// Adds newly committed consumer groups to the server's cache. The response confirms that
    /// messages published through that server now reach the groups.
    AddGroups(Vec<GroupDefinition>),
    /// Looks up idempotency keys in the server's deduplication cache. The response is a list of
    /// [`RemoteReceipt`]s.
    Receipts {
        channel: String,
        /// The common prefix of the keys.
        prefix: String,
        /// The numeric suffix of the first key.
        number: u64,
    },
    /// A barrier. The response confirms that all earlier frames were processed.
    Sync,
    /// Calls the [`procedure`] with this name. The second field is its argument, as JSON.
    Call(String, String),
    /// A list request whose rows are filtered by a principal's ACLs.
    Filtered(Principal, Box<PeerRequest>),
}

/// The publish receipt for a range of idempotency keys in a peer's deduplication cache.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoteReceipt {
    /// The numeric suffix of the first key.
    pub number: u64,
    /// The number of consecutive keys.
    pub count: u64,
    /// Whether the responding server accepted the messages itself.
    pub is_own: bool,
    /// Identifies the server process that accepted the messages, as in a message's `origin` field.
    pub origin: String,
    /// The `seq` of the first message.
    pub seq: Seq,
    /// The ID of the first message.
    pub id: MessageId,
    /// The number of clients that each message was queued for.
    pub subscribers: u64,
}

/// A direct message forwarded by the sender's server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ForwardedDirect {
    /// The recipient's name.
    pub to: String,
    /// The sender's name.
    pub from: String,
    /// The sender's client ID, used to send the recipient's welcome text to each sender only once.
    pub from_id: String,
    /// The send time, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    pub payload: PayloadBuf<'static>,
    /// The sender's key for deduplicating retries.
    pub idempotency_key: Option<String>,
    /// Where the message is stored, if it is between two accounts.
    pub stored: Option<StoredDirect>,
}

/// The result of delivering a direct message on one server.
#[derive(Debug, Serialize, Deserialize)]
pub struct DirectReceipt {
    /// The IDs of the connections that the message was queued for.
    pub delivered_to: Vec<String>,
    /// The recipient's name, with its original capitalization.
    pub name: String,
    /// The recipient's welcome text, unless the sender has already seen it.
    pub welcome: Option<String>,
}

/// An admin's request to disconnect an account or a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Kick {
    pub name: String,
    /// Whether `name` is an account name rather than a display name.
    pub is_account: bool,
    /// The error message that the clients receive.
    pub reason: String,
}

impl Kick {
    /// Returns the matching connections on this server.
    pub fn find(&self, hub: &Hub) -> Vec<Arc<Client>> {
        if !self.is_account {
            return hub.clients.find(&self.name);
        }
        // An account's connections may use other display names.
        let mut clients = hub.clients.all();
        clients.retain(|client| {
            client
                .account()
                .is_some_and(|account| account.eq_ignore_ascii_case(&self.name))
        });
        clients
    }

    /// Closes `clients` with the error `not-allowed`, and returns their number.
    pub fn close(&self, clients: &[Arc<Client>], hub: &Hub, turn: &mut TurnContext) -> usize {
        for client in clients {
            let error = ProtocolError::new(Code::NotAllowed, self.reason.clone());
            hub.close(client, CloseReason::Error(error), turn);
        }
        clients.len()
    }
}

impl PeerRequest {
    /// Encodes the request for the link.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("peer requests serialize to JSON")
    }

    /// Wraps the request in the caller's ACL filter, so that the peer filters the list before
    /// truncating it.
    pub fn filtered(self, visibility: &Visibility) -> PeerRequest {
        match visibility.viewer() {
            None => self,
            Some(viewer) => PeerRequest::Filtered(viewer, Box::new(self)),
        }
    }

    /// Returns `true` if the response may be large. A large response is held back while the
    /// connection to the requesting server is congested.
    pub(crate) fn has_large_response(&self) -> bool {
        !matches!(
            self,
            PeerRequest::Direct(_)
                | PeerRequest::Kick(_)
                | PeerRequest::Receipts { .. }
                | PeerRequest::AddGroups(_)
                | PeerRequest::Sync
        )
    }

    /// Returns the maximum number of rows in the response.
    pub fn limit(&self) -> usize {
        match self {
            PeerRequest::Clients { limit, .. } => *limit,
            _ => MAX_LIST_ROWS,
        }
    }

    /// Returns the channel name if this request is about a single channel.
    pub fn channel(&self) -> Option<&str> {
        match self {
            PeerRequest::Who { channel } => Some(channel),
            _ => None,
        }
    }

    /// Returns the timeout for this request, given this server's `--peer-timeout`.
    pub fn timeout(&self, peer_timeout: Duration) -> Duration {
        match self {
            // A new subscription waits for this response. Its timeout can be shorter than a list's,
            // because a late response only causes a notice to the subscriber that messages may be
            // missing.
            PeerRequest::Sync => peer_timeout / 4,
            PeerRequest::After { .. } => peer_timeout.max(READ_TIMEOUT),
            _ => peer_timeout,
        }
    }
}

/// Builds a JSON response incrementally, like a [`Listing`]. Returns `None` until the response is
/// complete.
pub(crate) type ResponseBuilder = Box<
    dyn FnMut(&Hub, &Services, &mut TurnContext) -> Option<Result<String, ProtocolError>> + Send,
>;

/// Returns the builder for the response to a request. `origin` identifies the server process that
/// sent the request.
pub(crate) fn dispatch(
    request: PeerRequest,
    origin: &Arc<str>,
    access: &Arc<AccessControl>,
) -> Result<ResponseBuilder, ProtocolError> {
    let (request, visibility) = match request {
        PeerRequest::Filtered(principal, request) => {
            (*request, Visibility::remote(access, principal))
        }
        request => (request, Visibility::default()),
    };
    Ok(match request {
        PeerRequest::Filtered(..) | PeerRequest::Call(..) => {
            return Err(ProtocolError::bad_argument("unsupported request"));
        }
        PeerRequest::Clients {
            state,
            matching,
            limit,
        } => from_listing(lists::clients(&state, matching, limit, visibility)),
        PeerRequest::Channels { matching } => from_listing(lists::channels(
            matching.as_deref().map(Pattern::parse).transpose()?,
            visibility,
        )),
        PeerRequest::Who { channel } => from_listing(lists::who(channel, visibility)),
        PeerRequest::History {
            channel,
            limit,
            since,
        } => Box::new(move |hub, _, turn| {
            // The requester reads the database itself.
            let (page, _) = history::latest_cached(hub, &channel, limit, since, turn);
            Some(to_json(&page))
        }),
        PeerRequest::After { patterns, id } => {
            let patterns: Vec<_> = patterns
                .iter()
                .map(|text| Pattern::parse(text))
                .collect::<Result<_, _>>()?;
            let mut scan = None;
            Box::new(move |hub, _, turn| {
                let hlc = history::resume_hlc(id, hub);
                let start = || CacheScan::new(patterns.clone(), hlc, PAGE_CHANNELS, hub, turn);
                let scan = scan.get_or_insert_with(start);
                Some(to_json(&scan.next_page(hlc, hub, turn)?))
            })
        }
        PeerRequest::Services => from_listing(lists::services(visibility)),
        PeerRequest::GroupMembers => {
            Box::new(|hub, _, _| Some(to_json(&hub.groups.member_counts())))
        }
        PeerRequest::AddGroups(mut groups) => Box::new(move |hub, _, turn| {
            let mut unknown = groups
                .drain(..)
                .filter(|group| hub.groups.get(group.id).is_none());
            Some(
                unknown
                    .try_for_each(|group| hub.groups.add(group, &hub.channels, turn))
                    .and_then(|()| to_json(&())),
            )
        }),
        PeerRequest::Whois { name } => Box::new(move |hub, _, turn| {
            let info = whois(&hub.clients.find(&name), hub, turn);
            Some(
                info.ok_or_else(|| no_such_client(hub, &name))
                    .and_then(|info| to_json(&info)),
            )
        }),
        PeerRequest::Direct(message) => {
            let origin = origin.clone();
            Box::new(move |hub, _, turn| {
                Some(
                    deliver_forwarded(&message, &origin, hub, turn)
                        .and_then(|receipt| to_json(&receipt)),
                )
            })
        }
        PeerRequest::Kick(kick) => {
            Box::new(move |hub, _, turn| Some(to_json(&kick.close(&kick.find(hub), hub, turn))))
        }
        PeerRequest::Receipts {
            channel,
            prefix,
            number,
        } => Box::new(move |hub, _, _| {
            let receipts = hub
                .dedup
                .lock()
                .entries_from(&channel, &prefix, number, MAX_LIST_ROWS);
            let row = |(number, count, receipt): (u64, u64, PublishReceipt)| RemoteReceipt {
                number,
                count,
                is_own: receipt.origin.is_none(),
                origin: receipt
                    .origin
                    .map_or_else(|| hub.origin.clone(), |origin| origin.to_string()),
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

/// Returns the `whois` row for the connections that share a name: the newest connection's details
/// and the total count.
pub fn whois(clients: &[Arc<Client>], hub: &Hub, turn: &mut TurnContext) -> Option<ClientInfo> {
    let mut info = clients.first()?.info(&hub.name, turn.now);
    info.connections = Some(clients.len() as u64);
    turn.consume_budget(lists::client_bytes(&info));
    Some(info)
}

/// Queues a direct message for the recipient's local connections.
///
/// `is_first_contact` returns whether the sender has yet to see a connection's welcome text.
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
    let welcome = to.iter().find_map(|client| match client.welcome() {
        Some(welcome) if is_first_contact(client) => Some(welcome),
        _ => None,
    });
    let name = to
        .first()
        .map(|client| client.name().to_string())
        .unwrap_or_default();
    Ok(DirectReceipt {
        delivered_to,
        name,
        welcome,
    })
}

fn deliver_forwarded(
    message: &ForwardedDirect,
    origin: &str,
    hub: &Hub,
    turn: &mut TurnContext,
) -> Result<DirectReceipt, ProtocolError> {
    let ForwardedDirect {
        to,
        from,
        from_id,
        at_ms,
        payload,
        idempotency_key,
        stored,
    } = message;
    let clients = hub.clients.find(to);
    if clients.is_empty() {
        return Err(no_such_client(hub, to));
    }

    let payload = payload.get();
    if validate_client_name(from).is_err()
        || matches!(payload, Payload::Json(raw) if Scanner::new(raw).value().is_err())
    {
        return Err(ProtocolError::new(
            Code::BadArgument,
            "invalid direct message",
        ));
    }

    let at = Timestamp::from_unix_ms(*at_ms);
    let direct = DirectRef {
        from,
        origin,
        at: at.as_str(),
        payload,
        stored: stored.as_ref(),
    };
    deliver_direct(
        &clients,
        direct,
        idempotency_key.as_deref(),
        |client| client.record_remote_sender(from_id),
        hub,
        turn,
    )
}

fn to_json(response: &impl Serialize) -> Result<String, ProtocolError> {
    serde_json::to_string(response).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))
}

fn no_such_client(hub: &Hub, name: &str) -> ProtocolError {
    let server = &hub.name;
    ProtocolError::new(
        Code::NoSuchClient,
        format!("no client named {name} is connected to {server}"),
    )
}
