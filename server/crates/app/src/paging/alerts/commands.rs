//! The `alert` and `alerts` commands.
//!
//! `alert` is a convenience: it composes a message with the `alert` header, publishes it, and
//! replies with the alert's new state.

use super::db::{self, Alert, AlertId};
use super::escalation::Pager;
use super::feedback::{self, AlertAction};
use super::info::describe_fully;
use super::key::normalize_key;
use super::list::{ListQuery, is_restricted};
use super::responders::unseen_alert;
use super::timeline;
use super::timers::reopening;
use super::transition::{self, key_of};
use crate::context::{
    Caller, OwnedCall, Result, Server, SqlResult, optional_pattern, validate_short_text,
};
use crate::paging::delivery::{Wakeups, ack_denial, respond_permission};
use crate::paging::hub_message::{HubMessage, alert_item};
use crate::paging::oncall::coverage::Coverage;
use crate::paging::{arguments, lists};
use crate::publish::parse_headers;
use crate::publish::submission::PublishFuture;
use futures::future::{join_all, try_join_all};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Now, PublishOutcome, TurnContext};
use hubbub_net::logging::audit::Actor;
use hubbub_shared::clock;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, is_system_alert_channel, quote};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::delivery::{AlertInfo, AlertReply, AlertsReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::Feedback;
use hubbub_shared::protocol::limits::MAX_ALERTS_PER_CHANGE;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::{Sql, count_fitting, snapshot};
use std::collections::HashMap;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

/// Identifies one occurrence of an alert.
#[derive(Clone)]
enum AlertRef {
    Id(AlertId),
    /// The latest occurrence with this channel and key.
    Key(String, String),
}

impl AlertRef {
    /// Refers to an alert by a key as a user has entered it.
    fn key(channel: &str, key: &str) -> AlertRef {
        AlertRef::Key(channel.to_owned(), normalize_key(key).into_owned())
    }

    /// Reads the occurrence, if it exists.
    fn find(&self, sql: &mut dyn Sql) -> SqlResult<Option<Alert>> {
        match self {
            Self::Id(id) => db::get(sql, *id),
            Self::Key(channel, key) => db::latest(sql, channel, key),
        }
    }
}

pub(crate) async fn alert(call: Arc<OwnedCall>) -> Result<Reply> {
    // Opening one of the hub's own alerts is refused like any publish to their channel.
    let mut channel = call.channel()?;
    if !is_system_alert_channel(&channel) {
        channel = arguments::ordinary_channel(&channel)?;
    }
    let actions = ["open", "ack", "escalate", "resolve", "note"];
    let action = call.command().choice("action", &actions)?;
    if action != Some("ack") && call.command().value("for").is_some() {
        return Err(ProtocolError::bad_argument("for applies only to alert ack"));
    }
    match action {
        Some("open") => open(call, channel).await,
        Some("ack") => change(call, channel, AlertState::Acked).await,
        Some("escalate") => escalate(call, channel).await,
        Some("note") => annotate(call, channel).await,
        _ => change(call, channel, AlertState::Resolved).await,
    }
}

/// Lists alerts, or shows one with its timeline.
pub(crate) async fn alerts(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let pattern = optional_pattern(command, "match")?;
    let selector = match (command.number("alert_id")?, command.text("key")?, &pattern) {
        (Some(id), ..) => Some(AlertRef::Id(id as AlertId)),
        (None, Some(key), Some(channel)) if !channel.has_wildcards() => {
            Some(AlertRef::key(channel.as_str(), &key))
        }
        (None, Some(_), _) => {
            let message = "a key requires one channel, as in: alerts ops db1-disk";
            return Err(ProtocolError::bad_argument(message));
        }
        (None, None, _) => None,
    };

    let is_restricted = is_restricted(&call, pattern.as_ref());
    let query = ListQuery::parse(command, pattern)?;
    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, call| {
        snapshot(sql, |sql| {
            let Some(selector) = &selector else {
                return query.read(sql, call, max_bytes);
            };
            let alerts = Vec::from_iter(show(sql, call, selector)?);
            Ok(AlertsReply {
                total: alerts.len() as u64,
                restricted: is_restricted && alerts.is_empty(),
                alerts,
                ..AlertsReply::default()
            })
        })
    });
    read.await.map(Reply::Alerts)
}

fn show(sql: &mut dyn Sql, call: &OwnedCall, selector: &AlertRef) -> SqlResult<Option<AlertInfo>> {
    let Some(alert) = selector.find(sql)? else {
        return Ok(None);
    };
    if !may_know(call, &alert) {
        return Ok(None);
    }
    Ok(describe_fully(sql, call, &[alert])?.pop())
}

/// Returns `true` if the caller may read an alert's channel, or may write to it and has reported the
/// alert.
pub(super) fn may_know(call: &OwnedCall, alert: &Alert) -> bool {
    call.may(Permission::Read, &alert.channel)
        || call.may(Permission::Write, &alert.channel)
            && transition::has_reported(alert, call.tenant())
}

async fn open(call: Arc<OwnedCall>, channel: String) -> Result<Reply> {
    let command = &call.command();
    let text = command.required("text")?;
    let headers = open_headers(&call.caller, command)?;
    let message = ItemBuf::text(text, headers);

    let selector = AlertRef::Key(channel.clone(), key_of(&message.item()));
    let OwnedCall { server, caller, .. } = &*call;
    let published = call.turn(|turn| {
        let message = server.authorize_message(caller, &channel, &message, turn.now)?;
        server.publish_message(message, turn)
    })?;
    let published = call.commit(published).await?;
    let action = AlertAction::Set(AlertState::Open);
    reply(&call, action, vec![(selector, published)]).await
}

fn open_headers<'a>(caller: &Caller, command: &Command<'a>) -> Result<Headers<'a>> {
    if command.value("note").is_some() {
        let message = "note applies to an alert that is open already, as in alert ack";
        return Err(ProtocolError::bad_argument(message));
    }

    let mut headers = parse_headers(caller, command)?;
    headers.set(header::STATE, AlertState::Open.as_str());
    for (argument, name) in [("key", header::KEY), ("title", "title")] {
        if let Some(value) = command.text(argument)? {
            headers.set(name, &value);
        }
    }
    if let Some(priority) = arguments::priority(command)? {
        headers.set("priority", &priority.to_string());
    }
    Ok(headers)
}

/// Returns the alert that a command names, if the caller may put it into `state`.
async fn find_authorized(
    call: &Arc<OwnedCall>,
    channel: String,
    state: AlertState,
) -> Result<Alert> {
    let command = &call.command();
    authorize_channel(call, &channel, state)?;

    let is_note = command.required("action")?.eq_ignore_ascii_case("note");
    let key = command
        .text("key")?
        .or(command.text("text")?.filter(|_| !is_note));
    let selector = match command.number("alert_id")? {
        Some(id) => Some(AlertRef::Id(id as AlertId)),
        None => key.map(|key| AlertRef::key(&channel, key.trim())),
    };

    let find = call.query(move |sql, call| {
        let alert = find_to_change(sql, &channel, selector.as_ref(), state)?;
        match denial(sql, call, &alert)? {
            Some(denial) => Err(denial.into()),
            None => Ok(alert),
        }
    });
    find.await
}

/// Fails with `not-allowed` if the caller may put no alert of `channel` into `state`.
fn authorize_channel(call: &OwnedCall, channel: &str, state: AlertState) -> Result<()> {
    // A reader may acknowledge an alert that has paged them, which `denial` checks.
    if state == AlertState::Resolved || call.authorize(Permission::Read, channel).is_err() {
        call.authorize(respond_permission(channel), channel)?;
    }
    Ok(())
}

/// Returns why the caller may not change an alert, although [`authorize_channel`] has succeeded.
fn denial(sql: &mut dyn Sql, call: &OwnedCall, alert: &Alert) -> SqlResult<Option<ProtocolError>> {
    if !may_know(call, alert) {
        return Ok(Some(unseen_alert(&alert.channel)));
    }
    ack_denial(sql, &call.server.access, call.login(), alert)
}

/// Returns the alerts of the argument `more_ids`, up to the first that does not exist, that the caller
/// may not put into `state`, or for which the reply has no room.
async fn find_more(call: &Arc<OwnedCall>, state: AlertState) -> Result<Vec<Alert>> {
    /// An allowance for an alert's reply, without its message and timeline.
    const REPLY_BYTES: usize = 1 << 10;

    let Some(Value::Json(raw) | Value::Text(raw)) = call.command().value("more_ids") else {
        return Ok(Vec::new());
    };
    let ids: Option<Vec<AlertId>> = serde_json::from_str(raw)
        .map_err(|_| ProtocolError::bad_argument("more_ids must be an array of numbers"))?;
    let mut ids = ids.unwrap_or_default();
    ids.truncate(MAX_ALERTS_PER_CHANGE - 1);

    let max_bytes = lists::max_bytes(&call.caller)?;
    let find = call.query(move |sql, call| {
        let loaded = db::load(sql, &ids)?.into_iter();
        let mut by_id: HashMap<_, _> = loaded.map(|alert| (alert.id, alert)).collect();
        let mut alerts = Vec::new();
        let mut bytes = 0;
        for alert in ids.iter().map_while(|id| by_id.remove(id)) {
            bytes += REPLY_BYTES + transition::message_bytes(&alert);
            if bytes > max_bytes
                || authorize_channel(call, &alert.channel, state).is_err()
                || denial(sql, call, &alert)?.is_some()
            {
                break;
            }
            alerts.push(alert);
        }
        Ok(alerts)
    });
    find.await
}

/// Acknowledges or resolves an alert, and those of `more_ids` up to the first that fails. The client
/// learns why when it sends a command for that one.
async fn change(call: Arc<OwnedCall>, channel: String, state: AlertState) -> Result<Reply> {
    let ack_for_s = arguments::seconds(&call.command(), "for", Duration::from_secs(1))?;
    let first = find_authorized(&call, channel, state).await?;
    let more = find_more(&call, state).await?;
    let change = AlertChange {
        ack_for_s,
        ..AlertChange::by_caller(&call, state)
    };
    let submit = |alert: &Alert, turn: &mut TurnContext| {
        let note = admit_note(&call, alert, "note")?;
        if ack_for_s.is_some() {
            charge_snooze(&call, alert)?;
        }
        let commit = call.server.change_alert(alert, change.clone(), turn)?;
        Result::Ok((commit, note))
    };

    // No message waits for the commit of another, so that they can share one.
    let (commit, note) = call.turn(|turn| submit(&first, turn))?;
    let commits = call.turn(|turn| {
        Vec::from_iter(more.iter().map_while(|alert| {
            call.caller.charge_rate_limit(1, || 0, Now::read()).ok()?;
            Some(submit(alert, turn).ok()?.0)
        }))
    });
    let mut changed = vec![(first.id, call.commit(commit).await?)];
    let results = iter::zip(&more, join_all(commits).await);
    changed.extend(results.map_while(|(alert, result)| Some((alert.id, result.ok()?))));

    add_note(&call, changed.iter().map(|(id, _)| *id).collect(), note).await?;
    let changed = changed.into_iter();
    let changed = changed.map(|(id, published)| (AlertRef::Id(id), published));
    reply(&call, AlertAction::Set(state), changed.collect()).await
}

/// Adds a note to the timeline of an alert.
async fn annotate(call: Arc<OwnedCall>, channel: String) -> Result<Reply> {
    let alert = find_authorized(&call, channel, AlertState::Acked).await?;
    let has_text = call.command().value("text").is_some();
    let note = admit_note(&call, &alert, if has_text { "text" } else { "note" })?;
    if note.is_none() {
        let message = "a note needs a text";
        return Err(ProtocolError::bad_argument(message));
    }
    add_note(&call, vec![alert.id], note).await?;
    let changed = vec![(AlertRef::Id(alert.id), None)];
    reply(&call, AlertAction::Note, changed).await
}

/// Returns the note in an `argument`, if there is one, and charges it to the caller's quota.
///
/// # Errors
/// `not-allowed` unless the caller may read the alert, `too-large` and `too-many`.
fn admit_note(call: &OwnedCall, alert: &Alert, argument: &str) -> Result<Option<String>> {
    /// An allowance for the author and the time.
    const OVERHEAD_BYTES: usize = 100;

    let text = call.command().text(argument)?.unwrap_or_default();
    let note = validate_short_text(&text, "a note")?;
    if note.is_empty() {
        return Ok(None);
    }
    call.authorize(Permission::Read, &alert.channel)?;

    let account = call.caller.principal().namespace();
    let bytes = (note.len() + OVERHEAD_BYTES) as u64;
    let quota = &call.server.paging.note_quota;
    if call.tenant().is_limited() && !quota.consume(&account, bytes, clock::now()) {
        let message = "you have added too many notes today; leave the note out";
        return Err(ProtocolError::new(Code::TooMany, message));
    }
    Ok(Some(note))
}

async fn add_note(call: &Arc<OwnedCall>, alerts: Vec<AlertId>, note: Option<String>) -> Result<()> {
    let Some(note) = note else {
        return Ok(());
    };
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        for &alert in &alerts {
            timeline::add_note(sql, alert, &call.caller.actor().name, &note)?;
        }
        Ok(())
    });
    write.await
}

/// Starts the next step of an alert's policy now. An acknowledged alert reopens.
async fn escalate(call: Arc<OwnedCall>, channel: String) -> Result<Reply> {
    // Require read access, so that a token that may only publish cannot skip the steps' delays.
    call.authorize(Permission::Read, &channel)?;
    let alert = find_authorized(&call, channel, AlertState::Acked).await?;
    let note = admit_note(&call, &alert, "note")?;
    let table = call.server.delivery.table();
    if table.silence(&alert.channel, clock::timestamp()).is_some() {
        let message = "the alert's channel is silenced; lift the silence first";
        return Err(ProtocolError::bad_argument(message));
    }
    if alert.state() == AlertState::Acked {
        charge_snooze(&call, &alert)?;
    }

    let seen = alert.clone();
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let delivery = &call.server.delivery;
        let table = delivery.current_table(sql)?;
        let mut wakeups = Wakeups::default();
        let mut pager = Pager::new(sql, delivery, &table, &mut wakeups)?;
        Ok((pager.escalate(&seen, &call.caller.actor().name)?, wakeups))
    });
    let (is_escalated, wakeups) = write.await?;
    if !is_escalated {
        return Err(ProtocolError::bad_argument(match alert.state() {
            AlertState::Resolved => "the alert has been resolved",
            _ => "no later step of the alert's policy can reach anybody",
        }));
    }
    call.server.delivery.wake(wakeups);
    let object = format!("alert/{}/{}", alert.channel, alert.id);
    call.audit(&object, "escalated");

    // Its timer would reopen an acknowledged alert too, but not in time for the reply.
    let reopening = reopening(&alert);
    let published = call.turn(|turn| call.server.publish_hub_message(reopening, turn))?;
    call.commit(published).await?;
    add_note(&call, vec![alert.id], note).await?;
    let changed = vec![(AlertRef::Id(alert.id), None)];
    reply(&call, AlertAction::Escalate, changed).await
}

/// Resolves the alerts with these `ids` on behalf of a caller who may delete their channel.
///
/// # Errors
/// `storage` if the database fails. Some of the alerts may have been resolved.
pub(crate) async fn resolve_all(call: &Arc<OwnedCall>, ids: &[AlertId]) -> Result<()> {
    const BATCH: usize = 100;
    for ids in ids.chunks(BATCH).map(<[_]>::to_vec) {
        let alerts = call.query(move |sql, _| db::load(sql, &ids)).await?;
        let published: Result<Vec<_>> = call.turn(|turn| {
            alerts
                .iter()
                .map(|alert| resolution_for_deletion(call, alert))
                .map(|message| call.server.publish_hub_message(message, turn))
                .collect()
        });
        try_join_all(published?).await?;
    }
    Ok(())
}

/// Returns the message that resolves an alert because the caller deletes its channel.
fn resolution_for_deletion(call: &OwnedCall, alert: &Alert) -> HubMessage {
    let mut title = "the channel is being deleted".to_owned();
    let mut item = alert_item(AlertState::Resolved, format!("Resolved, because {title}"));
    if let Some(own) = alert.headers().get("title") {
        title += &format!(": {own}");
    }
    item.headers.set(header::KEY, &alert.key);
    item.headers.set("title", &title);

    let reload = transition::reloader(alert);
    let mut message = HubMessage::new(&alert.channel, item, move |sql| {
        Ok(reload(sql)?.is_some_and(|alert| alert.is_unresolved()))
    });
    message.author.actor = Some(call.caller.actor());
    message
}

/// Charges a caller without write access for the two messages of a snooze: the temporary
/// acknowledgment and the reopening. Without this quota, repeated snoozes could evict the channel's
/// history. Fails with `too-many`.
fn charge_snooze(call: &OwnedCall, alert: &Alert) -> Result<()> {
    if call.may(respond_permission(&alert.channel), &alert.channel) {
        return Ok(());
    }
    let account = call.caller.principal().namespace();
    let bytes = 2 * transition::message_bytes(alert) as u64;
    let quota = &call.server.paging.snooze_quota;
    if quota.consume(&account, bytes, clock::now()) {
        return Ok(());
    }
    let message = "you have snoozed too often today; acknowledge the alert without a duration";
    Err(ProtocolError::new(Code::TooMany, message))
}

/// Returns the alert of `channel` that `selector` names, or else its only unresolved one. An
/// acknowledgment ignores the acknowledged alerts if there is an open one. Fails with
/// `bad-argument` unless exactly one alert is found.
fn find_to_change(
    sql: &mut dyn Sql,
    channel: &str,
    selector: Option<&AlertRef>,
    state: AlertState,
) -> SqlResult<Alert> {
    let mut found = match selector {
        Some(selector) => {
            Vec::from_iter(selector.find(sql)?.filter(|alert| alert.channel == channel))
        }
        None => db::unresolved_in(sql, channel, 2)?,
    };
    if state == AlertState::Acked && found.first().is_some_and(|it| it.acked_at.is_none()) {
        found.retain(|alert| alert.acked_at.is_none());
    }
    let problem = match (found.len(), selector) {
        (1, _) => return Ok(found.swap_remove(0)),
        (0, Some(AlertRef::Key(_, key))) => format!("no alert with the key {}", quote(key)),
        (0, Some(AlertRef::Id(id))) => format!("no alert with the id {id}"),
        (0, None) => "no unresolved alert".to_owned(),
        _ => "several unresolved alerts, so name one by its key".to_owned(),
    };
    Err(ProtocolError::bad_argument(format!(
        "the channel {channel} has {problem}; the alerts command lists each alert's channel and key"
    ))
    .into())
}

/// Replies with the current state of the alerts that `action` has `changed`. Each comes with the outcome
/// of its message, if one was published.
async fn reply(
    call: &Arc<OwnedCall>,
    action: AlertAction,
    changed: Vec<(AlertRef, Option<PublishOutcome>)>,
) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, call| {
        snapshot(sql, |sql| {
            let mut alerts = Vec::new();
            for (selector, _) in &changed {
                let Some(alert) = selector.find(sql)? else {
                    break;
                };
                alerts.push(alert);
            }
            let infos = describe_fully(sql, call, &alerts)?;
            let mut replies = Vec::new();
            for ((alert, info), (_, published)) in iter::zip(&alerts, infos).zip(&changed) {
                replies.push(describe_change(call, action, alert, info, *published));
            }
            // A client would change a missing alert again, so only timelines may be left out.
            let fitting = count_fitting(replies.iter().map(lists::size), usize::MAX, max_bytes);
            for AlertReply { alert, .. } in &mut replies[fitting..] {
                alert.events.clear();
                alert.deliveries.clear();
            }
            Ok(replies)
        })
    });

    let mut replies = read.await?.into_iter();
    let deleted = || ProtocolError::bad_argument("the alert was deleted concurrently");
    let mut first = replies.next().ok_or_else(deleted)?;
    first.more.extend(replies);
    Ok(Reply::Alert(Box::new(first)))
}

/// Returns the reply about one alert.
fn describe_change(
    call: &OwnedCall,
    action: AlertAction,
    alert: &Alert,
    info: AlertInfo,
    published: Option<PublishOutcome>,
) -> AlertReply {
    let duplicate = match action {
        // An `open` message is a duplicate unless it has paged, in which case the alert stores its ID.
        AlertAction::Set(AlertState::Open) => {
            published.is_none_or(|published| published.first_id.to_string() != alert.message_id)
        }
        AlertAction::Set(_) => published.is_none(),
        AlertAction::Escalate | AlertAction::Note => false,
    };
    let table = call.server.delivery.table();
    let coverage = Coverage::new(&table, &call.server.access);
    let targets = coverage.notified(&alert.channel, alert.priority, clock::timestamp());
    let mut reply = AlertReply {
        alert: info,
        duplicate,
        subscribers: published.map_or(0, |published| published.receivers),
        targets: targets.len() as u64,
        more: Vec::new(),
        feedback: Feedback::default(),
    };
    reply.feedback = feedback::compose(action, &reply, &call.caller.zone);
    reply
}

/// Returns a message in which `by` acknowledges or resolves an alert.
pub(crate) fn change_item(alert: &Alert, state: AlertState, by: &str) -> ItemBuf<'static> {
    // Only its transaction knows how a question has ended.
    if alert.question.is_some() {
        return alert_item(state, String::new());
    }
    let change = transition::describe_change(state, by);
    let mut item = alert_item(state, format!("{change}: {}", alert.payload().to_text()));
    item.headers.set(header::CHANGE, &change);
    item
}

/// An acknowledgment or a resolution that has been authorized.
#[derive(Clone)]
pub(crate) struct AlertChange {
    /// The tenant whose rate limit is charged for the bytes of the message.
    pub tenant: Tenant,
    pub state: AlertState,
    /// How long an acknowledgment lasts, in seconds.
    pub ack_for_s: Option<u64>,
    /// The publisher of the message.
    pub from: ClientName,
    /// The author that the alert and the audit log record.
    pub by: Actor,
}

impl AlertChange {
    /// Returns a lasting change by the caller of a command.
    pub(super) fn by_caller(call: &OwnedCall, state: AlertState) -> AlertChange {
        AlertChange {
            tenant: call.tenant(),
            state,
            ack_for_s: None,
            from: call.caller.name.clone(),
            by: call.caller.actor(),
        }
    }
}

impl Server {
    /// Publishes the message that acknowledges or resolves one occurrence of an alert. The future
    /// resolves to `None` if that would have no effect.
    pub(crate) fn change_alert(
        &self,
        alert: &Alert,
        change: AlertChange,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        // In clients, this message replaces the one that opened the alert, so it repeats the text.
        let mut item = change_item(alert, change.state, &change.by.name);
        item.headers.set(header::KEY, &alert.key);
        if let Some(seconds) = change.ack_for_s {
            item.headers.set(header::ACK_FOR, &format!("{seconds}s"));
        }
        self.quotas
            .charge(change.tenant, 0, item.byte_len(), turn.now.instant);

        let reload = transition::reloader(alert);
        let changes_acked = change.state == AlertState::Resolved || change.ack_for_s.is_some();
        let mut message = HubMessage::new(&alert.channel, item, move |sql| {
            Ok(match reload(sql)?.map(|alert| alert.state()) {
                Some(AlertState::Open) => true,
                Some(AlertState::Acked) => changes_acked,
                Some(AlertState::Resolved) | None => false,
            })
        });
        message.from = change.from;
        message.author.tenant = Some(change.tenant);
        message.author.actor = Some(change.by);
        self.publish_hub_message(message, turn)
    }
}
