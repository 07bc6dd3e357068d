//! The `msg` command.
//!
//! A message between two accounts is first committed to the channel of their conversation. Every
//! message then goes to the recipient's connections as a `direct` event, or to the recipient's
//! inbox if none of them accepts it.

use super::{UserConnections, collect_successes, offline, resolve_name};
use crate::context::{
    Call, Caller, Outcome, RequestContext, Result, Server, payload, scatter_gather,
    scatter_gather_then, spawn_then,
};
use crate::publish::idempotency::scope_keys;
use crate::publish::parse_headers;
use crate::publish::single::{PublishFuture, SingleMessage};
use hubbub_auth::{account_key, digest};
use hubbub_cluster::rpc::{self, DirectReceipt, ForwardedDirect, PeerRequest};
use hubbub_hub::dedup::IdempotencyKeys;
use hubbub_hub::{Client, Item, TurnContext, check_size};
use hubbub_paging::delivery::{DirectMessage, Wakeups, enqueue_direct};
use hubbub_runtime::rt;
use hubbub_services::GatheredResponses;
use hubbub_shared::clock;
use hubbub_shared::encoding::{DirectRef, Outgoing, Payload, PayloadBuf};
use hubbub_shared::message::Headers;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::names::direct::direct_channel;
use hubbub_shared::names::{ClientName, fold_case};
use hubbub_shared::protocol::error::Code;
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_shared::protocol::reply::{MsgReply, Reply};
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

/// A direct message on its way to the recipient.
#[derive(Clone)]
pub(super) struct OutgoingDirect {
    /// The recipient's name, which may end with `@SERVER`.
    to: String,
    pub payload: PayloadBuf<'static>,
    /// The sender's idempotency key, scoped to the sender and the recipient.
    pub idempotency_key: Option<String>,
    pub stored: Option<StoredDirect>,
}

impl OutgoingDirect {
    /// Returns the recipient's name without a server. Accounts are the same on all servers.
    pub(super) fn account(&self) -> &str {
        self.to.split('@').next().unwrap_or_default()
    }

    /// Returns the reply for a message that no connection has received.
    pub(super) fn undelivered_reply(&self) -> Reply {
        Reply::Msg(MsgReply {
            delivered_to: Vec::new(),
            stored: self.stored.clone(),
            to: self.account().to_owned(),
        })
    }
}

pub(crate) fn msg(call: Call<'_>) -> Result<Outcome> {
    let server = call.server;
    let command = call.command;
    let payload = payload(command, "data").ok_or_else(|| command.missing_argument("data"))?;
    let headers = parse_headers(call.caller, command)?;
    check_size(payload, headers.as_json(), &server.hub.limits)?;

    let mut direct = OutgoingDirect {
        to: command.required("to")?.into_owned(),
        payload: with_attachment_url(payload, &headers),
        idempotency_key: None,
        stored: None,
    };
    // `once` is the protocol's name for the idempotency key.
    let once = command.text("once")?;
    direct.idempotency_key =
        server.scoped_idempotency_key(call.caller, &fold_case(direct.account()), once.clone())?;

    let recipient = server
        .access
        .cache()
        .account(direct.account())
        .map(|to| to.id());
    let is_writable = server.store.is_writable();
    let (Some(from), Some(to), true) = (call.caller.principal().account(), recipient, is_writable)
    else {
        return send_to_recipient(call.into_context(), direct);
    };

    if !charge_storage(server, call.caller, payload.len() + headers.byte_len()) {
        return send_to_recipient(call.into_context(), direct);
    }

    let channel = direct_channel(&account_key(from), &account_key(&to));
    let item = Item {
        headers: headers.as_json(),
        ..Item::new(payload)
    };
    let from = ClientName::parse(&from.name)?;
    let commit = commit(server, call.caller, &channel, &from, item, once, call.turn)?;
    let deadline = (!is_offline(server, &direct)).then(|| call.turn.now.instant + MAX_STORE_WAIT);
    let committed = async move {
        match deadline {
            Some(deadline) => rt::timeout_at(deadline, commit).await,
            None => Some(commit.await),
        }
    };

    spawn_then(call.into_context(), committed, move |ctx, committed| {
        let id = match committed {
            Some(Ok(Some(published))) => published.first_id,
            Some(Err(error)) if is_offline(ctx.server, &direct) => return Err(error),
            // A connected recipient receives the message even if the database is unavailable.
            _ => return send_to_recipient(ctx, direct),
        };
        direct.stored = Some(StoredDirect { channel, id });
        let attempt = RequestContext {
            turn: ctx.turn,
            ..ctx
        };
        send_to_recipient(attempt, direct.clone()).or_else(|_| fall_back_to_inbox(ctx, direct))
    })
}

/// Completes the command for a stored message that no connection is known to have received. The
/// message is safe in its conversation, so the command succeeds whatever happens to this copy.
fn fall_back_to_inbox(ctx: RequestContext<'_>, direct: OutgoingDirect) -> Result<Outcome> {
    let reply = direct.undelivered_reply();
    offline::store(ctx, direct, None).or(Ok(Outcome::Reply(reply)))
}

/// Charges the caller's daily quota for storing a direct message of `bytes` bytes. Returns `false`
/// if the message does not fit.
pub(crate) fn charge_storage(server: &Server, caller: &Caller, bytes: usize) -> bool {
    let account = caller.principal().namespace();
    let size = (ROW_BYTES + bytes) as u64;
    server.access.is_admin(caller.login.as_deref())
        || server.direct_quota.consume(&account, size, clock::now())
}

/// Commits a direct message to the channel of its conversation. A repeated idempotency `key` yields
/// the outcome of the original.
fn commit(
    server: &Server,
    caller: &Caller,
    channel: &str,
    from: &ClientName,
    item: Item<'_>,
    key: Option<Cow<'_, str>>,
    turn: &mut TurnContext,
) -> Result<PublishFuture> {
    let channel = server.open_channel_for(caller, channel, 1, turn.now)?;
    let mut message = SingleMessage::new(channel, from, item);
    message.is_durable = true;
    if let Some(key) = key {
        let key = IdempotencyKeys::new(key, 0)?;
        message.key = Some(scope_keys(&server.key_scope(caller), &key));
    }
    server.publish_message(message, turn)
}

/// Returns the payload of a `direct` event, which has no headers to describe an attachment.
pub(super) fn with_attachment_url(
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
            remote.servers.is_empty() && !local.iter().any(|client| client.accepts_direct())
        }
    };
    server.access.is_account(direct.account())
        && has_no_connection(&direct.to)
        && has_no_connection(direct.account())
}

/// Sends a message to the recipient's routes, and to the recipient's connections or inbox.
fn send_to_recipient(ctx: RequestContext<'_>, direct: OutgoingDirect) -> Result<Outcome> {
    let server = ctx.server;
    let routed = routed_copy(&ctx, &direct);
    if is_offline(server, &direct) {
        return offline::store(ctx, direct, routed);
    }

    let connections = resolve_name(server, &direct.to)?;
    let routed = match routed {
        Some(routed) if server.store.has_capacity(direct.payload.get().len()) => routed,
        _ => return send_to_connections(ctx, connections, direct),
    };
    let delivery = server.delivery.clone();
    let enqueue = server.store.transact(move |sql| {
        let mut wakeups = Wakeups::default();
        enqueue_direct(sql, &delivery.table(), &routed, None, &mut wakeups).map(|()| wakeups)
    });
    let delivery = server.delivery.clone();
    // If the wait ends first, the transaction still runs, and a poll finds its jobs.
    let enqueued = rt::timeout_at(ctx.turn.now.instant + MAX_ENQUEUE_WAIT, async move {
        enqueue.await.map(|wakeups| delivery.wake(wakeups))
    });
    spawn_then(ctx, enqueued, move |ctx, _| {
        match resolve_name(ctx.server, &direct.to) {
            Ok(connections) => send_to_connections(ctx, connections, direct),
            // The recipient has disconnected during the commit.
            Err(_) => offline::store(ctx, direct, None),
        }
    })
}

/// Returns the copy of a message for the recipient's routes, such as their devices. Returns `None`
/// if there are none, if the message is a duplicate, or if storing it has queued that copy.
fn routed_copy(ctx: &RequestContext<'_>, direct: &OutgoingDirect) -> Option<DirectMessage> {
    let hub = &ctx.server.hub;
    let to = fold_case(direct.account());
    let now = ctx.turn.now;
    let key = direct.idempotency_key.as_deref();
    if direct.stored.is_some()
        || ctx.server.delivery.table().contacts_of(&to).is_empty()
        || key.is_some_and(|key| hub.has_direct_key(key, now.instant))
    {
        return None;
    }

    let id = match key {
        Some(key) => digest(&[key]),
        None => hub.channels.history.next_id(now.unix_ms, 1).to_string(),
    };
    Some(DirectMessage {
        to,
        from: ctx.caller.name.to_string(),
        notification_id: format!("msg_{id}"),
        at_ms: now.unix_ms,
        payload: direct.payload.clone(),
        is_confidential: ctx.caller.principal().account().is_some(),
        stored: None,
        is_quiet: false,
    })
}

/// Delivers a message to its recipient's connections on all servers.
fn send_to_connections(
    ctx: RequestContext<'_>,
    connections: UserConnections,
    direct: OutgoingDirect,
) -> Result<Outcome> {
    let UserConnections {
        name,
        local,
        remote,
    } = connections;
    let hub = &ctx.server.hub;
    let client = ctx.caller.client()?.clone();
    // A stored message was counted when it was published.
    hub.counters.messages_in.add(direct.stored.is_none().into());
    client.messages_in.fetch_add(1, Ordering::Relaxed);
    let from = ctx.caller.name.as_str();
    let local = (!local.is_empty()).then(|| {
        let timestamp = ctx.turn.timestamp;
        let event = DirectRef {
            from,
            origin: &hub.origin,
            at: timestamp.as_str(),
            payload: direct.payload.get(),
            stored: direct.stored.as_ref(),
        };
        rpc::deliver_direct(
            &local,
            event,
            direct.idempotency_key.as_deref(),
            |to| client.record_recipient(to.key),
            hub,
            ctx.turn,
        )
    });
    let stored = direct.stored.clone();
    let collect = move |mut gathered: GatheredResponses<'_>| {
        delivered_reply(local, &mut gathered, &client, stored)
    };
    if remote.servers.is_empty() {
        let no_responses = GatheredResponses {
            hub,
            responses: Vec::new(),
            missing: Vec::new(),
            turn: ctx.turn,
        };
        return collect(no_responses).map(Outcome::Reply);
    }

    let is_account = ctx.server.access.is_account(&name);
    let request = PeerRequest::Direct(ForwardedDirect {
        to: name,
        from: from.to_owned(),
        from_id: ctx.caller.client()?.id.to_string(),
        at_ms: ctx.turn.now.unix_ms,
        payload: direct.payload.clone(),
        idempotency_key: direct.idempotency_key.clone(),
        stored: direct.stored.clone(),
    });
    if !is_account {
        return scatter_gather(ctx, &request, remote, collect);
    }
    let finish = move |ctx: RequestContext<'_>, result: Result<Reply>| match result {
        Err(_) if direct.stored.is_some() => fall_back_to_inbox(ctx, direct),
        // The account's connections on peers have closed, or none of them accepts direct messages.
        Err(error) if matches!(error.code, Code::NotAllowed | Code::NoSuchClient) => {
            offline::store(ctx, direct, None)
        }
        result => result.map(Outcome::Reply),
    };
    scatter_gather_then(ctx, &request, remote, collect, finish)
}

/// Builds the reply from the receipts of all servers. Fails unless at least one connection received
/// the message.
fn delivered_reply(
    local: Option<Result<DirectReceipt>>,
    gathered: &mut GatheredResponses<'_>,
    client: &Arc<Client>,
    stored: Option<StoredDirect>,
) -> Result<Reply> {
    let deliveries = collect_successes(local, gathered)?;
    if let Some((name, welcome)) = deliveries
        .iter()
        .find_map(|delivery| Some((&delivery.name, delivery.welcome.as_ref()?)))
    {
        let notice = format!("welcome from {name}: {welcome}");
        gathered.hub.send(
            client,
            &Outgoing::Notice("welcome", &notice),
            0,
            gathered.turn,
        );
    }
    let to = deliveries
        .first()
        .map(|delivery| delivery.name.clone())
        .unwrap_or_default();
    let delivered_to = deliveries
        .into_iter()
        .flat_map(|delivery| delivery.delivered_to)
        .collect();
    Ok(Reply::Msg(MsgReply {
        delivered_to,
        stored,
        to,
    }))
}
