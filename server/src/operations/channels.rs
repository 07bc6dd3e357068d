//! Commands about channels: which exist, who is subscribed, what was published.

use super::context::{
    done, gather, in_parts, moment, no_such_channel, short_text, when_known, Asker, Call, Caller, Outcome,
    Result,
};
use super::durable::when_kept;
use super::groups::{self, terms};
use super::ownership::{check_owner, with_is_unused};
use super::replay::{not_for_groups, Replay, Start};
use super::{transfer, Server};
use crate::cluster::lists::{self, LOOK};
use crate::cluster::questions::Question;
use crate::retention;
use hubbub_hub::{
    is_servers_own, Batch, Channel, Client, Creator, Hub, Retention, Since, Stamp, Subscription, Terms, Topic,
};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::command::Command;
use hubbub_shared::cursor::Cursor;
use hubbub_shared::limits::{MAX_NAME_BYTES, MAX_REPLAYED_PATTERNS, MIN_RETENTION};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{channel_str, is_hubs_own, is_inbox, quote, ClientName, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, Reply, SubscribedReply, TopicReply};
use hubbub_store::repository;
use std::borrow::Cow;
use std::sync::Arc;

/// Subscriptions that are made at a time. A guess.
const PART: usize = 32;
/// The cost of a subscription, in the batch's unit of work. Measured.
const SUBSCRIBED: usize = 512;

pub(super) fn channels(call: Call<'_>) -> Result<Outcome> {
    let matching = call.command.text("match")?.map(|p| p.into_owned());
    let pattern = matching.as_deref().map(Pattern::parse).transpose()?;
    gather(call, Question::Channels { matching }, |view| lists::channels(pattern, view), true, None)
}

pub(super) fn create(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let name = channel_str(&name)?;
    not_hubs_own(name, "create")?;
    let topic = call.command.text("topic")?.map(|t| short_text(&t, "a topic")).transpose()?;
    let retention = match call.command.text("keep")?.as_deref() {
        None => None,
        Some("none") => Some(None),
        Some(time) => {
            call.server.engine()?;
            Some(Some(retention::parse(time).map_err(Refusal::bad_argument)?))
        }
    };
    let channel = name.to_owned();
    with_is_unused(call, name, move |asker, is_unused| {
        let (server, caller, name) = (asker.server, asker.caller, channel.as_str());
        let current = server.hub.channels.find(name).and_then(|channel| channel.kept()??.retention);
        // Repeating the current retention is no change, so scripts can run `create` every time.
        let is_change = retention.is_some_and(|new| new.is_none() || new != current);
        if is_change && !is_unused && !server.access.is_plain() {
            check_owner(server, caller, name, "change its retention")?;
        }
        if is_change && !server.access.is_plain() {
            if server.access.is_admin(caller.login.as_deref()) {
                server.hub.channels.remove_owner(name);
            } else if let Some(Some(retention)) = retention {
                check_minimum(retention, server)?;
            }
        }

        let creator = creator(caller, server, is_unused);
        let is_new =
            server.keep(name, topic.clone(), retention, caller.name.as_str(), creator, asker.batch)?;
        let said = if is_new { format!("created {name}") } else { format!("{name} exists already") };
        Ok(when_kept(asker, name, Reply::Done(Done { said })))
    })
}

/// Refuses a retention that is so short that it would erase what other users publish.
fn check_minimum(Retention { seconds, bytes }: Retention, server: &Server) -> Result<()> {
    let min_bytes = server.hub.limits.history_bytes as u64;
    if seconds.is_some_and(|seconds| seconds < MIN_RETENTION.as_secs())
        || bytes.is_some_and(|bytes| bytes < min_bytes)
    {
        let message = format!("only an admin can set a retention below one day or {min_bytes} bytes");
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    Ok(())
}

/// The caller, if the channels that it creates count towards its limits.
fn creator(caller: &Caller, server: &Server, is_owner: bool) -> Option<Creator> {
    let client = caller.client.as_ref().filter(|_| !server.access.is_admin(caller.login.as_deref()))?;
    Some(Creator { client: client.key, quota: client.quota()?, is_owner })
}

/// Refuses to `what` a channel of the hub.
fn not_hubs_own(channel: &str, what: &str) -> Result<()> {
    if is_hubs_own(channel) {
        let message = format!("channels that start with $ belong to the hub; you cannot {what} them");
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    Ok(())
}

pub(super) fn delete(call: Call<'_>) -> Result<Outcome> {
    let (server, caller) = (call.server, &*call.caller);
    let name = call.command.required("channel")?;
    let name = channel_str(&name)?.to_owned();
    not_hubs_own(&name, "delete")?;
    existing(&server.hub, &name)?;
    check_owner(server, caller, &name, "delete it")?;
    let is_trusted = server.access.is_plain() || server.access.is_admin(caller.login.as_deref());
    let Some(store) = server.store.as_ref().filter(|_| !is_trusted) else {
        return delete_channel(call.asker(), &name);
    };

    // The deletion cascades to rows that other users may own.
    let channel = name.clone();
    let is_used =
        store.query(caller.client()?.tenant().id, move |sql| repository::has_pending_work(sql, &channel));
    super::later(call.asker(), is_used, move |asker, is_used| {
        if is_used? {
            let message =
                format!("{name} has schedules, jobs or a retained message, so only an admin can delete it");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
        delete_channel(asker, &name)
    })
}

fn delete_channel(asker: Asker<'_>, name: &str) -> Result<Outcome> {
    let Asker { server, caller, id, batch } = asker;
    let channel = existing(&server.hub, name)?;
    check_owner(server, caller, name, "delete it")?;
    let known = channel.kept().flatten().map_or(0, |topic| topic.at_ms.saturating_add(1));
    let at_ms = batch.now.unix_ms.max(known);
    server.hub.channels.delete(name, at_ms);
    server.cluster.peers.topic_set(name, Topic { at_ms, is_deleted: true, ..Topic::default() }, batch);

    let said = format!("deleted {name}");
    let Some(store) = &server.store else { return done(said) };
    // Every transaction begins with the pending deletions, which cascade to the retained message.
    let committed = store.transact(|_| Ok(()));
    super::later(Asker { server, caller, id, batch }, committed, |asker, committed| {
        committed?;
        asker.server.cluster.peers.hints.announce(crate::engine::Hint::Retained);
        done(said)
    })
}

impl super::Server {
    /// Keeps a channel for good, on all servers, and sets the topic, and whether its messages are durable, if given.
    /// Returns whether that changed anything.
    pub fn keep(
        &self,
        name: &str,
        text: Option<String>,
        retention: Option<Option<Retention>>,
        by: &str,
        creator: Option<Creator>,
        batch: &mut Batch,
    ) -> Result<bool> {
        let channels = &self.hub.channels;
        // Later than the topic that it replaces, even if the clock of the server that set that one is ahead.
        let known = channels.find(name).and_then(|channel| channel.kept()).flatten();
        let deleted_at = channels.deleted_at(name);
        let last = known.as_ref().map(|topic| topic.at_ms).max(deleted_at);
        let at_ms = batch.now.unix_ms.max(last.map_or(0, |at_ms| at_ms.saturating_add(1)));
        // An empty topic shows servers that know of the deletion that the channel was created again.
        let is_changed = text.is_some() || retention.is_some() || deleted_at.is_some();
        let known = known.unwrap_or_default();
        let topic = is_changed.then(|| Topic {
            by: if text.is_some() { by.to_owned() } else { known.by },
            text: text.unwrap_or(known.text),
            at_ms,
            retention: retention.unwrap_or(known.retention),
            is_retention_removed: retention.map_or(known.is_retention_removed, |new| new.is_none()),
            is_deleted: false,
        });
        if retention == Some(None) {
            channels.clear_stored_retention(name);
        }
        let changed = channels.keep(name, topic.as_ref(), creator, batch.now)?;
        if changed {
            self.cluster.peers.topic_set(name, topic.unwrap_or_default(), batch);
        }
        Ok(changed)
    }
}

fn existing(hub: &Hub, name: &str) -> Result<Arc<Channel>> {
    let name = channel_str(name)?;
    hub.channels.find(name).ok_or_else(|| no_such_channel(name))
}

pub(super) fn topic(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let text = call.command.text("topic")?.map(|t| short_text(&t, "a topic")).transpose()?;
    let channel = existing(&call.server.hub, &name)?;
    let is_changed = text.is_some();
    if is_changed {
        not_hubs_own(&channel.name, "describe")?;
        call.caller.may(Right::Write, Kind::Channel, &channel.name, &call.server.access)?;
        let by = call.caller.name.as_str();
        let creator = creator(call.caller, call.server, false);
        call.server.keep(&channel.name, text, None, by, creator, call.batch)?;
    }
    let topic = existing(&call.server.hub, &name)?.topic();
    let reply = Reply::Topic(TopicReply {
        channel: channel.name.to_string(),
        set_by: topic.as_ref().map(|t| t.by.clone()),
        set_at: topic.as_ref().map(|t| Stamp::of(t.at_ms).to_string()),
        topic: topic.map(|t| t.text).unwrap_or_default(),
    });
    Ok(if is_changed { when_kept(call.asker(), &channel.name, reply) } else { Outcome::Reply(reply) })
}

/// The patterns of a `subscribe` or `unsubscribe`. In JSON they are in `channel` or `channels`.
fn patterns(command: &Command<'_>, max: usize) -> Result<Vec<Pattern>> {
    let mut words: Vec<Cow<'_, str>> = command.words("channels")?;
    words.extend(command.words("channel")?);
    if words.is_empty() {
        return Err(command.missing("channel"));
    }
    check_channel_count(words.len(), max)?;
    words.iter().map(|word| Pattern::parse(word)).collect()
}

/// Refuses a list of more than `max` channels with `too-many`. Call it before authorizing each of them.
pub fn check_channel_count(count: usize, max: usize) -> Result<()> {
    if count > max {
        return Err(Refusal::new(Code::TooMany, format!("one command may name at most {max} channels")));
    }
    Ok(())
}

impl super::Server {
    /// Whether a client may read all of these.
    pub fn may_subscribe(&self, client: &Client, new: &[Subscription]) -> Result<()> {
        let login = client.login();
        new.iter().try_for_each(|subscription| {
            let pattern = subscription.pattern.as_str();
            self.access.may(login.as_deref(), Some(client), Right::Read, Kind::Channel, pattern)?;
            match (&subscription.group, subscription.terms) {
                (Some(group), Some(_)) => {
                    self.may_join(login.as_deref(), &(subscription.pattern.clone(), group.clone()))
                }
                _ => Ok(()),
            }
        })
    }

    /// Subscribes a client to all of these. If one is refused, none of the new subscriptions remains.
    pub fn subscribe(&self, client: &Arc<Client>, new: &[Subscription], batch: &mut Batch) -> Result<()> {
        self.may_subscribe(client, new)?;
        let (channels, max) = (&self.hub.channels, self.hub.limits.max_subscriptions);
        // If the only one is refused, there is nothing to undo.
        let before = if new.len() > 1 { client.subscriptions() } else { Vec::new() };
        batch.worked(new.len() * (SUBSCRIBED + client.subscription_count()));
        for (n, subscription) in new.iter().enumerate() {
            let mut subscription = subscription.clone();
            if let (Some(name), None) = (subscription.group.clone(), subscription.terms) {
                subscription.group = Some(self.queue_group(client, &subscription.pattern, &name));
                subscription.group_name = Some(name);
            }
            if let Err(refusal) = channels.subscribe(client, subscription, max, batch.now) {
                self.restore(client, &new[..n], &before, batch);
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Undoes some subscriptions.
    fn restore(&self, client: &Arc<Client>, new: &[Subscription], before: &[Subscription], batch: &Batch) {
        let (channels, max) = (&self.hub.channels, self.hub.limits.max_subscriptions);
        for new in new {
            match before.iter().find(|old| old.is_same(new)) {
                Some(old) => drop(channels.subscribe(client, old.clone(), max, batch.now)),
                None => drop(channels.end_first(client, |known| known.is_same(new))),
            }
        }
    }
}

pub(super) fn subscribe(call: Call<'_>) -> Result<Outcome> {
    let patterns = patterns(call.command, call.server.hub.limits.max_subscriptions)?;
    let group: Option<Arc<str>> = match call.command.text("group")? {
        Some(group) => Some(group_name(&group)?),
        None => None,
    };
    let terms = terms(call.command, group.is_some())?;
    let cursor = call.command.text("since").ok().flatten().and_then(|text| text.parse::<Cursor>().ok());
    let since = match cursor.filter(|cursor| cursor.position.is_some()) {
        Some(cursor) => Some(Since::AfterId(cursor.id)),
        None if call.command.value("since").is_some() => {
            Some(since(call.command, "since", call.batch.now.unix_ms)?)
        }
        None => None,
    };
    if let (Some(name), Some(_)) = (group.clone(), terms) {
        let keys = patterns.iter().map(|pattern| (pattern.clone(), name.clone())).collect();
        return groups::open(call, keys, since, Box::new(move |asker| join(asker, patterns, group, terms)));
    }
    if let Some(since) = since {
        let since = match since {
            _ if group.is_some() => return Err(not_for_groups()),
            Since::AfterId(id) => Start::After(cursor.unwrap_or(id.into())),
            Since::Time(at_ms) => Start::At(at_ms),
            _ => return Err(not_a_seq()),
        };
        let client = call.caller.client()?;
        for pattern in &patterns {
            // What it had of this subscription comes again.
            call.server.hub.channels.unsubscribe(client, pattern);
        }
        let new = patterns.into_iter().map(Subscription::to).collect();
        return call.server.follow(call.caller, call.command.id, new, Some(since), call.batch);
    }
    join(call.asker(), patterns, group, terms)
}

/// Adds the subscriptions of a `subscribe` command, and replies.
fn join(
    asker: Asker<'_>,
    patterns: Vec<Pattern>,
    group: Option<Arc<str>>,
    terms: Option<Terms>,
) -> Result<Outcome> {
    let before = asker.caller.client()?.subscriptions();
    let mut done = 0;
    in_parts(asker, move |mut asker| {
        let Asker { server, caller, batch, .. } = &mut asker;
        let client = caller.client().ok()?;
        for part in patterns[done..].chunks(PART) {
            if batch.is_long() {
                return None;
            }
            let to = |pattern: &Pattern| Subscription {
                group: group.clone(),
                terms,
                ..Subscription::to(pattern.clone())
            };
            let new: Vec<_> = part.iter().map(to).collect();
            if let Err(refusal) = server.subscribe(client, &new, batch) {
                server.restore(client, &patterns[..done].iter().map(to).collect::<Vec<_>>(), &before, batch);
                return Some(Err(refusal));
            }
            done += part.len();
        }
        let reply = subscribed(patterns.iter(), client, server, batch);
        Some(when_known(asker, reply))
    })
}

/// The refusal for a `seq` in `since`, where messages of all servers are wanted.
pub(super) fn not_a_seq() -> Refusal {
    Refusal::bad_argument(
        "since must be a message's id, a time or an age here; each server counts its own seq",
    )
}

/// The reply to `subscribe`.
pub(super) fn subscribed<'a>(
    patterns: impl Iterator<Item = &'a Pattern>,
    client: &Client,
    server: &Server,
    batch: &Batch,
) -> Reply {
    let channels = patterns.map(Pattern::to_string).collect();
    let (mut id, mut position) = (None, None);
    if client.format().has_ids {
        let tail = server.hub.channels.tail.lock();
        id = Some(server.hub.channels.history.next_id(batch.now.unix_ms, 1));
        position = Some(MessageId::durable(tail.position_of(client)));
    }
    Reply::Subscribed(SubscribedReply { channels, id, position, said: "subscribed to" })
}

impl super::Server {
    /// Subscribes a caller, and replies when the linked servers know. With `since`, the earlier messages are replayed first.
    pub fn follow(
        &self,
        caller: &Caller,
        id: Option<&str>,
        new: Vec<Subscription>,
        since: Option<Start>,
        batch: &mut Batch,
    ) -> Result<Outcome> {
        let asker = Asker { server: self, caller, id, batch };
        let Some(since) = since else {
            let client = caller.client()?;
            self.subscribe(client, &new, asker.batch)?;
            let reply = subscribed(new.iter().map(|new| &new.pattern), client, self, asker.batch);
            return when_known(asker, reply);
        };
        if new.iter().filter(|new| new.pattern.is_wild()).count() > MAX_REPLAYED_PATTERNS {
            let message = format!(
                "since works with at most {MAX_REPLAYED_PATTERNS} wildcard patterns at a time; subscribe to the others separately"
            );
            return Err(Refusal::new(Code::TooMany, message));
        }
        let mut replay = Replay::new(new, since, self);
        let begun = replay.resume(Asker { server: self, caller, id, batch: &mut *asker.batch });
        begun.unwrap_or_else(|| Ok(Outcome::Unfinished(Box::new(move |asker| replay.resume(asker)))))
    }
}

fn group_name(text: &str) -> Result<Arc<str>> {
    ClientName::parse(text).map(|name| name.shared()).map_err(|_| {
        let message = format!(
            "the group {} must be named like a client: up to {MAX_NAME_BYTES} of A-Z a-z 0-9 _ - .",
            quote(text)
        );
        Refusal::new(Code::BadName, message)
    })
}

pub(super) fn unsubscribe(call: Call<'_>) -> Result<Outcome> {
    let (hub, client) = (&call.server.hub, call.caller.client()?);
    let patterns = patterns(call.command, hub.limits.max_subscriptions)?;
    let before = client.subscriptions();
    call.batch.worked(patterns.len() * (LOOK + before.len()));
    if let Some(pattern) = patterns.iter().find(|p| !before.iter().any(|s| s.pattern == **p)) {
        let message = format!("you are not subscribed to {pattern}; whoami lists what you are subscribed to");
        return Err(Refusal::new(Code::NotSubscribed, message));
    }
    for pattern in &patterns {
        hub.channels.unsubscribe(client, pattern);
    }
    let channels = patterns.iter().map(Pattern::to_string).collect();
    Ok(Outcome::Reply(Reply::Subscribed(SubscribedReply {
        channels,
        id: None,
        position: None,
        said: "unsubscribed from",
    })))
}

pub(super) fn who(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let channel = channel_str(&name)?.to_owned();
    gather(call, Question::Who { channel: channel.clone() }, |view| lists::who(channel, view), true, None)
}

/// Reads the argument `since` or `after`.
pub(super) fn since(command: &Command<'_>, name: &str, now_ms: i64) -> Result<Since> {
    let Ok(text) = command.text(name) else {
        return Ok(command.number(name)?.map_or(Since::Start, Since::AfterSeq));
    };
    let Some(text) = text else { return Ok(Since::Start) };
    if let Ok(seq) = text.parse() {
        return Ok(Since::AfterSeq(seq));
    }
    if let Ok(id) = text.parse() {
        return Ok(Since::AfterId(id));
    }
    if let Some(at_ms) = moment(&text, now_ms, -1) {
        return Ok(Since::Time(at_ms));
    }
    let wanted =
        "must be a message's id or seq (messages after it), a time such as 2026-05-01T09:30:00Z, or an age such as 10m";
    Err(Refusal::bad_argument(format!("{name} {wanted}, not {}", quote(&text))))
}

pub(super) fn history(call: Call<'_>) -> Result<Outcome> {
    let limit =
        call.command.number("limit")?.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let since = since(call.command, "since", call.batch.now.unix_ms)?;
    let name = call.command.required("channel")?;
    if is_inbox(&name) {
        return Err(Refusal::new(Code::NotAllowed, "inboxes have no history"));
    }
    let channel = channel_str(&name)?.to_owned();
    if call.command.value("after").is_some() {
        return transfer::page(call, channel, limit);
    }
    let (mut here, look_up) = lists::history(&call.server.hub, &channel, limit, since, call.batch);
    // Events about a server are published and stored on that server only.
    let is_about_all = !is_servers_own(&channel) && !super::durable::is_shared(&channel, &call.server.hub);
    let question = Question::History { channel, limit, since };
    gather(call, question, |_| Box::new(move |_, _, _| Some(here.take())), is_about_all, look_up)
}
