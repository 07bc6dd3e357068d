//! The `subscribe`, `unsubscribe` and `who` commands.

pub(crate) mod import;
pub(crate) mod list;
pub(crate) mod metadata;
pub(crate) mod team;

use super::groups::{self, parse_consumer_config};
use super::replay::{ReplayMode, ReplayStart, replay};
use crate::context::{
    Call, Caller, Outcome, RequestContext, Result, Server, check_channel_count, gather_list,
    parse_time, reply_after_sync, run_bulk_read, run_incrementally,
};
use hubbub_cluster::rpc::PeerRequest;
use hubbub_cluster::rpc::lists::{self, ENTRY_COST};
use hubbub_hub::{Client, ClientSubscription, MemberConfig, ReadStart, TurnContext};
use hubbub_shared::message::Seq;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{ClientName, Pattern, quote, validate_channel_name};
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

impl super::Server {
    /// Checks that a client may read every pattern in `subscriptions`. If a subscription filters
    /// its messages by ACL, the client needs read access to only some of the matching channels.
    pub fn authorize_subscribe(
        &self,
        client: &Client,
        subscriptions: &[ClientSubscription],
    ) -> Result<()> {
        let login = client.login();
        subscriptions.iter().try_for_each(|subscription| {
            let pattern = subscription.pattern.as_str();
            let is_filtered = subscription
                .handler
                .as_ref()
                .is_some_and(|handler| handler.filter().is_some());
            if is_filtered
                && self
                    .access
                    .may_read_some_channels(login.as_deref(), pattern)
            {
                return Ok(());
            }
            self.access.authorize(
                login.as_deref(),
                Some(client),
                Permission::Read,
                SubjectKind::Channel,
                pattern,
            )?;
            match (&subscription.group, subscription.consumer_config) {
                (Some(group), Some(_)) => self.authorize_join(
                    login.as_deref(),
                    &(subscription.pattern.clone(), group.clone()),
                ),
                _ => Ok(()),
            }
        })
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
        let channels = &self.hub.channels;
        let max = self.hub.limits.max_subscriptions;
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
                subscription.group = Some(self.queue_group_name(
                    client.login().as_deref(),
                    &subscription.pattern,
                    &name,
                ));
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
        let hub = &self.hub;
        // Remove first, so that the restored subscriptions are within the client's limits.
        for new in added {
            if !previous.iter().any(|old| old.replaces(new)) {
                hub.channels
                    .unsubscribe_first(client, |existing| existing.replaces(new));
            }
        }

        let is_replaced = |old: &&ClientSubscription| added.iter().any(|new| old.replaces(new));
        for mut old in previous.iter().filter(is_replaced).cloned() {
            let pattern = old.pattern.clone();
            // A queue group's internal name depends on the client's current permissions.
            old.group = old.group_name.take().or(old.group);
            let is_group_deleted = match (&old.group, old.consumer_config) {
                (Some(name), Some(_)) => {
                    hub.groups.find(&(pattern.clone(), name.clone())).is_none()
                }
                _ => false,
            };
            if is_group_deleted || self.subscribe(client, &[old], turn).is_err() {
                self.revoke_subscription(client, &pattern, turn);
            }
        }
    }
}

pub(super) fn subscribe(call: Call<'_>) -> Result<Outcome> {
    let patterns = parse_patterns(call.command, call.server.hub.limits.max_subscriptions)?;
    let group: Option<Arc<str>> = match call.command.text("group")? {
        Some(group) => Some(parse_group_name(&group)?),
        None => None,
    };
    let consumer_config = parse_consumer_config(call.command, group.is_some())?;
    let since = parse_replay_start(call.command, call.turn.now.unix_ms)?;
    if let (Some(name), Some(_)) = (group.clone(), consumer_config) {
        let keys = patterns
            .iter()
            .map(|pattern| (pattern.clone(), name.clone()))
            .collect();
        let backfill_after = since.map(ReplayStart::backfill_after);
        return groups::create_and_join(call, keys, backfill_after, move |ctx| {
            add_subscriptions(ctx, patterns, group, consumer_config)
        });
    }

    if since.is_some() {
        if group.is_some() {
            return Err(ProtocolError::bad_argument(
                "since requires ack=on in a group, because other groups receive only new messages",
            ));
        }
        let subscriptions = patterns.into_iter().map(ClientSubscription::new).collect();
        return call.server.subscribe_and_reply(
            call.caller,
            call.command.id,
            subscriptions,
            since,
            call.turn,
        );
    }
    add_subscriptions(call.into_context(), patterns, group, consumer_config)
}

/// Adds the subscriptions of a `subscribe` command, and replies.
fn add_subscriptions(
    ctx: RequestContext<'_>,
    patterns: Vec<Pattern>,
    group: Option<Arc<str>>,
    consumer_config: Option<MemberConfig>,
) -> Result<Outcome> {
    let previous = ctx.caller.client()?.subscriptions();
    let mut added = 0;
    run_incrementally(ctx, move |mut ctx| {
        let RequestContext {
            server,
            caller,
            turn,
            ..
        } = &mut ctx;
        let client = caller.client().ok()?;
        for chunk in patterns[added..].chunks(SUBSCRIBE_CHUNK) {
            if turn.should_yield() {
                return None;
            }
            let to_subscription = |pattern: &Pattern| ClientSubscription {
                group: group.clone(),
                consumer_config,
                ..ClientSubscription::new(pattern.clone())
            };
            let subscriptions: Vec<_> = chunk.iter().map(to_subscription).collect();
            if let Err(error) = server.subscribe(client, &subscriptions, turn) {
                server.roll_back(
                    client,
                    &patterns[..added]
                        .iter()
                        .map(to_subscription)
                        .collect::<Vec<_>>(),
                    &previous,
                    turn,
                );
                return Some(Err(error));
            }
            added += chunk.len();
        }
        let reply = subscribe_reply(patterns.iter(), client, server, turn);
        Some(reply_after_sync(ctx, reply))
    })
}

/// Parses the `since` argument of `subscribe`.
fn parse_replay_start(command: &Command<'_>, now_ms: i64) -> Result<Option<ReplayStart>> {
    if command.value("since").is_none() {
        return Ok(None);
    }
    let text = command
        .text("since")
        .ok()
        .flatten()
        .filter(|text| text.contains('.'));
    if let Some(cursor) = text.and_then(|text| text.parse::<Cursor>().ok()) {
        return Ok(Some(ReplayStart::AfterClientCursor(cursor)));
    }
    match parse_since(command, "since", now_ms)? {
        ReadStart::AfterId(id) => Ok(Some(ReplayStart::AfterClientCursor(id.into()))),
        ReadStart::Time(at_ms) => Ok(Some(ReplayStart::At(at_ms))),
        _ => Err(ProtocolError::bad_argument(
            "since must be a message id, a time or an age here, because seq differs between \
             servers",
        )),
    }
}

/// Builds the reply to `subscribe`.
pub(super) fn subscribe_reply<'a>(
    patterns: impl Iterator<Item = &'a Pattern>,
    client: &Client,
    server: &Server,
    turn: &TurnContext,
) -> Reply {
    let channels = patterns.map(Pattern::to_string).collect();
    let mut id = None;
    let mut position = None;
    if client.format().has_ids {
        let tail = server.hub.channels.tail.lock();
        id = Some(server.hub.channels.history.next_id(turn.now.unix_ms, 1));
        position = Some(MessageId::durable(tail.position_of(client)));
    }
    Reply::Subscribed(SubscribedReply {
        channels,
        id,
        position,
        summary: "subscribed to",
    })
}

impl super::Server {
    /// Subscribes a caller, and replies once all connected peers have applied the subscriptions.
    /// With `since`, earlier messages are replayed first.
    pub fn subscribe_and_reply(
        &self,
        caller: &Caller,
        id: Option<&str>,
        subscriptions: Vec<ClientSubscription>,
        since: Option<ReplayStart>,
        turn: &mut TurnContext,
    ) -> Result<Outcome> {
        let ctx = RequestContext {
            server: self,
            caller,
            id,
            turn,
        };
        if let Some(since) = since {
            return run_bulk_read(ctx, move |ctx| {
                replay(ctx, subscriptions, since, ReplayMode::Follow)
            });
        }
        let client = caller.client()?;
        self.subscribe(client, &subscriptions, ctx.turn)?;
        let reply = subscribe_reply(
            subscriptions
                .iter()
                .map(|subscription| &subscription.pattern),
            client,
            self,
            ctx.turn,
        );
        reply_after_sync(ctx, reply)
    }
}

fn parse_group_name(text: &str) -> Result<Arc<str>> {
    let invalid_name = |_| {
        let message = format!(
            "invalid group name {}: expected up to {MAX_NAME_BYTES} characters from A-Z a-z 0-9 _ \
             - .",
            quote(text)
        );
        ProtocolError::new(Code::BadName, message)
    };
    ClientName::parse(text)
        .map(|name| name.shared())
        .map_err(invalid_name)
}

pub(super) fn unsubscribe(call: Call<'_>) -> Result<Outcome> {
    let hub = &call.server.hub;
    let client = call.caller.client()?;
    let patterns = parse_patterns(call.command, hub.limits.max_subscriptions)?;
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
        hub.channels.unsubscribe(client, pattern);
    }
    let channels = patterns.iter().map(Pattern::to_string).collect();
    Ok(Outcome::Reply(Reply::Subscribed(SubscribedReply {
        channels,
        id: None,
        position: None,
        summary: "unsubscribed from",
    })))
}

pub(super) fn who(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let channel = validate_channel_name(&name)?.to_owned();
    gather_list(
        call,
        PeerRequest::Who {
            channel: channel.clone(),
        },
        |visibility| lists::who(channel, visibility),
        true,
    )
}

/// Parses a `since` or `after` argument.
pub(super) fn parse_since(command: &Command<'_>, name: &str, now_ms: i64) -> Result<ReadStart> {
    let Ok(text) = command.text(name) else {
        return Ok(command
            .number(name)?
            .map(Seq::new)
            .map_or(ReadStart::Start, ReadStart::AfterSeq));
    };
    let Some(text) = text else {
        return Ok(ReadStart::Start);
    };
    if let Ok(seq) = text.parse() {
        return Ok(ReadStart::AfterSeq(Seq::new(seq)));
    }
    if let Ok(id) = text.parse() {
        return Ok(ReadStart::AfterId(id));
    }
    if let Some(at_ms) = parse_time(&text, now_ms, -1) {
        return Ok(ReadStart::Time(at_ms));
    }
    let expected =
        "must be a message id or seq, a time such as 2026-05-01T09:30:00Z, or an age such as 10m";
    Err(ProtocolError::bad_argument(format!(
        "{name} {expected}, not {}",
        quote(&text)
    )))
}
