//! `monitor add`, which creates a monitor or changes the options that it names.

use super::commands::{
    add_devices, announce, check_owner, locked_channels, monitored_channel, reply, take_ownership,
};
use super::db::{self, MonitorRow};
use super::definition::{MonitorDefinition, MonitorSchedule, Recurrence};
use super::list::Describer;
use super::monitor::{Monitor, State};
use super::patterns::PatternMonitors;
use super::preview::{DevicePreviews, Preview, device_names};
use super::rules::RuleState;
use super::{changes, faults, history, needs, options, state};
use crate::accounts::ownership::check_reuse;
use crate::channels::durable::make_persistent;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::{alerts, arguments};
use hubbub_auth::AccessControl;
use hubbub_broker::quota::exceeded;
use hubbub_net::rt;
use hubbub_notify::probe::Probe;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_shared::names::{Pattern, is_topic};
use hubbub_shared::protocol::access::{Permission, SubjectKind, is_uuid_key, validate_secret};
use hubbub_shared::protocol::delivery::{MonitorKind, MonitorReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_DEVICES_PER_TENANT, MAX_MONITORS, MAX_MONITORS_PER_TENANT,
    MAX_PATTERN_CONDITIONS_PER_TENANT, MAX_PATTERN_MONITORS, MAX_PROBES,
};
use hubbub_shared::protocol::spec::{MonitorSpec, Spec};
use hubbub_store::messages::channels;
use hubbub_store::{HubLock, Sql};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// What a `monitor add` asks for.
#[derive(Clone)]
struct Request {
    definition: MonitorDefinition,
    /// The monitor that the command's options were applied to.
    existing: Option<MonitorDefinition>,
}

impl Request {
    /// Reads the command and the existing monitor, and checks that the caller may add one.
    async fn parse(call: &Arc<OwnedCall>) -> Result<Request> {
        let command = call.command();
        let name = command.required("channel")?;
        let given = MonitorSpec::default().patched(&command)?;
        let is_replacement = command.flag("replace")? == Some(true);
        if name.contains("://") {
            return Err(address_as_channel());
        }
        let channel = match given.kind {
            Some(MonitorKind::Ping) => Pattern::parse(&arguments::channel(&command)?)?,
            _ => monitored_channel(call).await?,
        };
        call.authorize(Permission::Write, channel.as_str())?;
        if given.probe.is_some() {
            call.require_admin("adding a probe")?;
        }

        // Errors may quote the existing options, which are not for everybody who can write.
        let key = channel.to_string();
        let row = call.query(move |sql, _| db::find(sql, &key)).await?;
        let row = row.filter(|row| row.definition.source.is_explicit());
        let is_plain = given.kind.is_none() && given.probe.is_none() && !is_replacement;
        match &row {
            Some(row) => {
                check_owner(call, &row.definition, false)?;
                options::check_stays_job(row, &command, &given)?;
            }
            None if is_plain && looks_like_host(&name) => return Err(address_as_channel()),
            None => {}
        }
        let existing = row.map(|row| row.definition);
        let kept = existing.as_ref().filter(|_| !is_replacement);
        let mut spec = options::merge(&command, kept)?;
        if kept.is_none() && is_topic(&name) {
            spec.kind.get_or_insert(MonitorKind::Activity);
        }
        let previous_probe = existing.as_ref().and_then(|old| old.source.probe());
        let mut definition = options::parse(&spec, &channel, previous_probe)?;

        authorize(call, &call.server.access, &definition, existing.as_ref())?;
        call.server
            .check_private_owner(&call.caller, channel.as_str())?;
        if let Some(probe) = definition.source.probe() {
            let allowed = probe.check_allowed();
            allowed.map_err(|invalid| ProtocolError::new(Code::NotAllowed, invalid.0))?;
        }
        set_owner(call, &mut definition, existing.as_ref(), spec.ping_key)?;
        if let Some(MonitorSchedule {
            times: Recurrence::Cron { expression, tz },
            ..
        }) = &mut definition.schedule
        {
            let (expression, zone) = (expression.clone(), tz.take());
            let resolve = move || options::resolve_cron(&expression, zone.as_deref());
            *tz = Some(rt::unblock(resolve).await?);
        }
        // A configuration file that spells out a default does not differ from the monitor.
        if is_replacement && let Some(old) = &existing {
            definition.is_grace_pinned &=
                old.is_grace_pinned || old.schedule != definition.schedule;
            definition.is_kind_pinned &= old.is_kind_pinned || old.source != definition.source;
        }
        Ok(Request {
            definition,
            existing,
        })
    }

    fn is_change(&self) -> bool {
        self.existing.as_ref() != Some(&self.definition)
    }

    /// Returns `true` if the monitor had conditions, and gets others.
    fn replaces_conditions(&self) -> bool {
        let differs = |old: &MonitorDefinition| old.conditions().ne(self.definition.conditions());
        (self.existing.as_ref()).is_some_and(|old| old.has_conditions() && differs(old))
    }

    /// Checks that the caller may replace the existing monitor. Fails with `not-allowed`.
    fn check_change(&self, call: &OwnedCall) -> Result<()> {
        let Some(existing) = &self.existing else {
            return Ok(());
        };
        check_reuse(&call.server.access, call.login(), existing)?;
        check_owner(call, existing, self.is_change())
    }

    /// Fails with `bad-argument` for a cycle, or a new need that has no monitor. A configuration file
    /// may have such a need, because its monitor may have been deleted before the export.
    fn check_needs(
        &self,
        sql: &mut dyn Sql,
        call: &OwnedCall,
        patterns: &PatternMonitors,
        now: Timestamp,
    ) -> SqlResult<()> {
        let is_replacement = call.command().flag("replace")? == Some(true);
        let old_needs = self.existing.as_ref().map_or(&[][..], |old| &old.needs);
        let must_exist = |cause: &String| !is_replacement && !old_needs.contains(cause);
        needs::check(sql, patterns, &self.definition, must_exist, now)
    }

    /// Returns the row with the requested definition, and the state of the channel's `old` row.
    fn to_row(&self, old: Option<MonitorRow>, now: Timestamp) -> MonitorRow {
        let mut definition = self.definition.clone();
        let Some(MonitorRow {
            definition: old,
            mut state,
        }) = old
        else {
            definition.created_at = now;
            let state = State::new(now);
            return MonitorRow { definition, state };
        };
        definition.created_at = old.created_at;
        // The checks of another address say nothing about this one. An alert awaits its first check.
        let [old_address, address] =
            [&old, &definition].map(|it| it.source.probe().map(Probe::address));
        if old_address != address {
            state.verdicts.rules.retain(|_, rule| rule.is_open);
            state.verdicts.blind.clear();
            state.verdicts.checks = RuleState::default();
            state.verdicts.passed_at = definition.is_probe().then_some(Timestamp::EPOCH);
        }
        MonitorRow { definition, state }
    }

    /// Says what the request changes, and which options it keeps.
    fn summary(&self, call: &OwnedCall) -> String {
        let channel = &self.definition.channel;
        let Some(existing) = &self.existing else {
            return format!("added the monitor of {channel}");
        };
        if !self.is_change() {
            return format!("nothing changed in the monitor of {channel}");
        }

        let clauses = changes::describe(existing, &self.definition, &call.command());
        format!("updated the monitor of {channel}: {}", clauses.join("; "))
    }
}

fn address_as_channel() -> ProtocolError {
    ProtocolError::bad_argument(
        "to check an address, name a channel for it, such as web.shop, and give the address as its \
         probe. If you do mean a channel or an MQTT topic, give its kind: ping or activity",
    )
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

/// Gives a definition the owner and the ping key of the `existing` one. If it needs another key, or
/// an admin has `supplied` one, the caller becomes its owner.
fn set_owner(
    call: &OwnedCall,
    definition: &mut MonitorDefinition,
    existing: Option<&MonitorDefinition>,
    supplied: Option<String>,
) -> Result<()> {
    if let Some(key) = &supplied {
        call.require_admin("supplying a ping key")?;
        validate_secret(key, "ping key")?;
        if !definition.source.takes_pings() {
            let message = "the monitor of a probe or a pattern takes no pings; leave out the key";
            return Err(ProtocolError::bad_argument(message));
        }
    }
    definition.tenant = existing.map_or(call.tenant(), |old| old.tenant);
    definition.created_at = existing.map(|old| old.created_at).unwrap_or_default();

    if let Some(old) = existing
        && old.is_probe() == definition.is_probe()
        && supplied.as_ref().is_none_or(|key| *key == old.ping_key)
    {
        definition.owner.clone_from(&old.owner);
        definition.token.clone_from(&old.token);
        definition.ping_key.clone_from(&old.ping_key);
        return Ok(());
    }
    take_ownership(call, definition)?;
    if let Some(key) = supplied {
        definition.ping_key = key;
    }
    Ok(())
}

/// Checks that the caller may add a monitor. It opens alerts, so that needs `write`. Conditions and
/// patterns reveal readings, so they also need `read`. A dependent reveals the state of its cause, and
/// raises its alert, so it needs both there. Fails with `not-allowed`.
fn authorize(
    call: &OwnedCall,
    access: &AccessControl,
    requested: &MonitorDefinition,
    existing: Option<&MonitorDefinition>,
) -> Result<()> {
    let mut permissions = vec![(Permission::Write, &requested.channel)];
    if requested.source.is_pattern() || requested.has_conditions() {
        permissions.push((Permission::Read, &requested.channel));
    }
    for cause in &requested.needs {
        if existing.is_none_or(|old| !old.needs.contains(cause)) {
            permissions.extend([(Permission::Read, cause), (Permission::Write, cause)]);
        }
    }
    for (permission, channel) in permissions {
        access.authorize(
            call.login(),
            None,
            permission,
            SubjectKind::Channel,
            channel,
        )?;
    }
    if requested.listing.is_some() && existing.is_none_or(|old| old.listing != requested.listing) {
        access.require_admin(call.login(), "changing the status page")?;
    }
    if requested.is_probe() {
        access.require_admin(call.login(), "adding a probe")?;
    }
    Ok(())
}

/// Returns the channel of another monitor with the same ping key, if that is a UUID.
fn key_holder(sql: &mut dyn Sql, definition: &MonitorDefinition) -> SqlResult<Option<String>> {
    if !is_uuid_key(&definition.ping_key) {
        return Ok(None);
    }
    let holder = db::channel_of_key(sql, &definition.ping_key)?;
    Ok(holder.filter(|holder| *holder != definition.channel))
}

/// Replies like [`add`], without changing anything, and without a reading or a check.
pub(super) async fn validate(call: &Arc<OwnedCall>) -> Result<MonitorReply> {
    let mut request = Request::parse(call).await?;
    let unchanged = !request.is_change();
    let summary = format!("preview, not saved: {}", request.summary(call));
    match request.check_change(call) {
        // An admin may compare another account's monitor, but must not reuse its key.
        Err(_) if unchanged && call.is_admin() => request.definition.ping_key.clear(),
        result => result?,
    }
    let read = call.query(move |sql, call| {
        let now = hubbub_store::now(sql)?;
        let row = request.to_row(db::find(sql, &request.definition.channel)?, now);
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        let holder = key_holder(sql, &row.definition)?;
        let monitor = patterns.complete(row, now);
        let mut reply = reply(sql, call, &patterns, monitor, summary, None)?;
        if request.definition.source.is_pattern() {
            let describer = Describer::new(sql, call, &patterns)?;
            describer.summarize_devices(sql, &request.definition, &mut reply.monitor)?;
        }
        Ok(MonitorReply {
            created: request.existing.is_none(),
            unchanged,
            key_holder: holder,
            ..reply
        })
    });
    read.await
}

/// Shows the verdict of the requested monitor on the latest reading, or on one check.
pub(super) async fn dry_run(call: &Arc<OwnedCall>) -> Result<MonitorReply> {
    let request = Request::parse(call).await?;
    request.check_change(call)?;
    let definition = &request.definition;
    let preview = if definition.is_probe() {
        Some(Preview::check(call, definition).await?)
    } else {
        Preview::latest(call, definition, &definition.channel).await?
    };
    let mut devices = None;
    if definition.source.is_pattern() && definition.has_conditions() {
        let is_new = request.existing.is_none();
        let names = device_names(call, &definition.channel, is_new).await?;
        devices = Some(DevicePreviews::latest(call, definition, &names).await?);
    }

    let read = call.query(move |sql, call| {
        let now = hubbub_store::now(sql)?;
        let old = db::find(sql, &request.definition.channel)?;
        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        request.check_needs(sql, call, &patterns, now)?;
        let changed = patterns.complete(request.to_row(old.clone(), now), now);
        let effects =
            changes::side_effects(sql, &patterns, old.as_ref(), &changed, &call.command())?;

        // The verdicts are those of the preview alone.
        let MonitorRow { definition, state } = request.to_row(None, now);
        let mut monitor = Monitor {
            rules: definition.rules(),
            needs: definition.needs.clone(),
            state: State {
                schedule: definition.schedule.clone(),
                is_passing: preview.is_some(),
                ..state
            },
            definition,
        };
        monitor.definition.ping_key.clear();
        if let Some(preview) = &preview {
            preview.apply(&mut monitor, now);
        }
        let summary = format!("preview, not saved: {}", request.summary(call));
        let mut reply = reply(sql, call, &patterns, monitor, summary, preview.as_ref())?;
        reply.created = request.existing.is_none();
        reply.feedback.warn(effects);
        let pattern = &request.definition;
        let describer = Describer::new(sql, call, &patterns)?;
        if let Some(devices) = &devices {
            let judged = judge_devices(&patterns, pattern, &devices.previews, now);
            reply.monitor.device_count = Some(judged.len() as u64);
            describer.summarize(pattern, judged, &mut reply.monitor, false);
            reply.feedback.warn(devices.warning.clone());
        } else if pattern.source.is_pattern() {
            describer.summarize_devices(sql, pattern, &mut reply.monitor)?;
        }
        Ok(reply)
    });
    read.await
}

/// Returns the monitors that the channels of `previews` would have if only `pattern` covered them.
fn judge_devices(
    patterns: &PatternMonitors,
    pattern: &MonitorDefinition,
    previews: &[Preview],
    now: Timestamp,
) -> Vec<Monitor> {
    let patterns = patterns.only(pattern);
    let covered = (previews.iter()).filter(|it| patterns.covers(pattern, &it.reading.channel));
    let judge = |preview: &Preview| {
        let definition = MonitorDefinition::covered(&preview.reading.channel, now);
        let state = State::new(now);
        let mut device = patterns.complete(MonitorRow { definition, state }, now);
        preview.apply(&mut device, now);
        device
    };
    covered.map(judge).collect()
}

/// Creates a monitor, or changes an existing one.
pub(super) async fn add(call: &Arc<OwnedCall>) -> Result<MonitorReply> {
    // If another command changes the monitor meanwhile, this one is applied to its result.
    let (definition, device_names, mut reply) = loop {
        let request = Request::parse(call).await?;
        let definition = request.definition.clone();
        // The faults that new conditions take over must be the latest.
        if request.replaces_conditions() {
            call.server.save_activity().await?;
        }
        let preview = if definition.is_probe() {
            None
        } else {
            Preview::latest(call, &definition, &definition.channel).await?
        };
        // Once the conditions have changed, timers delete the devices that have no value for them.
        let mut names = BTreeSet::new();
        if definition.source.is_pattern() && definition.has_conditions() && request.is_change() {
            names = device_names(call, &definition.channel, request.existing.is_none()).await?;
        }
        let channels = locked_channels(&definition.channel);
        let write = call.transact_channels(channels, move |sql, call| {
            let (sql, access) = call.lock_hub_with_access(sql)?;
            authorize(
                call,
                &access,
                &request.definition,
                request.existing.as_ref(),
            )?;
            if db::definition(sql, &request.definition.channel)? != request.existing {
                return Ok(None);
            }
            write(sql, call, &request, preview.as_ref()).map(Some)
        });
        if let Some(reply) = write.await? {
            break (definition, names, reply);
        }
    };
    if !reply.unchanged {
        let change = if reply.created { "added" } else { "set" };
        call.audit(&format!("monitor/{}", definition.channel), change);
        announce(call).await?;
        if definition.source.is_pattern() {
            let devices = DevicePreviews::latest(call, &definition, &device_names).await?;
            devices.record(call).await?;
            reply.feedback.warn(devices.warning);
        }
    }
    add_devices(call, definition, &mut reply).await?;
    Ok(reply)
}

fn write(
    sql: &mut dyn HubLock,
    call: &OwnedCall,
    request: &Request,
    preview: Option<&Preview>,
) -> SqlResult<MonitorReply> {
    let server = &call.server;
    let Request {
        definition,
        existing,
    } = request;
    let channel = &definition.channel;
    call.authorize(Permission::Write, channel)?;
    request.check_change(call)?;
    if let Some(other) = key_holder(sql, definition)? {
        let message =
            format!("this UUID is the ping key of {other}; to move it, delete that monitor first");
        return Err(ProtocolError::new(Code::NameTaken, message).into());
    }
    let patterns = server.effects.monitors.current_patterns(sql)?;
    check_quota(sql, call, &patterns, request)?;

    // A hub without monitors writes no liveness stamps. Write one now, so that the new monitor does
    // not mistake that gap for an outage.
    let now = server.delivery.liveness.stamp(sql, false)?;
    let old = db::find(sql, channel)?;
    // A new monitor takes over the alert of a deleted one, so that a monitor resolves it.
    let inherits_alert =
        old.is_none() && alerts::db::unresolved(sql, channel, HEARTBEAT_KEY)?.is_some();
    request.check_needs(sql, call, &patterns, now)?;
    let mut monitor = patterns.complete(request.to_row(old.clone(), now), now);
    let effects = changes::side_effects(sql, &patterns, old.as_ref(), &monitor, &call.command())?;
    monitor.state.is_down |= inherits_alert;

    if definition.source.is_channel() {
        let is_team = server.effects.is_team_channel(channel);
        let needs_durable = definition.source.is_job();
        make_persistent(
            sql,
            &server.broker,
            channel,
            call.tenant(),
            is_team,
            needs_durable,
        )?;
        // This comes first, because the history does not say for how long a fault has lasted.
        if let Some(old) = old.filter(|old| !old.definition.is_probe()) {
            faults::take_over(&mut monitor, &old.definition, &old.state);
        }
        if let Some(preview) = preview {
            preview.apply(&mut monitor, now);
        }
    }
    if request.is_change() {
        store(sql, &monitor, existing.is_none(), now)?;
    }
    if let Some(old) = existing
        && definition.source.is_pattern()
        && request.replaces_conditions()
    {
        faults::take_over_for_devices(sql, &patterns.with(definition), old, now)?;
    }
    // The headers of a replaced probe are secrets.
    if (existing.as_ref()).is_some_and(|old| old.is_probe() && old.source != definition.source) {
        sql.request_scrub();
    }

    // A pattern shows the verdicts on one device, but does not store them.
    if let Some(preview) = preview {
        preview.apply(&mut monitor, now);
    }
    let mut reply = MonitorReply {
        created: existing.is_none(),
        unchanged: !request.is_change(),
        ..reply(
            sql,
            call,
            &patterns,
            monitor,
            request.summary(call),
            preview,
        )?
    };
    reply.feedback.warn(effects);
    Ok(reply)
}

/// Fails with `too-many` if there is no room for the requested monitor.
fn check_quota(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    patterns: &PatternMonitors,
    request: &Request,
) -> SqlResult<()> {
    let (definition, existing) = (&request.definition, request.existing.as_ref());
    let tenant = call.tenant();
    let is_new_probe = definition.is_probe() && !existing.is_some_and(MonitorDefinition::is_probe);
    // Only admins add probes, so the cache is exact enough.
    if is_new_probe && call.server.effects.monitors.probe_count() >= MAX_PROBES {
        let message = format!("the hub has reached its limit of {MAX_PROBES} probes");
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }
    let StoredUsage { total, own } = usage::get(sql, StoredResource::Monitors(tenant))?;
    if existing.is_none() && !tenant.may_add(own, MAX_MONITORS_PER_TENANT, total, MAX_MONITORS) {
        return Err(exceeded("monitors").into());
    }
    let had_conditions = existing.is_some_and(MonitorDefinition::has_conditions);
    let gets_conditions = !had_conditions && definition.has_conditions();
    if tenant.is_limited() && own > MAX_DEVICES_PER_TENANT {
        // The conditions of a pattern also apply to the monitors below it.
        let has_pattern = patterns
            .all()
            .iter()
            .any(|pattern| pattern.tenant == tenant);
        if gets_conditions || has_pattern && existing.is_none() {
            return Err(exceeded("monitors with conditions").into());
        }
    }

    if definition.source.is_pattern() {
        let mut others = patterns.all();
        others.retain(|other| other.channel != definition.channel);
        let own = others
            .iter()
            .copied()
            .filter(|other| other.tenant == tenant);
        let conditions = own
            .chain([definition])
            .map(|pattern| pattern.conditions().count().max(1));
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
    let definition = &monitor.definition;
    if is_new {
        // The row of a pattern's device is charged to another tenant.
        db::delete(sql, &definition.channel)?;
        db::create(sql, definition)?;
    }
    db::update(sql, definition, &monitor.state)?;
    db::update_definition(sql, definition)?;
    if definition.source.is_pattern() {
        return db::expedite_timers(sql, &Pattern::parse(&definition.channel)?);
    }
    if is_new {
        channels::set_monitored(sql, &definition.channel, true)?;
    }
    history::record(sql, monitor, now)?;
    if monitor.state.verdicts.hold.is_some() {
        return db::set_timer(sql, definition, None);
    }
    state::set_timer(sql, monitor, now)
}
