//! Channels and their settings. This file has the `subscribe` and `unsubscribe` commands.

pub mod db;
pub(crate) mod durable;
pub(crate) mod import;
mod limits;
pub(crate) mod list;
pub(crate) mod lookup;
pub(crate) mod metadata;
mod settings;
pub(crate) mod sync;
pub(crate) mod team;

use super::history::parse_since;
use super::queues;
use crate::context::{Call, Outcome, OwnedCall, Result, Server, check_channel_count};
use crate::history::replay::{ReplayMode, ReplayStart, replay};
use crate::queues::parse_consumer_config;
use hubbub_broker::groups::GroupKey;
use hubbub_broker::{Client, ClientSubscription, ENTRY_COST, Now, ReadStart, TurnContext};
use hubbub_cluster::rpc::Procedure;
use hubbub_shared::clock;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{ClientName, Pattern, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
use hubbub_shared::protocol::reply::{Reply, SubscribedReply};
use std::borrow::Cow;
use std::sync::Arc;

/// Number of subscriptions that are added before checking whether the turn has used up its work
/// budget.
const SUBSCRIBE_CHUNK: usize = 32;
/// The measured cost of adding one subscription, in units of a turn's work budget.
const SUBSCRIBE_COST: usize = 512;

/// A barrier: its result confirms that a peer has processed all earlier frames of the link.
const SYNC: Procedure<(), ()> = Procedure::new("sync");

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&SYNC, |_, ()| async move { Ok(()) });
    server.serve_procedure(&list::CHANNELS, list::list_for_peer);
}

/// Parses the patterns in the `channel` and `channels` arguments.
fn parse_patterns(command: &Command<'_>, max: usize) -> Result<Vec<Pattern>> {
    let mut words: Vec<Cow<'_, str>> = command.words("channels")?;
    words.extend(command.words("channel")?);
    if words.is_empty() {
        return Err(command.missing_argument("channel"));
    }
    check_channel_count(words.len(), max)?;
    words.iter().map(|word| Pattern::parse(word)).collect()
}

impl Server {
    /// Checks that a client may read every pattern in `subscriptions`. If a subscription filters
    /// its messages by ACL, the client needs read access to only some of the matching channels.
    pub fn authorize_subscribe(
        &self,
        client: &Client,
        subscriptions: &[ClientSubscription],
    ) -> Result<()> {
        let access = &self.access;
        let login = client.login();
        let login = login.as_deref();
        for subscription in subscriptions {
            let pattern = subscription.pattern.as_str();
            let filter = subscription
                .handler
                .as_ref()
                .and_then(|handler| handler.filter());
            if subscription.has_capability
                || filter.is_some() && access.may_read_some_channels(login, pattern)
            {
                continue;
            }
            let kind = SubjectKind::Channel;
            access.authorize(login, Some(client), Permission::Read, kind, pattern)?;
            if let Some(key) = consumer_group(subscription) {
                self.authorize_join(login, &key)?;
            }
        }
        Ok(())
    }

    /// Authorizes and adds subscriptions atomically: if one is rejected, the others are rolled
    /// back.
    pub fn subscribe(
        &self,
        client: &Arc<Client>,
        subscriptions: &[ClientSubscription],
        turn: &mut TurnContext,
    ) -> Result<()> {
        self.authorize_subscribe(client, subscriptions)?;
        let channels = &self.broker.channels;
        let max = self.broker.limits.max_subscriptions;
        // A single subscription never needs a rollback.
        let undoable = if subscriptions.len() > 1 {
            subscriptions
        } else {
            &[]
        };
        let previous: Vec<_> = undoable
            .iter()
            .filter_map(|subscription| client.replaced_by(subscription))
            .collect();
        turn.consume_budget(subscriptions.len() * (SUBSCRIBE_COST + client.subscription_count()));

        for (n, subscription) in subscriptions.iter().enumerate() {
            let mut subscription = subscription.clone();
            if let (Some(name), None) = (subscription.group.clone(), subscription.consumer_config) {
                let login = client.login();
                let group = self.queue_group_name(login.as_deref(), &subscription.pattern, &name);
                subscription.group = Some(group);
                subscription.group_name = Some(name);
            }
            if let Err(error) = channels.subscribe(client, subscription, max, turn.now) {
                self.roll_back(client, &subscriptions[..n], &previous, turn);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Removes the `added` subscriptions, and restores the `previous` ones that they replaced. One
    /// that the client may no longer read, or whose consumer group is deleted, is revoked instead.
    pub(crate) fn roll_back(
        &self,
        client: &Arc<Client>,
        added: &[ClientSubscription],
        previous: &[ClientSubscription],
        turn: &mut TurnContext,
    ) {
        let broker = &self.broker;
        // Remove first, so that the restored subscriptions are within the client's limits.
        for new in added {
            if !previous.iter().any(|old| old.replaces(new)) {
                broker
                    .channels
                    .unsubscribe_first(client, |existing| existing.replaces(new));
            }
        }

        let is_replaced = |old: &&ClientSubscription| added.iter().any(|new| old.replaces(new));
        for mut old in previous.iter().filter(is_replaced).cloned() {
            let pattern = old.pattern.clone();
            // A queue group's internal name depends on the client's current permissions.
            old.group = old.group_name.take().or(old.group);
            let is_group_deleted =
                consumer_group(&old).is_some_and(|key| broker.groups.find(&key).is_none());
            if is_group_deleted || self.subscribe(client, &[old], turn).is_err() {
                self.revoke_subscription(client, &pattern, turn);
            }
        }
    }
}

/// Returns the key of the consumer group that a subscription joins, if it has `ack=on`.
fn consumer_group(subscription: &ClientSubscription) -> Option<GroupKey> {
    subscription.consumer_config?;
    Some((subscription.pattern.clone(), subscription.group.clone()?))
}

pub(super) async fn subscribe(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let patterns = parse_patterns(command, call.server.broker.limits.max_subscriptions)?;
    let group = command.text("group")?;
    let group = group.as_deref().map(parse_group_name).transpose()?;
    let consumer_config = parse_consumer_config(command, group.is_some())?;
    let since = parse_replay_start(&call)?;
    let subscription = |pattern: &Pattern| ClientSubscription {
        group: group.clone(),
        consumer_config,
        ..ClientSubscription::new(pattern.clone())
    };
    let subscriptions: Vec<_> = patterns.iter().map(subscription).collect();

    match (&group, since) {
        (Some(group), _) if consumer_config.is_some() => {
            let backfill_after = since.map(ReplayStart::backfill_after);
            queues::create_groups(&call, &patterns, group, backfill_after).await?;
        }
        (Some(_), Some(_)) => {
            return Err(ProtocolError::bad_argument(
                "since requires ack=on in a group, because other groups receive only new messages",
            ));
        }
        (None, Some(since)) => return replay(call, subscriptions, since, ReplayMode::Follow).await,
        (_, None) => {}
    }
    add_subscriptions(&call, &subscriptions).await?;
    confirm_subscriptions(call, subscriptions).await
}

/// Like [`Server::subscribe`], in as many turns as that takes.
async fn add_subscriptions(call: &OwnedCall, subscriptions: &[ClientSubscription]) -> Result<()> {
    let OwnedCall { server, client, .. } = call;
    let previous = client.subscriptions();
    let mut turn = server.writer.command_turn();
    let mut added = 0;
    for chunk in subscriptions.chunks(SUBSCRIBE_CHUNK) {
        turn.yield_if_needed().await;
        if let Err(error) = server.subscribe(client, chunk, &mut turn) {
            server.roll_back(client, &subscriptions[..added], &previous, &mut turn);
            return Err(error);
        }
        added += chunk.len();
    }
    Ok(())
}

/// Returns the reply to `subscribe`, once the connected peers have applied the `subscriptions` that
/// the caller has just made.
pub async fn confirm_subscriptions(
    call: Arc<OwnedCall>,
    subscriptions: Vec<ClientSubscription>,
) -> Result<Reply> {
    let reply = subscribe_reply(&call, &subscriptions);
    call.pipelined(sync_peers(&call.server, &call.client))
        .await?;
    Ok(reply)
}

/// Sends a client's new subscriptions and services to the connected peers at once. The future
/// completes when they have applied them.
///
/// It does not wait long for a slow peer. The client then receives a notice later if it may have
/// missed messages from that peer.
pub(crate) fn sync_peers(
    server: &Server,
    client: &Arc<Client>,
) -> impl Future<Output = ()> + use<> {
    let Server { broker, rpc, .. } = server;
    let cluster = server.cluster.clone();
    let client = client.clone();
    let peers = cluster.peers.all();
    if !peers.is_empty() {
        cluster
            .peers
            .replicate_changes(broker, &mut server.writer.turn());
    }
    let responses = rpc.gather(&SYNC, &(), peers.into(), cluster.peer_timeout / 4);
    async move {
        let late = responses.await.missing;
        cluster.peers.mark_unconfirmed(&late, &client, Now::read());
    }
}

/// Parses the `since` argument of `subscribe`.
fn parse_replay_start(call: &OwnedCall) -> Result<Option<ReplayStart>> {
    let command = &call.command();
    if command.value("since").is_none() {
        return Ok(None);
    }
    if let Ok(Some(text)) = command.text("since")
        && text.contains('.')
        && let Ok(cursor) = text.parse::<Cursor>()
    {
        return Ok(Some(ReplayStart::AfterClientCursor(cursor)));
    }
    match parse_since(call, "since")? {
        ReadStart::AfterId(id) => Ok(Some(ReplayStart::AfterClientCursor(id.into()))),
        ReadStart::Time(at) => Ok(Some(ReplayStart::At(at))),
        _ => Err(crate::history::unexpected_seq("since")),
    }
}

/// Builds the reply to `subscribe`.
pub(super) fn subscribe_reply(call: &OwnedCall, subscriptions: &[ClientSubscription]) -> Reply {
    let OwnedCall { server, client, .. } = call;
    let channels = subscriptions
        .iter()
        .map(|it| it.pattern.to_string())
        .collect();
    let mut id = None;
    let mut position = None;
    if client.format().has_ids {
        let tail = server.broker.channels.tail.lock();
        id = Some(
            server
                .broker
                .channels
                .history
                .next_id(clock::timestamp(), 1),
        );
        position = Some(MessageId::durable(tail.position_of(client)));
    }
    Reply::Subscribed(SubscribedReply {
        channels,
        id,
        position,
        summary: "subscribed to",
    })
}

fn parse_group_name(text: &str) -> Result<Arc<str>> {
    let Ok(name) = ClientName::parse(text) else {
        let message = format!(
            "invalid group name {}: expected up to {MAX_NAME_BYTES} characters from A-Z a-z 0-9 _ \
             - .",
            quote(text)
        );
        return Err(ProtocolError::new(Code::BadName, message));
    };
    Ok(name.shared())
}

pub(super) fn unsubscribe(call: Call<'_>) -> Result<Outcome> {
    let broker = &call.server.broker;
    let client = call.caller.client()?;
    let patterns = parse_patterns(call.command, broker.limits.max_subscriptions)?;
    let previous = client.subscriptions();
    call.turn
        .consume_budget(patterns.len() * (ENTRY_COST + previous.len()));
    if let Some(pattern) = patterns
        .iter()
        .find(|p| !previous.iter().any(|s| s.pattern == **p))
    {
        let message = format!("not subscribed to {pattern}; use whoami to list your subscriptions");
        return Err(ProtocolError::new(Code::NotSubscribed, message));
    }

    for pattern in &patterns {
        broker.channels.unsubscribe(client, pattern);
    }
    let channels = patterns.iter().map(Pattern::to_string).collect();
    Ok(Outcome::Reply(Reply::Subscribed(SubscribedReply {
        channels,
        id: None,
        position: None,
        summary: "unsubscribed from",
    })))
}
