//! The `msg` command.
//!
//! A message between two accounts is first committed to the channel of their conversation. Every
//! message then goes to the recipient's connections as a `direct` event, or to the recipient's
//! mailbox if none of them accepts it.
//!
//! That channel is a durable system channel, so history, search and read markers need no code for it.
//! Its name has the accounts' serial numbers, so a reused account name inherits nothing.

use super::offline;
use crate::clients::{UserConnections, not_connected_here, resolve_name, successes};
use crate::context::{Caller, OwnedCall, Result, Server, payload};
use crate::paging::delivery::{DirectMessage, Wakeups, direct_content, enqueue_direct};
use crate::publish::idempotency::scope_keys;
use crate::publish::parse_headers;
use crate::publish::single::SingleMessage;
use hubbub_auth::{account_key, digest};
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{Client, Item, Now, Rfc3339, check_size};
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{DirectRef, Payload, PayloadBuf};
use hubbub_shared::message::Headers;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::names::direct::direct_channel;
use hubbub_shared::names::{ClientName, fold_case, validate_client_name};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_shared::protocol::limits::MAX_RECIPIENTS;
use hubbub_shared::protocol::reply::{MsgReply, Reply};
use hubbub_shared::{Timestamp, clock};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a message to a connected person waits for the commit of its deliveries.
const MAX_ENQUEUE_WAIT: Duration = Duration::from_millis(500);
/// How long a message to a connected account waits to be stored before it is sent anyway.
const MAX_STORE_WAIT: Duration = Duration::from_secs(3);

/// The quota bytes charged for a stored message in addition to its content, for its row and its
/// index entries.
const ROW_BYTES: usize = 256;

/// Delivers a direct message to the recipient's connections on a peer.
pub(crate) const DELIVER: Procedure<Forwarded, Delivered> = Procedure::new("direct");

/// A direct message on its way to the recipient.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct OutgoingDirect {
    /// The recipient's name, which may end with `@SERVER`.
    to: String,
    pub payload: PayloadBuf<'static>,
    /// The sender's idempotency key, scoped to the sender and the recipient.
    pub idempotency_key: Option<String>,
    pub stored: Option<StoredDirect>,
}

impl OutgoingDirect {
    /// Returns the recipient's name without a server. Accounts are the same on all servers.
    pub(crate) fn account(&self) -> &str {
        self.to.split('@').next().unwrap_or_default()
    }

    /// Returns the reply for a message that no connection has received.
    pub(crate) fn undelivered_reply(&self) -> Reply {
        Reply::Msg(MsgReply {
            delivered_to: Vec::new(),
            stored: self.stored.clone(),
            to: self.account().to_owned(),
        })
    }
}

/// A direct message with its sender, as it is delivered on any server.
#[derive(Serialize, Deserialize)]
pub(crate) struct Forwarded {
    direct: OutgoingDirect,
    /// The sender's name.
    from: String,
    /// The sender's client ID. A recipient's welcome text is sent to each client only once.
    from_id: String,
    /// The origin of the sender's server.
    origin: String,
    /// The send time.
    #[serde(rename = "at_ms")]
    at: Timestamp,
}

/// The result of delivering a direct message on one server.
#[derive(Serialize, Deserialize)]
pub(crate) struct Delivered {
    /// The IDs of the connections that the message was queued for.
    client_ids: Vec<String>,
    /// The recipient's name, with its original capitalization.
    name: String,
    /// The recipient's welcome text, unless the sender has already seen it.
    welcome: Option<String>,
}

pub(crate) async fn msg(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let payload = payload(command, "data").ok_or_else(|| command.missing_argument("data"))?;
    let headers = parse_headers(caller, command)?;
    check_size(payload, headers.as_json(), &server.broker.limits)?;

    let mut direct = OutgoingDirect {
        to: command.required("to")?.into_owned(),
        payload: with_attachment_url(payload, &headers),
        idempotency_key: None,
        stored: None,
    };
    // `once` is the protocol's name for the idempotency key.
    let once = command.text("once")?;
    direct.idempotency_key =
        server.scoped_idempotency_key(caller, &fold_case(direct.account()), once.clone())?;
    direct.stored = store_in_conversation(&call, &direct, payload, &headers, once).await?;

    match send(&call, &direct).await {
        // The message is stored in its conversation, so the command succeeds even if sending fails.
        Err(_) if direct.stored.is_some() => {
            let _ = offline::store(&call, &direct, None).await;
            Ok(direct.undelivered_reply())
        }
        result => result,
    }
}

/// Commits a message between two accounts to their conversation. Returns `None` if the message is
/// to be sent without being stored.
///
/// A connected recipient receives the message even if the database is unavailable. For any other,
/// a failed commit is an error.
async fn store_in_conversation(
    call: &OwnedCall,
    direct: &OutgoingDirect,
    payload: Payload<'_>,
    headers: &Headers<'_>,
    once: Option<Cow<'_, str>>,
) -> Result<Option<StoredDirect>> {
    let OwnedCall { server, caller, .. } = call;
    let recipient = server.access.cache().account(direct.account()).cloned();
    let (Some(from), Some(to)) = (caller.principal().account(), recipient) else {
        return Ok(None);
    };
    let bytes = payload.len() + headers.byte_len();
    if !server.store.is_writable() || !charge_storage(server, caller, bytes) {
        return Ok(None);
    }

    let channel = direct_channel(&account_key(from), &account_key(&to.id()));
    let item = Item {
        headers: headers.as_json(),
        ..Item::new(payload)
    };
    let from = ClientName::parse(&from.name)?;
    let opened = server.open_channel_for(caller, &channel, 1, Now::read())?;
    let mut message = SingleMessage::new(opened, &from, item);
    message.is_durable = true;
    if let Some(key) = once {
        let key = IdempotencyKeys::new(key, 0)?;
        message.key = Some(scope_keys(&server.key_scope(caller), &key));
    }
    let commit = call.turn(|turn| server.publish_message(message, turn))?;
    let committed = if is_offline(server, direct) {
        Some(commit.await)
    } else {
        rt::timeout_at(clock::now() + MAX_STORE_WAIT, commit).await
    };
    match committed {
        Some(Ok(Some(published))) => {
            let id = published.first_id;
            Ok(Some(StoredDirect { channel, id }))
        }
        Some(Err(error)) if is_offline(server, direct) => Err(error),
        _ => Ok(None),
    }
}

/// Charges the caller's daily quota for storing a direct message of `bytes` bytes. Returns `false`
/// if the message does not fit.
pub(crate) fn charge_storage(server: &Server, caller: &Caller, bytes: usize) -> bool {
    let account = caller.principal().namespace();
    let size = (ROW_BYTES + bytes) as u64;
    server.access.is_admin(caller.login.as_deref())
        || server
            .chat
            .direct_quota
            .consume(&account, size, clock::now())
}

/// Returns the payload of a `direct` event, which has no headers to describe an attachment.
pub(crate) fn with_attachment_url(
    payload: Payload<'_>,
    headers: &Headers<'_>,
) -> PayloadBuf<'static> {
    match Notification::from_headers(headers).attachment {
        Some(file) => Payload::Text(format!("{} {}", payload.to_text(), file.url).trim()).to_buf(),
        None => payload.to_buf(),
    }
}

/// Returns `true` if the recipient is an account without a connection that could accept a message.
fn is_offline(server: &Server, direct: &OutgoingDirect) -> bool {
    let has_no_connection = |name: &str| match resolve_name(server, name) {
        Err(error) => error.code == Code::NoSuchClient,
        // Some connections, such as HTTP streams and scripts, do not receive direct messages.
        Ok(UserConnections { local, remote, .. }) => {
            remote.peers.is_empty() && !local.iter().any(|client| client.accepts_direct())
        }
    };
    server.access.is_account(direct.account())
        && has_no_connection(&direct.to)
        && has_no_connection(direct.account())
}

/// Sends a message to the recipient's routes, and to the recipient's connections or mailbox.
async fn send(call: &OwnedCall, direct: &OutgoingDirect) -> Result<Reply> {
    let server = &call.server;
    let routed = routed_copy(call, direct);
    if is_offline(server, direct) {
        return offline::store(call, direct, routed).await;
    }

    let mut user = resolve_name(server, &direct.to)?;
    if let Some(routed) = routed
        && server.store.has_capacity(direct.payload.get().len())
    {
        enqueue_routed(server, routed).await;
        let Ok(connected) = resolve_name(server, &direct.to) else {
            // The recipient has disconnected during the commit.
            return offline::store(call, direct, None).await;
        };
        user = connected;
    }

    let is_remote_account = !user.remote.peers.is_empty() && server.access.is_account(&user.name);
    match send_to_connections(call, user, direct).await {
        // The account's connections on peers have closed, or none of them accepts direct messages.
        Err(error)
            if is_remote_account && matches!(error.code, Code::NotAllowed | Code::NoSuchClient) =>
        {
            offline::store(call, direct, None).await
        }
        result => result,
    }
}

/// Queues the copy for the recipient's routes. If the commit takes too long, it still runs, and a
/// poll finds its jobs.
async fn enqueue_routed(server: &Server, routed: DirectMessage) {
    let delivery = server.delivery.clone();
    let commit = server.store.transact(move |sql| {
        let mut wakeups = Wakeups::default();
        enqueue_direct(sql, &delivery.table(), &routed, None, &mut wakeups).map(|()| wakeups)
    });
    if let Some(Ok(wakeups)) = rt::timeout_at(clock::now() + MAX_ENQUEUE_WAIT, commit).await {
        server.delivery.wake(wakeups);
    }
}

/// Returns the copy of a message for the recipient's routes, such as their devices. Returns `None`
/// if there are none, if the message is a duplicate, or if storing it has queued that copy.
fn routed_copy(call: &OwnedCall, direct: &OutgoingDirect) -> Option<DirectMessage> {
    let broker = &call.server.broker;
    let to = fold_case(direct.account());
    let now = Now::read();
    let key = direct.idempotency_key.as_deref();
    if direct.stored.is_some()
        || call.server.delivery.table().contacts_of(&to).is_empty()
        || key.is_some_and(|key| broker.has_direct_key(key, now.instant))
    {
        return None;
    }

    let id = match key {
        Some(key) => digest(&[key]),
        None => broker.channels.history.next_id(now.wall, 1).to_string(),
    };
    let command = &call.command();
    let headers = parse_headers(&call.caller, command).ok()?;
    Some(DirectMessage {
        to,
        from: call.caller.name.to_string(),
        notification_id: format!("msg_{id}"),
        at: now.wall,
        content: direct_content(payload(command, "data")?, &headers),
        is_confidential: call.caller.principal().account().is_some(),
        stored: None,
        is_quiet: false,
    })
}

/// Delivers a message to its recipient's connections on all servers.
async fn send_to_connections(
    call: &OwnedCall,
    user: UserConnections,
    direct: &OutgoingDirect,
) -> Result<Reply> {
    let OwnedCall { server, client, .. } = call;
    let broker = &server.broker;
    // A stored message was counted when it was published.
    broker
        .counters
        .messages_in
        .add(direct.stored.is_none().into());
    client.messages_in.fetch_add(1, Ordering::Relaxed);

    let message = Forwarded {
        direct: direct.clone(),
        from: call.caller.name.to_string(),
        from_id: client.id.to_string(),
        origin: broker.origin.clone(),
        at: clock::timestamp(),
    };
    let mut local = None;
    if !user.local.is_empty() {
        local = Some(deliver(server, &message, &user.local, |to| {
            client.record_recipient(to.key)
        }));
    }
    let remote = server
        .rpc
        .gather(&DELIVER, &message, user.remote, server.cluster.peer_timeout);
    // A message to an account may yet go to its mailbox, where later ones must not overtake it.
    let remote = if server.access.is_account(&user.name) {
        remote.await
    } else {
        call.pipelined(remote).await?
    };

    let deliveries = successes(local, remote)?;
    let mut welcomes = deliveries
        .iter()
        .filter_map(|it| Some((&it.name, it.welcome.as_ref()?)));
    if let Some((name, welcome)) = welcomes.next() {
        call.send_notice("welcome", &format!("welcome from {name}: {welcome}"));
    }
    Ok(Reply::Msg(MsgReply {
        to: deliveries[0].name.clone(),
        delivered_to: deliveries
            .into_iter()
            .flat_map(|it| it.client_ids)
            .collect(),
        stored: message.direct.stored,
    }))
}

/// The handler of [`DELIVER`].
pub(crate) async fn deliver_forwarded(
    server: Arc<Server>,
    message: Forwarded,
) -> Result<Delivered> {
    let to = message.direct.account();
    let clients = server.broker.clients.find(to);
    if clients.is_empty() {
        return Err(not_connected_here(&server.broker, to));
    }
    let payload = message.direct.payload.get();
    if validate_client_name(&message.from).is_err()
        || matches!(payload, Payload::Json(raw) if Scanner::new(raw).value().is_err())
    {
        return Err(ProtocolError::bad_argument("invalid direct message"));
    }
    deliver(&server, &message, &clients, |to| {
        to.record_remote_sender(&message.from_id)
    })
}

/// Queues a message for the recipient's connections on this server.
///
/// `is_first_contact` returns whether the sender has yet to see a connection's welcome text.
fn deliver(
    server: &Server,
    message: &Forwarded,
    to: &[Arc<Client>],
    is_first_contact: impl Fn(&Client) -> bool,
) -> Result<Delivered> {
    let direct = &message.direct;
    let at = Rfc3339::new(message.at);
    let event = DirectRef {
        from: &message.from,
        origin: &message.origin,
        at: at.as_str(),
        payload: direct.payload.get(),
        stored: direct.stored.as_ref(),
        is_quiet: false,
    };
    let to = &to[..to.len().min(MAX_RECIPIENTS)];
    let key = direct.idempotency_key.as_deref();
    let client_ids = server
        .broker
        .send_direct_to_all(to, event, key, &mut server.writer.turn())?;
    let welcome = to.iter().find_map(|client| match client.welcome() {
        Some(welcome) if is_first_contact(client) => Some(welcome),
        _ => None,
    });
    Ok(Delivered {
        client_ids,
        name: to[0].name().to_string(),
        welcome,
    })
}
