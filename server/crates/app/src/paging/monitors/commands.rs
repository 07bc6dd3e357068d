//! The `monitor` command.

use super::db::{self, MonitorRow, TIMER_QUEUE};
use super::definition::{MonitorDefinition, MonitorSource};
use super::list::Describer;
use super::monitor::{Monitor, State, Verdicts};
use super::patterns::PatternMonitors;
use super::preview::Preview;
use super::{add, history, needs, options, state};
use crate::channels::lookup;
use crate::context::{OwnedCall, Result, SqlResult};
use crate::interop::translate::TOPICS;
use crate::paging::arguments;
use crate::paging::delivery::Wakeups;
use crate::paging::oncall::coverage::Coverage;
use hubbub_auth::new_ping_key;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::{pluralize, shell_word};
use hubbub_shared::names::{Pattern, is_system_channel, is_topic};
use hubbub_shared::protocol::access::{PING_KEY_PREFIX, Permission, is_uuid_key};
use hubbub_shared::protocol::delivery::MonitorReply;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_store::{HubLock, Sql};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

/// The characters that are escaped in a URL's path segment (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The value of `dry_run` that checks the options, and neither readings nor a probe's address.
const VALIDATE: &str = "validate";

pub(crate) async fn monitor(call: Arc<OwnedCall>) -> Result<Reply> {
    let actions = ["add", "regenerate", "delete", "forget"];
    let action = call.command().choice("action", &actions)?;
    let is_validation = matches!(call.command().text("dry_run"), Ok(Some(it)) if it == VALIDATE);
    let is_add = action == Some("add");
    let is_dry_run = is_add && is_validation || arguments::dry_run(&call.command(), is_add)?;
    let reply = match action {
        Some("add") if is_validation => add::validate(&call).await?,
        Some("add") if is_dry_run => add::dry_run(&call).await?,
        Some("add") => add::add(&call).await?,
        Some("regenerate") => regenerate(call).await?,
        Some("forget") => return forget(call).await,
        _ => return delete(call).await,
    };
    Ok(Reply::Monitor(Box::new(reply)))
}

/// Makes the caller the owner of a monitor, and replaces its ping key.
pub(super) fn take_ownership(call: &OwnedCall, monitor: &mut MonitorDefinition) -> Result<()> {
    let principal = call.caller.principal();
    monitor.ping_key = if monitor.source.takes_pings() {
        new_ping_key()?
    } else {
        String::new()
    };
    monitor.owner = Some(principal.without_credential());
    monitor.token = principal.token().map(str::to_owned);
    Ok(())
}

/// Checks that the caller is an admin or has created the monitor. If `is_change` and the caller is
/// a script, it must also use the token that created the monitor. An unrestricted login is exempt
/// if that token no longer exists. Fails with `not-allowed`.
pub(super) fn check_owner(
    call: &OwnedCall,
    monitor: &MonitorDefinition,
    is_change: bool,
) -> Result<()> {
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
fn find_own(sql: &mut dyn HubLock, call: &OwnedCall, channel: &str) -> SqlResult<MonitorRow> {
    call.authorize(Permission::Write, channel)?;
    let row = db::find(sql, channel)?.filter(|row| row.definition.source.is_explicit());
    let row =
        row.ok_or_else(|| ProtocolError::bad_argument(format!("{channel} has no monitor")))?;
    check_owner(call, &row.definition, true)?;
    Ok(row)
}

/// Waits until all servers know of a committed change, because only then do they judge messages by it.
pub(super) async fn announce(call: &OwnedCall) -> Result<()> {
    call.server.store.queue(TIMER_QUEUE).wake_consumers();
    call.server.channel_sync.propagate().await
}

/// Returns the channels that a change to the monitor of a channel or a pattern must lock.
pub(super) fn locked_channels(name: &str) -> Vec<String> {
    let channel = Pattern::parse(name)
        .ok()
        .and_then(|pattern| pattern.to_channel());
    Vec::from_iter(channel.map(|channel| channel.to_string()))
}

/// Returns the reply that describes a monitor, with the verdicts on the reading of a `preview`. That
/// of a pattern lacks the devices.
pub(super) fn reply(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    patterns: &PatternMonitors,
    mut monitor: Monitor,
    summary: String,
    preview: Option<&Preview>,
) -> SqlResult<MonitorReply> {
    let server = &call.server;
    let definition = &monitor.definition;
    let now = hubbub_store::now(sql)?;
    let table = server.delivery.table();
    let channel = preview.map_or(&definition.channel, |preview| &preview.reading.channel);
    let paged = Coverage::new(&table, &server.access).paged(channel, definition.priority, now);

    let mut feedback = Feedback::new(summary);
    if paged.is_empty() {
        let warning = WarningCode::PagesNobody.saying("the monitor's alert would page nobody");
        feedback.warn([warning.with_hint(format!("see hubbub oncall {}", shell_word(channel)))]);
    }
    // The verdicts of the patterns that cover the channel reveal its readings.
    if !call.may(Permission::Read, &definition.channel) {
        monitor.state.verdicts = Verdicts::default();
    }
    Ok(MonitorReply {
        created: false,
        unchanged: false,
        key_holder: None,
        ping_url: ping_url(call, definition),
        reading: preview.map(|preview| preview.reading.clone()),
        targets: paged.len() as u64,
        feedback,
        monitor: Describer::new(sql, call, patterns)?.describe_row(&mut monitor),
    })
}

/// Adds the devices to the [`reply`] about a pattern. They can be thousands, so this is a scan.
pub(super) async fn add_devices(
    call: &Arc<OwnedCall>,
    definition: MonitorDefinition,
    reply: &mut MonitorReply,
) -> Result<()> {
    if !definition.source.is_pattern() {
        return Ok(());
    }
    let monitor = reply.monitor.clone();
    let describe = call.scan(move |sql, call| {
        let mut info = monitor.clone();
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        Describer::new(sql, call, &patterns)?.summarize_devices(sql, &definition, &mut info)?;
        Ok(info)
    });
    reply.monitor = describe.await?;
    Ok(())
}

/// Returns a monitor's ping URL, or an empty string if it takes no pings.
fn ping_url(call: &OwnedCall, monitor: &MonitorDefinition) -> String {
    let hub = call.server.delivery.sender.hub_url();
    let slug = utf8_percent_encode(&monitor.channel, RESERVED);
    match &*monitor.ping_key {
        "" => String::new(),
        // The key outlives any token, so a restricted token must not obtain it.
        _ if call.server.access.is_restricted(call.login()) => {
            format!("{hub}/v1/ping/TOKEN/{slug}")
        }
        key if key.starts_with(PING_KEY_PREFIX) => format!("{hub}/v1/ping/{key}/{slug}"),
        key if is_uuid_key(key) => format!("{hub}/ping/{key}"),
        key => format!("{hub}/ping/{key}/{slug}"),
    }
}

/// Replaces a monitor's ping URL. The caller becomes the monitor's owner.
async fn regenerate(call: Arc<OwnedCall>) -> Result<MonitorReply> {
    let channel = monitored_channel(&call).await?.to_string();
    call.authorize(Permission::Write, &channel)?;
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let mut row = find_own(sql, call, &channel)?;
        take_ownership(call, &mut row.definition)?;
        db::update_definition(sql, &row.definition)?;
        let summary = if row.definition.source.takes_pings() {
            format!("replaced the ping URL of {channel}; the old one no longer works")
        } else {
            format!("you now own the monitor of {channel}")
        };
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        let definition = row.definition.clone();
        let monitor = patterns.complete(row, hubbub_store::now(sql)?);
        let reply = reply(sql, call, &patterns, monitor, summary, None)?;
        Ok((definition, reply))
    });
    let (definition, mut reply) = write.await?;
    let object = format!("monitor/{}", reply.monitor.channel);
    call.audit(&object, "new ping URL");
    announce(&call).await?;
    add_devices(&call, definition, &mut reply).await?;
    Ok(reply)
}

/// Deletes a monitor. The alerts of its rules are resolved. That for a missed deadline or a failed
/// job stays until somebody resolves it.
async fn delete(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = monitored_channel(&call).await?.to_string();
    call.authorize(Permission::Write, &channel)?;

    let summary = format!("deleted the monitor of {channel}");
    let object = format!("monitor/{channel}");
    let delete = call.transact_channels(locked_channels(&channel), move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let monitor = find_own(sql, call, &channel)?;
        db::delete(sql, &channel)?;
        if monitor.definition.source.is_pattern() {
            db::expedite_timers(sql, &Pattern::parse(&channel)?)?;
            return Ok(Vec::new());
        }

        let mut warnings = Vec::new();
        if leave_to_patterns(sql, call, monitor)? {
            let message = "the monitor's alert stays until somebody resolves it";
            warnings.push(WarningCode::Remains.saying(message));
        }
        needs::wake_dependents(sql, &channel, &mut Wakeups::default())?;
        let dependents = db::needing(sql, std::slice::from_ref(&channel))?.len();
        if dependents > 0 {
            let monitors = pluralize(dependents, "monitor");
            let message = format!("it no longer pages in place of the {monitors} that needed it");
            warnings.push(WarningCode::SideEffect.saying(message));
        }
        Ok(warnings)
    });
    let warnings = delete.await?;
    call.audit(&object, "deleted");
    announce(&call).await?;
    Ok(Reply::Done(Done::new(summary).with(warnings)))
}

/// Stores what outlives the deleted monitor of a channel: its state for the patterns that cover it,
/// and the alerts that remain to be resolved. Returns `true` if an alert is left to people.
fn leave_to_patterns(sql: &mut dyn HubLock, call: &OwnedCall, old: MonitorRow) -> SqlResult<bool> {
    let now = hubbub_store::now(sql)?;
    // The readings of a probe end with it, and the pings of a job never were any.
    let source = match old.definition.source {
        MonitorSource::Device => MonitorSource::Covered,
        MonitorSource::Job if !old.state.verdicts.rules.is_empty() => MonitorSource::Covered,
        _ => MonitorSource::Forgotten,
    };
    let definition = MonitorDefinition {
        source,
        priority: old.definition.priority,
        tenant: old.definition.tenant,
        ..MonitorDefinition::covered(&old.definition.channel, old.definition.created_at)
    };
    let state = State {
        failure: None,
        verdicts: Verdicts {
            failed_at: Timestamp::EPOCH,
            passed_at: None,
            ..old.state.verdicts
        },
        ..old.state
    };
    let patterns = call.server.effects.monitors.current_patterns(sql)?;
    let mut device = patterns.complete(MonitorRow { definition, state }, now);
    let keeps_alert = device.state.is_down && device.state.schedule.is_none();
    device.state.is_down &= !keeps_alert;
    if !device.is_obsolete() || device.state.is_alerting() {
        db::create(sql, &device.definition)?;
        db::update(sql, &device.definition, &device.state)?;
        history::record(sql, &device, now)?;
        state::set_timer(sql, &device, now)?;
    }
    Ok(keeps_alert)
}

/// Makes the patterns drop a device until its next reading, and resolves its alerts.
async fn forget(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = monitored_channel(&call).await?.to_string();
    call.authorize(Permission::Write, &channel)?;
    call.authorize(Permission::Read, &channel)?;

    let summary = format!("forgot {channel} until it reports again");
    let object = format!("monitor/{channel}");
    let forget = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let device =
            db::find(sql, &channel)?.filter(|row| row.definition.source == MonitorSource::Covered);
        let mut device = device.ok_or_else(|| {
            let message = format!("{channel} is not a device that only a pattern covers");
            ProtocolError::bad_argument(message)
        })?;
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        for pattern in patterns.covering(&channel) {
            check_owner(call, pattern, true)?;
        }
        device.definition.source = MonitorSource::Forgotten;
        db::update(sql, &device.definition, &device.state)?;
        db::set_timer(sql, &device.definition, None)
    });
    forget.await?;
    call.audit(&object, "forgotten");
    call.server.store.queue(TIMER_QUEUE).wake_consumers();
    Ok(Reply::Done(Done::new(summary)))
}

/// Returns the channel or the pattern that a `monitor` command names. Fails with `bad-channel` if it
/// is invalid.
///
/// A name with a slash is an MQTT topic, unless the channel with that very name has a monitor, or
/// exists while the topic has no monitor.
pub(super) async fn monitored_channel(call: &Arc<OwnedCall>) -> Result<Pattern> {
    let text = call.command().required("channel")?.into_owned();
    if is_topic(&text)
        && let Ok(name) = &arguments::ordinary_channel(&text)
        && call.may(Permission::Write, name)
    {
        let literal = Pattern::parse(name)?;
        if load(call, name).await?.is_some()
            || lookup::exists(call, &literal).await
                && load(call, &TOPICS.channel(&text)).await?.is_none()
        {
            return Ok(literal);
        }
    }
    let pattern = options::parse_pattern(&text)?;
    if is_system_channel(pattern.as_str()) {
        let message = "channels that start with $ are reserved, and have no alerts or monitors";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(pattern)
}

async fn load(call: &Arc<OwnedCall>, channel: &str) -> Result<Option<MonitorDefinition>> {
    let channel = channel.to_owned();
    call.query(move |sql, _| db::definition(sql, &channel))
        .await
}
