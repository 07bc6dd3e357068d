//! The `monitor` command.

use super::db::{self, Criteria, Monitor, Scope, TIMER_QUEUE, Verdicts};
use super::list::Describer;
use super::preview::{Preview, judge_devices};
use super::{options, state};
use crate::accounts::ownership::check_reuse;
use crate::channels::durable::make_persistent;
use crate::channels::lookup;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::interop::translate::TOPICS;
use crate::paging::oncall::coverage::Coverage;
use crate::paging::{alerts, arguments};
use hubbub_auth::{AccessControl, new_ping_key};
use hubbub_broker::quota::exceeded;
use hubbub_net::rt;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_shared::names::{Pattern, is_system_channel, is_topic};
use hubbub_shared::protocol::access::{
    PING_KEY_PREFIX, Permission, SubjectKind, is_uuid_key, validate_secret,
};
use hubbub_shared::protocol::delivery::{MonitorInfo, MonitorReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_DEVICES_PER_TENANT, MAX_MONITORS, MAX_MONITORS_PER_TENANT,
    MAX_PATTERN_CONDITIONS_PER_TENANT, MAX_PATTERN_MONITORS, MAX_PROBES,
};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_store::messages::channels;
use hubbub_store::{HubLock, Sql};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::net::Ipv4Addr;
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
    if is_validation && action == Some("add") {
        return validate(call).await;
    }
    let is_dry_run = arguments::dry_run(&call.command(), action == Some("add"))?;
    match action {
        Some("add") => add(call, is_dry_run).await,
        Some("regenerate") => regenerate(call).await,
        Some("forget") => forget(call).await,
        _ => delete(call).await,
    }
}

/// Makes the caller the owner of `monitor`, and replaces its ping key.
fn take_ownership(call: &OwnedCall, monitor: &mut Monitor) -> Result<()> {
    let principal = call.caller.principal();
    monitor.ping_key = if monitor.scope == Scope::Pattern || monitor.is_probe() {
        String::new()
    } else {
        new_ping_key()?
    };
    monitor.owner = Some(principal.without_credential());
    monitor.token = principal.token().map(str::to_owned);
    Ok(())
}

/// Gives a requested monitor the ping key that an admin has supplied, if any.
fn set_supplied_key(call: &OwnedCall, monitor: &mut Monitor) -> Result<()> {
    let Some(key) = call.command().text("ping_key")? else {
        return Ok(());
    };
    call.require_admin("supplying a ping key")?;
    validate_secret(&key, "ping key")?;
    if monitor.ping_key.is_empty() {
        let message = "the monitor of a probe or a pattern takes no pings; leave out the key";
        return Err(ProtocolError::bad_argument(message));
    }
    monitor.ping_key = key.into_owned();
    Ok(())
}

/// Returns the channel of another monitor with the same ping key, if that is a UUID.
fn key_holder(sql: &mut dyn Sql, monitor: &Monitor) -> SqlResult<Option<String>> {
    if !is_uuid_key(&monitor.ping_key) {
        return Ok(None);
    }
    let holder = db::channel_of_key(sql, &monitor.ping_key)?;
    Ok(holder.filter(|holder| *holder != monitor.channel))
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

/// Replies like `monitor add`, without changing anything.
async fn validate(call: Arc<OwnedCall>) -> Result<Reply> {
    let mut monitor = parse_request(&call).await?;
    let read = call.query(move |sql, call| {
        let now = hubbub_store::now(sql)?;
        let existing = db::get(sql, &monitor.channel)?;
        let mut unchanged = false;
        if let Some(existing) = &existing {
            monitor = with_options(call, existing, &monitor, now)?;
            unchanged = monitor == *existing;
            match check_change(call, existing, !unchanged) {
                // An admin may compare another account's monitor, but must not reuse its key.
                Err(_) if unchanged && call.is_admin() => monitor.ping_key.clear(),
                result => result?,
            }
        }
        let key_holder = key_holder(sql, &monitor)?;
        monitor.rules = monitor.own_rules();
        Ok(MonitorReply {
            unchanged,
            key_holder,
            ..reply(sql, call, monitor, existing.is_none(), None)?
        })
    });
    Ok(Reply::Monitor(Box::new(read.await?)))
}

/// Checks that the caller may add a monitor in place of an `existing` one. Fails with `not-allowed`.
fn check_change(call: &OwnedCall, existing: &Monitor, is_change: bool) -> Result<()> {
    check_reuse(&call.server.access, call.login(), existing)?;
    check_owner(call, existing, is_change)
}

async fn add(call: Arc<OwnedCall>, is_dry_run: bool) -> Result<Reply> {
    let requested = parse_request(&call).await?;
    let preview = match &requested.criteria.probe {
        Some(_) if is_dry_run => Some(Preview::check(&call, &requested).await?),
        Some(_) => None,
        None => Preview::latest(&call, &requested, &requested.channel).await?,
    };
    if is_dry_run {
        let read = call.query(move |sql, call| preview_reply(sql, call, requested, preview));
        return Ok(Reply::Monitor(Box::new(read.await?)));
    }

    let channels = locked_channels(&requested.channel);
    let pattern = (requested.scope == Scope::Pattern).then(|| requested.clone());
    let write = call.transact_channels(channels, move |sql, call| {
        let (sql, access) = call.lock_hub_with_access(sql)?;
        authorize(call, &access, &requested)?;
        write(sql, call, &requested, preview.as_ref())
    });
    let mut reply = write.await?;
    let is_change = !reply.unchanged;
    if is_change {
        let change = if reply.created { "added" } else { "set" };
        call.audit(&format!("monitor/{}", reply.monitor.channel), change);
        announce(&call).await?;
    }
    if is_change && let Some(pattern) = pattern {
        judge_devices(&call, &pattern, reply.created).await?;
        // The reply keeps the verdicts of its preview, and gets the devices that were just judged.
        let describe =
            call.query(move |sql, call| Describer::new(sql, call)?.describe(sql, pattern, false));
        let current = describe.await?;
        reply.monitor = MonitorInfo {
            state: current.state,
            substate: current.substate,
            problem: current.problem,
            device_count: current.device_count,
            devices: current.devices,
            ..reply.monitor
        };
    }
    Ok(Reply::Monitor(Box::new(reply)))
}

/// Waits until all servers know of a committed change, because only then do they judge messages by it.
async fn announce(call: &OwnedCall) -> Result<()> {
    call.server.store.queue(TIMER_QUEUE).wake_consumers();
    call.server.channel_sync.propagate().await
}

/// Returns the channels that a change to the monitor of a channel or a pattern must lock.
fn locked_channels(name: &str) -> Vec<String> {
    let channel = Pattern::parse(name).ok().and_then(|it| it.to_channel());
    Vec::from_iter(channel.map(|channel| channel.to_string()))
}

/// Returns the monitor that `monitor add` asks for, if the caller may add it.
async fn parse_request(call: &Arc<OwnedCall>) -> Result<Monitor> {
    let command = call.command();
    let kind = command.choice("kind", &["ping", "activity"])?;
    let name = command.required("channel")?;
    let is_plain = ["kind", "probe"].iter().all(|name| !command.has(name));
    if name.contains("://") || is_plain && looks_like_host(&name) {
        return Err(ProtocolError::bad_argument(
            "to check an address, name a channel for it and add a probe, as in monitor add \
             web.shop --probe https://shop.example.org. If you do mean a channel or an MQTT topic, \
             add --kind ping or --kind activity",
        ));
    }
    let channel = match kind {
        Some("ping") => Pattern::parse(&arguments::channel(&command)?)?,
        _ => monitored_channel(call).await?,
    };
    call.authorize(Permission::Write, channel.as_str())?;
    let mut previous = None;
    if command.has("probe") {
        call.require_admin("adding a probe")?;
        previous = load(call, channel.as_str()).await?;
    }

    let previous = previous.and_then(|monitor| monitor.criteria.probe);
    let mut requested = options::parse(&command, &channel, previous.as_ref())?;
    authorize(call, &call.server.access, &requested)?;
    call.server
        .check_private_owner(&call.caller, channel.as_str())?;
    if let Some(probe) = &requested.criteria.probe {
        let allowed = probe.check_allowed();
        allowed.map_err(|invalid| ProtocolError::new(Code::NotAllowed, invalid.0))?;
    }
    requested.tenant = call.tenant();
    take_ownership(call, &mut requested)?;
    set_supplied_key(call, &mut requested)?;
    match requested.cron {
        Some(_) => rt::unblock(move || options::resolve_cron(requested)).await,
        None => Ok(requested),
    }
}

/// Checks that the caller may add a monitor. It opens alerts, so that needs `write`. Conditions and
/// patterns reveal readings, so they also need `read`. Fails with `not-allowed`.
fn authorize(call: &OwnedCall, access: &AccessControl, requested: &Monitor) -> Result<()> {
    let mut permissions = vec![Permission::Write];
    if requested.scope == Scope::Pattern || requested.conditions().next().is_some() {
        permissions.push(Permission::Read);
    }
    for permission in permissions {
        let channel = &requested.channel;
        access.authorize(
            call.login(),
            None,
            permission,
            SubjectKind::Channel,
            channel,
        )?;
    }
    if requested.is_probe() {
        access.require_admin(call.login(), "adding a probe")?;
    }
    Ok(())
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

/// Creates a monitor, or replaces the options of an existing one.
fn write(
    sql: &mut dyn HubLock,
    call: &OwnedCall,
    requested: &Monitor,
    preview: Option<&Preview>,
) -> SqlResult<MonitorReply> {
    let server = &call.server;
    let channel = &requested.channel;
    call.authorize(Permission::Write, channel)?;
    // A hub without monitors writes no liveness stamps. Write one now, so that the new monitor does
    // not mistake that gap for an outage.
    let now = server.delivery.liveness.stamp(sql, false)?;
    let patterns = server.effects.monitors.current_patterns(sql)?;
    let mut stored = db::find(sql, channel)?;
    if let Some(stored) = &mut stored {
        patterns.apply(stored, now);
    }
    let existing = stored.as_ref().filter(|it| it.scope.is_explicit());

    let mut monitor = match &stored {
        Some(stored) => with_options(call, stored, requested, now)?,
        // The new monitor takes over the alert of a deleted one, so that a monitor resolves it.
        None => Monitor {
            created_at: now,
            armed_at: now,
            is_down: alerts::db::unresolved(sql, channel, HEARTBEAT_KEY)?.is_some(),
            ..requested.clone()
        },
    };
    patterns.apply(&mut monitor, now);
    let is_change = existing != Some(&monitor);
    if let Some(existing) = existing {
        check_change(call, existing, is_change)?;
    }
    if let Some(other) = key_holder(sql, &monitor)? {
        let message = format!(
            "this UUID is the ping key of {other}; to move it, use monitor delete {other} first"
        );
        return Err(ProtocolError::new(Code::NameTaken, message).into());
    }
    check_quota(sql, call, &monitor, existing)?;

    if monitor.scope == Scope::Channel {
        let is_team = server.effects.is_team_channel(channel);
        let needs_durable = !monitor.counts_activity;
        make_persistent(
            sql,
            &server.broker,
            channel,
            call.tenant(),
            is_team,
            needs_durable,
        )?;
        if is_change && let Some(preview) = preview.filter(|it| it.warning.is_none()) {
            preview.apply(&mut monitor, now);
        }
    }
    let created = existing.is_none();
    if is_change {
        store(sql, &monitor, created, now)?;
    }
    // The headers of a replaced probe are secrets.
    if existing.is_some_and(|it| it.is_probe() && it.criteria.probe != monitor.criteria.probe) {
        sql.request_scrub();
    }

    // The verdicts that do not count are shown all the same.
    if let Some(preview) = preview {
        preview.apply(&mut monitor, now);
    }
    Ok(MonitorReply {
        unchanged: !is_change,
        ..reply(sql, call, monitor, created, preview)?
    })
}

/// Returns a `stored` row with the `requested` options. It keeps its state, and its kind unless the
/// request determines that.
fn with_options(
    call: &OwnedCall,
    stored: &Monitor,
    requested: &Monitor,
    now: Timestamp,
) -> Result<Monitor> {
    let mut monitor = Monitor {
        scope: requested.scope,
        criteria: requested.criteria.clone(),
        inherits_schedule: requested.inherits_schedule,
        priority: requested.priority,
        ..stored.clone()
    };
    let is_new = !stored.scope.is_explicit();
    if is_new || call.command().has("kind") || !requested.own_rules().is_empty() {
        monitor.counts_activity = requested.counts_activity;
    }
    if !monitor.inherits_schedule {
        monitor.set_schedule(requested, now);
    }
    if is_new {
        monitor.tenant = requested.tenant;
    }
    let has_new_key = call.command().has("ping_key") && stored.ping_key != requested.ping_key;
    if is_new || has_new_key || stored.is_probe() != requested.is_probe() {
        take_ownership(call, &mut monitor)?;
        monitor.ping_key.clone_from(&requested.ping_key);
    }
    if stored.criteria != monitor.criteria {
        monitor.verdicts.unusable = None;
    }
    Ok(monitor)
}

/// Fails with `too-many` if there is no room for a monitor in place of the `existing` one.
fn check_quota(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    monitor: &Monitor,
    existing: Option<&Monitor>,
) -> SqlResult<()> {
    let tenant = call.tenant();
    let is_new_probe = monitor.is_probe() && !existing.is_some_and(Monitor::is_probe);
    // Only admins add probes, so the cache is exact enough.
    if is_new_probe && call.server.effects.monitors.probes().len() >= MAX_PROBES {
        let message = format!("the hub has reached its limit of {MAX_PROBES} probes");
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }
    let StoredUsage { total, own } = usage::get(sql, StoredResource::Monitors(tenant))?;
    if existing.is_none() && !tenant.may_add(own, MAX_MONITORS_PER_TENANT, total, MAX_MONITORS) {
        return Err(exceeded("monitors").into());
    }
    let had_conditions = existing.is_some_and(|it| it.conditions().next().is_some());
    let gets_conditions = !had_conditions && monitor.conditions().next().is_some();
    if tenant.is_limited() && own > MAX_DEVICES_PER_TENANT {
        // The conditions of a pattern also apply to the monitors below it.
        let has_pattern = db::patterns(sql)?.iter().any(|it| it.tenant == tenant);
        if gets_conditions || has_pattern && existing.is_none() {
            return Err(exceeded("monitors with conditions").into());
        }
    }

    if monitor.scope == Scope::Pattern {
        let mut others = db::patterns(sql)?;
        others.retain(|other| other.channel != monitor.channel);
        let own = others.iter().filter(|other| other.tenant == tenant);
        let conditions = own
            .chain([monitor])
            .map(|it| it.conditions().count().max(1));
        let before = conditions.sum::<usize>() - 1;
        let max_own = MAX_PATTERN_CONDITIONS_PER_TENANT;
        if !tenant.may_add(before, max_own, others.len(), MAX_PATTERN_MONITORS) {
            return Err(exceeded("conditions on patterns").into());
        }
    }
    Ok(())
}

/// Stores a monitor that is new or has changed, and sets the timers that it affects.
fn store(sql: &mut dyn HubLock, monitor: &Monitor, is_new: bool, now: Timestamp) -> SqlResult<()> {
    if is_new {
        // The row of a pattern's device is charged to another tenant.
        db::delete(sql, &monitor.channel)?;
        db::create(sql, monitor)?;
    } else {
        db::update(sql, monitor)?;
    }
    db::update_definition(sql, monitor)?;
    if monitor.scope == Scope::Pattern {
        return db::expedite_timers(sql, &Pattern::parse(&monitor.channel)?);
    }
    if is_new {
        channels::set_monitored(sql, &monitor.channel, true)?;
    }
    state::set_timer(sql, monitor, now)
}

/// Returns the reply to a dry run.
fn preview_reply(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    mut monitor: Monitor,
    preview: Option<Preview>,
) -> SqlResult<MonitorReply> {
    let existing = db::get(sql, &monitor.channel)?;
    if let Some(existing) = &existing {
        check_change(call, existing, true)?;
    }
    let now = hubbub_store::now(sql)?;
    monitor.created_at = now;
    monitor.armed_at = now;
    monitor.ping_key.clear();
    monitor.rules = monitor.own_rules();
    if let Some(preview) = &preview {
        preview.apply(&mut monitor, now);
        monitor.is_passing = true;
    }
    reply(sql, call, monitor, existing.is_none(), preview.as_ref())
}

fn reply(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    mut monitor: Monitor,
    created: bool,
    preview: Option<&Preview>,
) -> SqlResult<MonitorReply> {
    let server = &call.server;
    let access = &server.access;
    let now = hubbub_store::now(sql)?;
    let ping_url = ping_url(call, &monitor);
    let table = server.delivery.table();
    let channel = preview.map_or(&monitor.channel, |preview| &preview.reading.channel);
    let paged = Coverage::new(&table, access).paged(channel, monitor.priority, now);
    // The verdicts of the patterns that cover the channel reveal its readings.
    if !call.may(Permission::Read, &monitor.channel) {
        monitor.verdicts = Verdicts::default();
    }
    Ok(MonitorReply {
        created,
        unchanged: false,
        key_holder: None,
        ping_url,
        reading: preview.map(|preview| preview.reading.clone()),
        targets: paged.len() as u64,
        warning: preview.and_then(|preview| preview.warning.clone()),
        monitor: Describer::new(sql, call)?.describe(sql, monitor, false)?,
    })
}

/// Returns a monitor's ping URL, or an empty string if it takes no pings.
fn ping_url(call: &OwnedCall, monitor: &Monitor) -> String {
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
async fn regenerate(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = monitored_channel(&call).await?.to_string();
    call.authorize(Permission::Write, &channel)?;
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let mut monitor = find_own(sql, call, &channel)?;
        monitor.rules = monitor.own_rules();
        take_ownership(call, &mut monitor)?;
        db::update_definition(sql, &monitor)?;
        reply(sql, call, monitor, false, None)
    });
    let reply = write.await?;
    let object = format!("monitor/{}", reply.monitor.channel);
    call.audit(&object, "new ping URL");
    announce(&call).await?;
    Ok(Reply::Monitor(Box::new(reply)))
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
        if monitor.scope == Scope::Pattern {
            db::expedite_timers(sql, &Pattern::parse(&channel)?)?;
            return Ok(false);
        }
        leave_to_patterns(sql, call, monitor)
    });
    let keeps_alert = delete.await?;
    call.audit(&object, "deleted");
    announce(&call).await?;
    let warning = keeps_alert.then(|| "its alert stays until somebody resolves it".to_owned());
    Ok(Reply::Done(Done::new(summary).with_warning(warning)))
}

/// Stores what outlives the deleted monitor of a channel: its state for the patterns that cover it,
/// and the alerts that remain to be resolved. Returns `true` if an alert is left to people.
fn leave_to_patterns(sql: &mut dyn HubLock, call: &OwnedCall, old: Monitor) -> SqlResult<bool> {
    let now = hubbub_store::now(sql)?;
    // The readings of a probe end with it, and the pings of a job never were any.
    let has_device = !old.is_probe() && (old.counts_activity || !old.verdicts.rules.is_empty());
    let mut device = Monitor {
        scope: if has_device {
            Scope::Device
        } else {
            Scope::Forgotten
        },
        criteria: Criteria::default(),
        counts_activity: true,
        inherits_schedule: true,
        failure: None,
        verdicts: Verdicts {
            rules: old.verdicts.rules.clone(),
            ..Verdicts::default()
        },
        ..old
    };
    let patterns = call.server.effects.monitors.current_patterns(sql)?;
    patterns.apply(&mut device, now);
    let keeps_alert = device.is_down && !device.has_schedule();
    device.is_down &= !keeps_alert;
    if !device.is_obsolete() || device.is_alerting() {
        db::create(sql, &device)?;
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
        let device = db::find(sql, &channel)?.filter(|it| it.scope == Scope::Device);
        let mut device = device.ok_or_else(|| {
            let message = format!("{channel} is not a device that only a pattern covers");
            ProtocolError::bad_argument(message)
        })?;
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        for pattern in patterns.covering(&channel) {
            check_owner(call, pattern, true)?;
        }
        device.scope = Scope::Forgotten;
        db::update(sql, &device)?;
        db::set_timer(sql, &device, None)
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
async fn monitored_channel(call: &Arc<OwnedCall>) -> Result<Pattern> {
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

async fn load(call: &Arc<OwnedCall>, channel: &str) -> Result<Option<Monitor>> {
    let channel = channel.to_owned();
    call.query(move |sql, _| db::get(sql, &channel)).await
}
