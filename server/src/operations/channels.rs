//! Commands about channels: who is subscribed, what was published.

use super::context::{gather, in_parts, moment, when_known, Asker, Call, Caller, Outcome, Result};
use super::groups::{self, terms};
use super::replay::{replay, ReplayMode, Start};
use super::{transfer, Server};
use crate::cluster::lists::{self, LOOK};
use crate::cluster::questions::Question;
use hubbub_hub::{is_servers_own, Batch, Client, Since, Subscription, Terms};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::command::Command;
use hubbub_shared::cursor::Cursor;
use hubbub_shared::limits::{MAX_COMMAND_CHANNELS, MAX_NAME_BYTES};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{channel_str, is_inbox, quote, ClientName, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Reply, SubscribedReply};
use std::borrow::Cow;
use std::sync::Arc;

/// Subscriptions that are made at a time. A guess.
const PART: usize = 32;
/// The cost of a subscription, in the batch's unit of work. Measured.
const SUBSCRIBED: usize = 512;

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

/// Refuses a list of more than `max` or [`MAX_COMMAND_CHANNELS`] channels with `too-many`. Call it before authorizing each of
/// them.
pub fn check_channel_count(count: usize, max: usize) -> Result<()> {
    let max = max.min(MAX_COMMAND_CHANNELS);
    if count > max {
        return Err(Refusal::new(Code::TooMany, format!("one command may name at most {max} channels")));
    }
    Ok(())
}

impl super::Server {
    /// Checks that a client may read all of these. For a subscription with an ACL filter, a part of its pattern is enough.
    pub fn may_subscribe(&self, client: &Client, new: &[Subscription]) -> Result<()> {
        let login = client.login();
        new.iter().try_for_each(|subscription| {
            let pattern = subscription.pattern.as_str();
            let is_filtered = subscription.handler.as_ref().is_some_and(|handler| handler.filter().is_some());
            if is_filtered && self.access.may_read_part(login.as_deref(), pattern) {
                return Ok(());
            }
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
        let undoable = if new.len() > 1 { new } else { &[] };
        let before: Vec<_> = undoable.iter().filter_map(|new| client.replaced_by(new)).collect();
        batch.worked(new.len() * (SUBSCRIBED + client.subscription_count()));
        for (n, subscription) in new.iter().enumerate() {
            let mut subscription = subscription.clone();
            if let (Some(name), None) = (subscription.group.clone(), subscription.terms) {
                subscription.group =
                    Some(self.queue_group(client.login().as_deref(), &subscription.pattern, &name));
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
    let since = start(call.command, call.batch.now.unix_ms)?;
    if let (Some(name), Some(_)) = (group.clone(), terms) {
        let keys = patterns.iter().map(|pattern| (pattern.clone(), name.clone())).collect();
        let since_ms = since.map(Start::unix_ms);
        return groups::open(
            call,
            keys,
            since_ms,
            Box::new(move |asker| join(asker, patterns, group, terms)),
        );
    }
    if since.is_some() {
        if group.is_some() {
            return Err(Refusal::bad_argument(
                "since is for groups with ack=on only: the members of others share new messages",
            ));
        }
        let client = call.caller.client()?;
        for pattern in &patterns {
            // What it had of this subscription comes again.
            call.server.hub.channels.unsubscribe(client, pattern);
        }
        let new = patterns.into_iter().map(Subscription::to).collect();
        return call.server.follow(call.caller, call.command.id, new, since, call.batch);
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

/// Reads the argument `since` of `subscribe`.
fn start(command: &Command<'_>, now_ms: i64) -> Result<Option<Start>> {
    if command.value("since").is_none() {
        return Ok(None);
    }
    let text = command.text("since").ok().flatten().filter(|text| text.contains('.'));
    if let Some(cursor) = text.and_then(|text| text.parse::<Cursor>().ok()) {
        return Ok(Some(Start::After(cursor)));
    }
    match since(command, "since", now_ms)? {
        Since::AfterId(id) => Ok(Some(Start::After(id.into()))),
        Since::Time(at_ms) => Ok(Some(Start::At(at_ms))),
        _ => Err(Refusal::bad_argument(
            "since must be a message's id, a time or an age here; each server counts its own seq",
        )),
    }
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
        if let Some(since) = since {
            return replay(asker, new, since, ReplayMode::Follow);
        }
        let client = caller.client()?;
        self.subscribe(client, &new, asker.batch)?;
        let reply = subscribed(new.iter().map(|new| &new.pattern), client, self, asker.batch);
        when_known(asker, reply)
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
