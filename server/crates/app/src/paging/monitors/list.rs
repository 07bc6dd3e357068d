//! The `monitors` command, and the description of a monitor in replies.

use super::db;
use super::definition::{MonitorDefinition, MonitorSchedule, MonitorSource};
use super::fleet::Fleets;
use super::monitor::{Monitor, Run};
use super::patterns::PatternMonitors;
use super::rules::{PROBE_KEY, Rule, RuleState};
use super::uptime::{self, UptimePeriod};
use super::{state, status};
use crate::context::{OwnedCall, Result, SqlResult, optional_pattern};
use crate::interop::translate::TOPICS;
use crate::paging::delivery::DeliveryTable;
use crate::paging::health::liveness;
use crate::paging::lists;
use hubbub_net::rt;
use hubbub_shared::names::{Pattern, overlap};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::{
    ConditionInfo, MonitorInfo, MonitorState, MonitorsReply, ProbeInfo, RunInfo,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_UPTIME_SPAN;
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::protocol::spec::MonitorSpec;
use hubbub_shared::{Timestamp, clock, duration};
use hubbub_store::{Reader, Sql};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How long `monitors` waits until the latest activity is saved.
const MAX_SAVE_WAIT: Duration = Duration::from_millis(500);
/// The shortest period of an uptime.
const MIN_SPAN: Duration = Duration::from_secs(60);
/// The number of devices in the row of a pattern.
const MAX_LISTED_DEVICES: usize = 20;

/// Lists the monitors of the channels that the caller may read.
pub(crate) async fn monitors(call: Arc<OwnedCall>) -> Result<Reply> {
    let mut filters = Vec::new();
    match call.command().text("match")? {
        Some(text) if text.contains('/') => {
            filters.extend(Pattern::parse(&text));
            filters.push(TOPICS.pattern(&text)?);
        }
        _ => filters.extend(optional_pattern(&call.command(), "match")?),
    }

    let span = parse_span(&call.command())?;

    // If this fails or takes long, the list lacks the latest messages of devices.
    rt::timeout_at(clock::now() + MAX_SAVE_WAIT, call.server.save_activity()).await;
    let visibility = call.visibility();
    let max_bytes = lists::max_bytes(&call.caller)?;
    let after = call.command().text("after")?.map(String::from);
    let is_configured = call.command().flag("configured")? == Some(true);
    let read = call.query(move |sql, call| {
        let mut all = db::channels(sql)?;
        if is_configured {
            let owner = |name: &str| call.server.outranked_private_owner(&call.caller, name);
            all.retain(|name| owner(name).is_none());
        }
        if let Some(after) = &after {
            all.retain(|channel| channel > after);
            all.sort_unstable();
        }
        // A device without a monitor of its own is listed only if it is asked for by name.
        let named = Vec::from_iter(filters.iter().map(Pattern::to_string));
        let is_match = |name: &str| named.iter().any(|it| overlap(it, name) == Some(true));
        let channels: Vec<String> = (named.iter().cloned())
            .chain(all)
            .filter(|name| named.is_empty() || is_match(name))
            .filter(|name| visibility.includes(SubjectKind::Channel, name))
            .take(named.len() + lists::READ_ROWS)
            .collect();

        let patterns = call.server.effects.monitors.current_patterns(sql)?;
        let mut describer = Describer::new(sql, call, &patterns)?;
        if !is_configured {
            let now = describer.now;
            describer.period = Some(UptimePeriod::load(sql, now - span..now)?);
        }
        let mut monitors = describer.list(sql, &channels, &named)?;
        let is_first = |info: &MonitorInfo| after.is_none() && info.state <= MonitorState::Warning;
        monitors.sort_by_cached_key(|info| (!is_first(info), info.channel.clone()));
        let mut truncated = false;
        for monitor in &mut monitors {
            truncated |= lists::truncate(&mut monitor.devices, max_bytes / 2);
        }
        truncated |= lists::truncate(&mut monitors, max_bytes);
        Ok(MonitorsReply {
            monitors,
            truncated,
        })
    });
    read.await.map(Reply::Monitors)
}

fn parse_span(command: &Command<'_>) -> Result<Duration> {
    let Some(text) = command.text("span")? else {
        return Ok(uptime::DEFAULT_SPAN);
    };
    let span = duration::parse(&text).ok();
    span.filter(|span| (MIN_SPAN..=MAX_UPTIME_SPAN).contains(span))
        .ok_or_else(|| ProtocolError::bad_argument("span must be a duration from 1m to 90d"))
}

/// Says how many of a pattern's devices are down, if they are more than a list shows, and not all
/// are silenced.
fn report_down_count(pattern: &mut MonitorInfo, count: usize) {
    if pattern.state == MonitorState::Down && count > MAX_LISTED_DEVICES {
        pattern.problem = Some(format!("{count} devices are down"));
    }
}

/// Describes monitors for one caller.
pub(super) struct Describer<'a> {
    call: &'a OwnedCall,
    patterns: &'a PatternMonitors,
    table: Arc<DeliveryTable>,
    /// Set if the descriptions have uptimes.
    period: Option<UptimePeriod>,
    outages: Vec<Range<Timestamp>>,
    now: Timestamp,
}

impl<'a> Describer<'a> {
    pub(super) fn new(
        sql: &mut dyn Sql,
        call: &'a OwnedCall,
        patterns: &'a PatternMonitors,
    ) -> SqlResult<Describer<'a>> {
        Ok(Describer {
            call,
            patterns,
            table: call.server.delivery.table(),
            period: None,
            outages: liveness::outages(sql)?,
            now: hubbub_store::now(sql)?,
        })
    }

    /// Loads the monitors of `channels` that are not obsolete.
    fn load(&self, sql: &mut dyn Sql, channels: &[String]) -> SqlResult<Vec<Monitor>> {
        let rows = db::load(sql, channels)?.into_iter();
        let monitors = rows.map(|row| self.patterns.complete(row, self.now));
        Ok(monitors.filter(|monitor| !monitor.is_obsolete()).collect())
    }

    /// Describes the monitors of `channels`, which the caller must be allowed to read. Those that are
    /// `named` have their runs, or all their devices.
    fn list(
        &self,
        sql: &mut dyn Reader,
        channels: &[String],
        named: &[String],
    ) -> SqlResult<Vec<MonitorInfo>> {
        let server = &self.call.server;
        let mut fleets = Fleets::new(&server.effects.monitors, &server.access, self.now);
        let mut infos = Vec::new();
        // For each pattern: its index, its definition, its sample, and how many devices are down.
        let mut samples = Vec::new();
        for mut monitor in self.load(sql, channels)? {
            let mut info = self.describe_row(&mut monitor);
            let definition = monitor.definition;
            let is_detailed = named.contains(&definition.channel);
            if definition.source.is_pattern() {
                // Whoever may read a pattern may read all its devices.
                let (sample, down) = fleets.read(sql, &definition.channel, |fleet| {
                    info.device_count = Some(fleet.device_count() as u64);
                    info.uptime = self.period.as_ref().map(|period| fleet.uptime(period));
                    let is_silenced =
                        |channel: &str| self.table.silence(channel, self.now).is_some();
                    let sample = if is_detailed {
                        fleet.sample(lists::READ_ROWS, MonitorState::Up, is_silenced)
                    } else {
                        fleet.sample(MAX_LISTED_DEVICES, MonitorState::Running, is_silenced)
                    };
                    (BTreeSet::from_iter(sample), fleet.down_count())
                })?;
                samples.push((infos.len(), definition, sample, down));
            } else if is_detailed && !definition.is_probe() {
                info.runs = monitor.state.runs.iter().rev().map(describe_run).collect();
            }
            infos.push(info);
        }

        let sampled = Vec::from_iter(samples.iter().flat_map(|(_, _, sample, _)| sample).cloned());
        let loaded = self.load(sql, &sampled)?;
        let by_channel: HashMap<_, _> = (loaded.iter())
            .map(|device| (&device.definition.channel, device))
            .collect();
        for (index, pattern, sample, down) in samples {
            let info = &mut infos[index];
            let devices = sample
                .iter()
                .filter_map(|channel| by_channel.get(channel).copied());
            let is_detailed = named.contains(&pattern.channel);
            self.summarize(&pattern, devices.cloned().collect(), info, is_detailed);
            report_down_count(info, down);
            self.add_uptimes(sql, &mut info.devices)?;
        }
        self.add_uptimes(sql, &mut infos)?;
        Ok(infos)
    }

    /// Calls [`Describer::summarize`] with all devices that the caller may see.
    pub(super) fn summarize_devices(
        &self,
        sql: &mut dyn Sql,
        pattern: &MonitorDefinition,
        info: &mut MonitorInfo,
    ) -> SqlResult<()> {
        let visibility = self.call.visibility();
        let mut channels = db::matching(sql, &Pattern::parse(&pattern.channel)?)?;
        channels.retain(|channel| {
            self.patterns.covers(pattern, channel)
                && visibility.includes(SubjectKind::Channel, channel)
        });
        info.device_count = Some(channels.len() as u64);
        self.summarize(pattern, self.load(sql, &channels)?, info, false);
        Ok(())
    }

    /// Sets the uptimes of the `monitors` that have none yet, if the descriptions have uptimes.
    fn add_uptimes(&self, sql: &mut dyn Sql, monitors: &mut [MonitorInfo]) -> SqlResult<()> {
        let Some(period) = &self.period else {
            return Ok(());
        };
        let lacking = Vec::from_iter(monitors.iter_mut().filter(|info| info.uptime.is_none()));
        let channels = Vec::from_iter(lacking.iter().map(|info| info.channel.clone()));
        let uptimes = period.uptimes(sql, &self.call.server.access, &channels)?;
        for (info, uptime) in lacking.into_iter().zip(uptimes) {
            info.uptime = Some(uptime);
        }
        Ok(())
    }

    /// Sets the `devices` in the description of a pattern, which takes the state of the worst. Unless
    /// `is_detailed`, it keeps only the first that are not up.
    pub(super) fn summarize(
        &self,
        pattern: &MonitorDefinition,
        devices: Vec<Monitor>,
        info: &mut MonitorInfo,
        is_detailed: bool,
    ) {
        let mut unseen = Vec::from_iter(pattern.conditions());
        info.devices.clear();
        for mut device in devices {
            unseen.retain(|condition| !device.state.verdicts.rules.contains_key(&*condition.key));
            info.devices.push(self.describe_row(&mut device));
        }
        let devices = &mut info.devices;
        devices.sort_by_cached_key(|device| {
            let (is_silenced, is_held) =
                (device.maintenance_until.is_some(), device.held_by.is_some());
            (is_silenced, device.state, is_held, device.channel.clone())
        });

        let verdicts = devices.iter().flat_map(|device| &device.conditions);
        for verdict in verdicts.filter(|verdict| verdict.holds.is_some()) {
            let own = info
                .conditions
                .iter_mut()
                .find(|own| own.key == verdict.key);
            if let Some(own) = own.filter(|own| own.holds != Some(false)) {
                own.holds = verdict.holds;
            }
        }

        let worst = devices.first();
        info.state = worst.map_or(MonitorState::New, |device| device.state);
        info.held_by = worst.and_then(|device| device.held_by.clone());
        let silenced_until = worst.and_then(|device| device.maintenance_until);
        info.maintenance_until = info.maintenance_until.or(silenced_until);
        info.problem = None;
        if worst.is_none() {
            info.problem = Some("Waiting for the next reading of a device".to_owned());
        }
        if let Some(condition) = unseen.first() {
            let text = &condition.text;
            info.problem = Some(format!(
                "Waiting for the next reading with a value for {text}"
            ));
            if info.state == MonitorState::Up {
                info.state = MonitorState::NoData;
            }
        }
        let is_down = |device: &&MonitorInfo| device.state == MonitorState::Down;
        let down = devices.iter().filter(is_down).count();
        if !is_detailed {
            devices.retain(|device| device.state != MonitorState::Up);
            devices.truncate(MAX_LISTED_DEVICES);
        }
        report_down_count(info, down);
    }

    /// Describes a monitor, which need not be stored, without the devices of a pattern.
    pub(super) fn describe_row(&self, monitor: &mut Monitor) -> MonitorInfo {
        status::anticipate(monitor, &self.outages, self.now);
        let (state, problem) = status::status(monitor, self.now);
        let held_by = status::held_by(monitor);
        let is_shown =
            |cause: &&str| state == MonitorState::Down && self.call.may(Permission::Read, cause);
        let definition = &monitor.definition;
        let source = &definition.source;
        let schedule = monitor.state.schedule.as_ref();
        let pattern = match source {
            MonitorSource::Covered => self.patterns.covering(&definition.channel).first().copied(),
            _ => None,
        };
        let (grace_s, deadline) = match source {
            MonitorSource::Probe(_) => (None, None),
            MonitorSource::Pattern { .. } => (schedule.map(|schedule| schedule.grace_s), None),
            _ => (
                schedule.map(|schedule| schedule.grace_s),
                state::deadline(monitor).filter(|_| held_by.is_none()),
            ),
        };
        let probe = source.probe().map(|probe| ProbeInfo {
            address: if self.call.is_admin() {
                probe.address()
            } else {
                probe.public_address()
            },
            headers: probe.header_names(),
            insecure: probe.is_insecure(),
        });
        let spec = source.is_explicit().then(|| MonitorSpec {
            probe: probe.as_ref().map(|probe| probe.address.clone()),
            ..definition.spec()
        });
        MonitorInfo {
            channel: definition.channel.clone(),
            kind: source.kind(),
            state,
            spec,
            problem,
            held_by: held_by.filter(is_shown).map(str::to_owned),
            maintenance_until: self.table.silenced_until(&definition.channel, self.now),
            uptime: None,
            every_s: schedule.and_then(MonitorSchedule::every_s),
            cron: schedule.and_then(MonitorSchedule::cron),
            tz: schedule.and_then(MonitorSchedule::tz),
            grace_s: grace_s.unwrap_or(0),
            inherits_schedule: definition.schedule.is_none() && schedule.is_some(),
            for_s: (definition.for_s > 0).then_some(definition.for_s),
            conditions: (monitor.active_rules())
                .filter_map(|(rule, state)| describe_condition(monitor, rule, state))
                .collect(),
            probe,
            pattern: pattern.map(|pattern| pattern.channel.clone()),
            exclude: source.exclusions().iter().map(Pattern::to_string).collect(),
            device_count: None,
            devices: Vec::new(),
            priority: definition.priority,
            owner: (pattern.unwrap_or(definition).owner.as_ref()).and_then(lists::owner_name),
            last_success_at: monitor.state.well_at(),
            deadline,
            created_at: definition.created_at,
            runs: Vec::new(),
        }
    }
}

fn describe_condition(
    monitor: &Monitor,
    rule: &Rule,
    state: Option<&RuleState>,
) -> Option<ConditionInfo> {
    let condition = rule.condition()?;
    let verdict = state.and_then(|state| state.verdict.as_ref());
    let fault = state.and_then(RuleState::fault);
    // A good verdict needs evidence, which an unusable value or a failed check has withdrawn.
    let verdicts = &monitor.state.verdicts;
    let failed_check = verdicts.rules.get(PROBE_KEY).and_then(RuleState::fault);
    let is_current = !verdicts.blind.contains_key(rule.key()) && failed_check.is_none();
    Some(ConditionInfo {
        condition: condition.text.clone(),
        field: condition.field.clone(),
        function: condition
            .function
            .map(|function| function.name().to_owned()),
        operator: condition.operator.symbol().to_owned(),
        limit: condition.limit.clone(),
        is_warning: rule.is_warning || monitor.definition.warn.contains(condition),
        key: condition.key.to_string(),
        holds: verdict
            .map(|verdict| verdict.holds)
            .filter(|holds| !holds || is_current),
        value: fault.map(|fault| fault.value.clone()),
        pattern: rule.pattern.clone(),
    })
}

fn describe_run(run: &Run) -> RunInfo {
    RunInfo {
        at: run.at,
        status: run.status,
        duration_ms: run.duration_ms,
    }
}
