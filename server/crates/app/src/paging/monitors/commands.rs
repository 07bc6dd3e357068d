//! The `monitor` and `monitors` commands.

use super::cron::CronSchedule;
use super::db::{self, Monitor, Run, TIMER_QUEUE};
use super::state;
use crate::accounts::ownership::{already_owned, outranks};
use crate::channels::durable::make_persistent;
use crate::channels::lookup;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::context::{OwnedCall, Result, SqlResult, format_time, optional_pattern};
use crate::interop::translate::TOPICS;
use crate::paging::health::liveness;
use crate::paging::oncall::coverage::Coverage;
use crate::paging::time::Zone;
use crate::paging::{alerts, arguments, lists};
use hubbub_auth::{AccessControl, new_ping_key};
use hubbub_broker::quota::exceeded;
use hubbub_broker::{Login, Principal};
use hubbub_net::rt;
use hubbub_shared::message::alert::{DEFAULT_ALERT_PRIORITY, HEARTBEAT_KEY};
use hubbub_shared::names::{Pattern, is_topic};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::{
    MonitorInfo, MonitorKind, MonitorReply, MonitorsReply, RunInfo,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_MONITORS, MAX_MONITORS_PER_TENANT};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{HubLock, Transaction};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The defaults of healthchecks.io, in seconds.
const DEFAULT_EVERY_S: u64 = 86_400;
const DEFAULT_GRACE_S: u64 = 3_600;

/// How long `monitors` waits until the latest activity is saved.
const MAX_SAVE_WAIT: Duration = Duration::from_millis(500);

/// The characters that are escaped in a URL's path segment (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(crate) async fn monitor(call: Arc<OwnedCall>) -> Result<Reply> {
    let actions = ["add", "regenerate", "delete"];
    match call.command().choice("action", &actions)? {
        Some("add") => add(call).await,
        Some("regenerate") => regenerate(call).await,
        _ => delete(call).await,
    }
}

/// Lists the monitors of the channels that the caller may read.
pub(crate) async fn monitors(call: Arc<OwnedCall>) -> Result<Reply> {
    let mut patterns = Vec::new();
    match call.command().text("match")? {
        Some(text) if text.contains('/') => {
            patterns.extend(Pattern::parse(&text));
            patterns.push(TOPICS.pattern(&text)?);
        }
        _ => patterns.extend(optional_pattern(&call.command(), "match")?),
    }
    let has_runs = patterns.last().is_some_and(|it| !it.has_wildcards());

    // If this fails or takes long, the list lacks the latest messages of devices.
    rt::timeout_at(clock::now() + MAX_SAVE_WAIT, call.server.save_activity()).await;
    let visibility = call.visibility();
    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, _| {
        let channels: Vec<String> = db::channels(sql)?
            .into_iter()
            .filter(|name| patterns.is_empty() || patterns.iter().any(|p| p.matches(name)))
            .filter(|name| visibility.includes(SubjectKind::Channel, name))
            .take(lists::READ_ROWS)
            .collect();
        let outages = liveness::outages(sql)?;
        let now = hubbub_store::now(sql)?;
        let mut listed = db::load(sql, &channels)?;
        listed.sort_by_cached_key(|monitor| (!monitor.is_down, monitor.channel.clone()));

        let describe = |monitor| describe(monitor, &outages, has_runs, now);
        let mut monitors = listed.into_iter().map(describe).collect();
        let truncated = lists::truncate(&mut monitors, max_bytes);
        Ok(MonitorsReply {
            monitors,
            truncated,
        })
    });
    read.await.map(Reply::Monitors)
}

/// Returns `monitor` with a new ping key, which the caller creates.
fn with_new_key(call: &OwnedCall, monitor: Monitor) -> Result<Monitor> {
    let principal = call.caller.principal();
    Ok(Monitor {
        ping_key: new_ping_key()?,
        owner: Some(principal.without_credential()),
        token: principal.token().map(str::to_owned),
        ..monitor
    })
}

/// Checks that the caller is an admin or has created the monitor. If `is_change` and the caller is
/// a script, it must also use the token that created the monitor. An unrestricted login is exempt
/// if that token no longer exists. Fails with `not-allowed`.
fn check_owner(call: &OwnedCall, monitor: &Monitor, is_change: bool) -> Result<()> {
    let server = &call.server;
    let principal = call.caller.principal();
    let creator = monitor.token.as_deref();
    let inherits = !server.access.is_restricted(call.login())
        && creator.is_none_or(|id| server.access.cache().token(id).is_none());
    let is_own = monitor.owner == Some(principal.without_credential())
        && (!is_change
            || !server.is_script(call.login())
            || creator == principal.token()
            || inherits);
    if is_own || server.access.is_open() || call.is_admin() {
        return Ok(());
    }
    let message = format!(
        "only the person or the token that created the monitor of {}, or an admin, can change it",
        monitor.channel
    );
    Err(ProtocolError::new(Code::NotAllowed, message))
}

/// Returns the monitor of `channel` if the caller may change it.
fn find_own(sql: &mut dyn HubLock, call: &OwnedCall, channel: &str) -> SqlResult<Monitor> {
    call.authorize(Permission::Write, channel)?;
    let monitor = db::get(sql, channel)?.ok_or_else(|| {
        let message = format!("{channel} has no monitor; the monitors command lists them");
        ProtocolError::bad_argument(message)
    })?;
    check_owner(call, &monitor, true)?;
    Ok(monitor)
}

/// Fails with `not-allowed` if an admin asks for a new monitor, but `existing` belongs to a
/// non-admin, who knows its ping URL and can change it.
pub(crate) fn check_reuse(
    access: &AccessControl,
    login: Option<&Login>,
    existing: &Monitor,
) -> Result<()> {
    let owner = existing.owner.clone().unwrap_or(Principal::Anonymous);
    if !outranks(access, login, &owner) {
        return Ok(());
    }
    Err(already_owned(
        &format!("the monitor of {}", existing.channel),
        &owner.to_string(),
        "to take it over, use monitor regenerate first, which replaces its ping URL",
    ))
}

async fn add(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let kind = call.command().choice("kind", &["ping", "activity"])?;
    let name = call.command().required("channel")?.into_owned();
    if name.contains("://") || kind.is_none() && looks_like_host(&name) {
        return Err(ProtocolError::bad_argument(
            "a monitor does not check a web address; it waits for a job or a device to report, and \
             opens an alert if that is late. Name a channel, such as backups, and let your job \
             request the ping URL that you get. If you do mean a channel or an MQTT topic, add \
             --kind ping or --kind activity",
        ));
    }
    let channel = match kind {
        Some("ping") => arguments::channel(&call.command())?,
        _ => monitored_channel(&call).await?,
    };
    let counts_activity = kind.map(|kind| kind == "activity");
    call.authorize(Permission::Write, &channel)?;
    server.check_private_owner(caller, &channel)?;
    let requested = Monitor {
        channel,
        tenant: call.tenant(),
        counts_activity: counts_activity.unwrap_or(is_topic(&name)),
        ..parse_schedule(&call.command())?
    };
    let requested = with_new_key(&call, requested)?;

    let requested = match requested.cron {
        Some(_) => rt::unblock(move || resolve_cron(requested)).await?,
        None => requested,
    };
    let channels = vec![requested.channel.clone()];
    let write = call.transact_channels(channels, move |sql, call| {
        write(call.lock_hub(sql)?, call, &requested, counts_activity)
    });
    let (reply, is_change) = write.await?;
    if is_change {
        let change = if reply.created { "added" } else { "set" };
        call.audit(&format!("monitor/{}", reply.monitor.channel), change);
    }

    server.store.queue(TIMER_QUEUE).wake_consumers();
    // Messages count as signs of life only on servers that know of the monitor.
    if is_change {
        server.channel_sync.propagate().await?;
    }
    Ok(Reply::Monitor(Box::new(reply)))
}

/// Returns `true` if `name` is more likely a web address without its scheme than a channel or a topic.
fn looks_like_host(name: &str) -> bool {
    match name.split_once('/') {
        Some((host, _)) => host.contains(['.', ':']) || host == "localhost",
        None => {
            let last = name.rsplit('.').next().unwrap_or_default();
            name.starts_with("www.")
                || name.contains(':')
                || name.contains('.') && matches!(last, "com" | "org")
                || name.parse::<Ipv4Addr>().is_ok()
        }
    }
}

/// Returns a monitor with the schedule and priority of `monitor add`. A cron expression is not
/// validated yet.
fn parse_schedule(command: &Command<'_>) -> Result<Monitor> {
    let second = Duration::from_secs(1);
    let every_s = arguments::seconds(command, "every", second)?;
    let cron = command.text("cron")?;
    let tz = command.text("tz")?;
    if every_s.is_some() && cron.is_some() || cron.is_none() && tz.is_some() {
        return Err(ProtocolError::bad_argument(
            "give either an interval, as in every=1d, or a cron expression with an optional time \
             zone, as in cron=\"30 2 * * *\" tz=Europe/Berlin",
        ));
    }

    Ok(Monitor {
        every_s: every_s.or(cron.is_none().then_some(DEFAULT_EVERY_S)),
        cron: cron.map(|cron| cron.split_whitespace().collect::<Vec<_>>().join(" ")),
        tz: tz.map(Into::into),
        grace_s: arguments::seconds(command, "grace", second)?
            .unwrap_or(every_s.map_or(DEFAULT_GRACE_S, |every_s| every_s.min(DEFAULT_GRACE_S))),
        priority: arguments::priority(command)?.unwrap_or(DEFAULT_ALERT_PRIORITY),
        ..Monitor::default()
    })
}

/// Validates a monitor's cron expression, and normalizes its time zone. This can block.
fn resolve_cron(mut monitor: Monitor) -> Result<Monitor> {
    let zone = Zone::get(monitor.tz.as_deref())?;
    monitor.tz = Some(zone.name().to_owned());
    let expression = monitor.cron.as_deref().unwrap_or_default();
    CronSchedule::validate(expression, zone, clock::timestamp())?;
    Ok(monitor)
}

/// Creates a monitor, or replaces the schedule of the channel's existing one. Without
/// `counts_activity`, an existing monitor keeps its kind. Also returns whether anything has changed.
fn write(
    sql: &mut dyn HubLock,
    call: &OwnedCall,
    requested: &Monitor,
    counts_activity: Option<bool>,
) -> SqlResult<(MonitorReply, bool)> {
    let server = &call.server;
    let channel = &requested.channel;
    let tenant = call.tenant();
    call.authorize(Permission::Write, channel)?;
    // A hub without monitors writes no liveness stamps. Write one now, so that the new monitor does
    // not mistake that gap for an outage.
    let now = server.delivery.liveness.stamp(sql, false)?;
    let existing = db::get(sql, channel)?;

    let monitor = if let Some(existing) = &existing {
        check_reuse(&server.access, call.login(), existing)?;
        // Adding the same monitor again, as configuration management does, must not reset its clock.
        let is_same_schedule = (&existing.every_s, &existing.cron, &existing.tz)
            == (&requested.every_s, &requested.cron, &requested.tz);
        let mut monitor = Monitor {
            counts_activity: counts_activity.unwrap_or(existing.counts_activity),
            every_s: requested.every_s,
            cron: requested.cron.clone(),
            tz: requested.tz.clone(),
            grace_s: requested.grace_s,
            priority: requested.priority,
            ..existing.clone()
        };
        if !is_same_schedule {
            monitor.armed_at = now;
        }
        check_owner(call, existing, monitor != *existing)?;
        monitor
    } else {
        let StoredUsage { total, own } =
            usage::get(sql, StoredResource::Monitors(requested.tenant))?;
        if !tenant.may_add(own, MAX_MONITORS_PER_TENANT, total, MAX_MONITORS) {
            return Err(exceeded("monitors").into());
        }
        // The new monitor takes over the alert of a deleted one, so that a monitor resolves it.
        Monitor {
            created_at: now,
            armed_at: now,
            is_down: alerts::db::unresolved(sql, channel, HEARTBEAT_KEY)?.is_some(),
            ..requested.clone()
        }
    };

    let is_team = server.effects.is_team_channel(channel);
    let needs_durable = !monitor.counts_activity;
    make_persistent(sql, &server.broker, channel, tenant, is_team, needs_durable)?;
    match existing {
        Some(_) => db::update(sql, &monitor)?,
        None => db::create(sql, &monitor)?,
    }
    state::set_timer(sql, &monitor, now)?;
    let is_change = existing.as_ref() != Some(&monitor);
    Ok((reply(sql, call, monitor, existing.is_none())?, is_change))
}

fn reply(
    sql: &mut dyn Transaction,
    call: &OwnedCall,
    monitor: Monitor,
    created: bool,
) -> SqlResult<MonitorReply> {
    let server = &call.server;
    let access = &server.access;
    let now = hubbub_store::now(sql)?;
    // The key outlives any token, so a restricted token must not obtain it.
    let key = if access.is_restricted(call.login()) {
        "TOKEN"
    } else {
        &monitor.ping_key
    };
    let hub_url = server.delivery.sender.hub_url();
    let slug = utf8_percent_encode(&monitor.channel, RESERVED);
    let table = server.delivery.table();
    let paged = Coverage::new(&table, access).paged(&monitor.channel, monitor.priority, now);
    Ok(MonitorReply {
        created,
        ping_url: format!("{hub_url}/v1/ping/{key}/{slug}"),
        targets: paged.len() as u64,
        monitor: describe(monitor, &liveness::outages(sql)?, false, now),
    })
}

/// Replaces a monitor's ping URL. The caller becomes the monitor's owner.
async fn regenerate(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = monitored_channel(&call).await?;
    call.authorize(Permission::Write, &channel)?;
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let monitor = with_new_key(call, find_own(sql, call, &channel)?)?;
        db::set_ping_key(sql, &monitor)?;
        reply(sql, call, monitor, false)
    });
    let reply = write.await?;
    let object = format!("monitor/{}", reply.monitor.channel);
    call.audit(&object, "new ping URL");
    Ok(Reply::Monitor(Box::new(reply)))
}

/// Deletes a monitor. Its alert, if it has one, stays until somebody resolves it.
async fn delete(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = monitored_channel(&call).await?;
    call.authorize(Permission::Write, &channel)?;

    let summary = format!("deleted the monitor of {channel}");
    let object = format!("monitor/{channel}");
    let delete = call.transact_channels(vec![channel.clone()], move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let monitor = find_own(sql, call, &channel)?;
        db::delete(sql, &channel)?;
        Ok(monitor.is_down)
    });
    let was_down = delete.await?;
    call.audit(&object, "deleted");
    let warning = was_down.then(|| "its alert stays until somebody resolves it".to_owned());
    Ok(Reply::Done(Done::new(summary).with_warning(warning)))
}

/// Returns the channel that a `monitor` command names. Fails with `bad-channel` if a topic is invalid
/// or has wildcards.
///
/// A name with a slash is an MQTT topic, unless the channel with that very name has a monitor, or
/// exists while the topic has no monitor.
async fn monitored_channel(call: &Arc<OwnedCall>) -> Result<String> {
    let text = call.command().required("channel")?.into_owned();
    let literal = arguments::ordinary_channel(&text);
    if !is_topic(&text) {
        return literal;
    }
    if let Ok(name) = &literal
        && call.may(Permission::Write, name)
    {
        if has_monitor(call, name).await? {
            return literal;
        }
        if lookup::exists(call, &Pattern::parse(name)?).await
            && !has_monitor(call, &TOPICS.channel(&text)).await?
        {
            return literal;
        }
    }
    if TOPICS.pattern(&text)?.has_wildcards() {
        let message = "a monitor watches one MQTT topic, so the topic cannot contain + or #";
        return Err(ProtocolError::new(Code::BadChannel, message));
    }
    arguments::ordinary_channel(&TOPICS.channel(&text))
}

async fn has_monitor(call: &Arc<OwnedCall>, channel: &str) -> Result<bool> {
    let channel = channel.to_owned();
    let monitor = call.query(move |sql, _| db::get(sql, &channel)).await?;
    Ok(monitor.is_some())
}

fn describe(
    mut monitor: Monitor,
    outages: &[Range<Timestamp>],
    has_runs: bool,
    now: Timestamp,
) -> MonitorInfo {
    // Show a run that an outage excuses as such, before the monitor's timer has stored that.
    state::excuse(&mut monitor, outages);
    let describe_run = |run: &Run| RunInfo {
        at: format_time(run.at),
        status: run.status,
        duration_ms: run.duration_ms,
    };
    let runs = if has_runs { &monitor.runs[..] } else { &[] };
    MonitorInfo {
        channel: monitor.channel.clone(),
        kind: if monitor.counts_activity {
            MonitorKind::Activity
        } else {
            MonitorKind::Ping
        },
        state: state::state(&monitor, now),
        every_s: monitor.every_s,
        cron: monitor.cron.clone(),
        tz: monitor.tz.clone(),
        grace_s: monitor.grace_s,
        priority: monitor.priority,
        owner: monitor.owner.as_ref().and_then(lists::owner_name),
        last_success_at: monitor.success_at.map(format_time),
        deadline: state::deadline(&monitor).map(format_time),
        created_at: format_time(monitor.created_at),
        runs: runs.iter().rev().map(describe_run).collect(),
    }
}
