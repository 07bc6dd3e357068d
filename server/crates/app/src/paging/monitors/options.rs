//! Converts between a monitor's spec and its definition.

use super::checks;
use super::condition::Condition;
use super::cron::CronSchedule;
use super::db::MonitorRow;
use super::definition::{Listing, MonitorDefinition, MonitorSchedule, MonitorSource, Recurrence};
use crate::context::{Result, validate_short_text};
use crate::interop::translate::TOPICS;
use crate::paging::arguments::seconds_within;
use crate::paging::time::Zone;
use hubbub_notify::probe::{CHECK_TIMEOUT, Probe};
use hubbub_shared::clock;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{Pattern, is_topic, literal};
use hubbub_shared::protocol::command::{Arguments, Command};
use hubbub_shared::protocol::delivery::MonitorKind;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{
    MAX_ALERT_TIME, MAX_CONDITIONS, MAX_EXCLUSIONS, MAX_NEEDS, MAX_PROBE_TIMEOUT,
    MIN_PROBE_INTERVAL,
};
use hubbub_shared::protocol::spec::{MonitorSpec, Priority, Seconds, Spec};
use std::time::Duration;

/// The default interval of a job in seconds, as at healthchecks.io.
const DEFAULT_EVERY_S: u64 = 86_400;
/// The default grace period in seconds, as at healthchecks.io. A shorter interval limits it.
const DEFAULT_GRACE_S: u64 = 3_600;
/// The default interval of a probe, in seconds.
const DEFAULT_PROBE_EVERY_S: u64 = 60;
/// For how long a probe must fail by default before its alert opens, in seconds.
const DEFAULT_PROBE_FOR_S: u64 = 120;
/// The grace period of a probe, in seconds. It covers a takeover by another server.
const PROBE_GRACE_S: u64 = 300;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the spec that `command` asks for. It has the options of `kept` that the command omits,
/// unless they belong to something that it replaces. Fails with `bad-argument`.
pub(super) fn merge(
    command: &Command<'_>,
    kept: Option<&MonitorDefinition>,
) -> Result<MonitorSpec> {
    let given = MonitorSpec::default().patched(command)?;
    if command.has("ping_key") && given.ping_key.is_none() {
        let message = "a ping key cannot be removed; regenerate the monitor's ping URL instead";
        return Err(ProtocolError::bad_argument(message));
    }
    let Some(kept) = kept else {
        // Without any of these, a new monitor is a daily job.
        let is_given = |name: &&str| command.values(name).is_ok_and(|it| !it.is_empty());
        let checks = ["every", "cron", "expect", "warn", "probe"];
        if !has_check(&given) && checks.iter().any(is_given) {
            return Err(ProtocolError::bad_argument(
                "a new monitor needs something to check; give it a schedule or a condition",
            ));
        }
        return Ok(given);
    };
    let mut old = kept.spec();

    if given.probe.is_some() {
        old.kind = None;
    }
    // Secrets and the trust in a certificate stay with their host.
    if let Some(probe) = kept.source.probe()
        && command.has("probe")
        && !(given.probe.as_deref()).is_some_and(|address| probe.has_origin_of(address))
    {
        old.header.clear();
        old.insecure = false;
    }
    if command.has("probe") && given.probe.is_none() {
        old.timeout = None;
    }
    if command.has("public") && given.public.is_none() {
        old.note = None;
    }
    // One kind of schedule replaces another, and a probe has only an interval.
    if given.cron.is_some() {
        old.every = None;
    } else if command.has("cron") || given.every.is_some() || given.probe.is_some() {
        old.cron = None;
        old.tz = None;
    }
    let mut spec = old.patched(command)?;
    let has_schedule = spec.every.is_some() || spec.cron.is_some();
    if spec.probe.is_some() || !has_schedule {
        spec.grace = given.grace;
    }

    if !has_check(&spec) {
        return Err(ProtocolError::bad_argument(
            "this would leave the monitor nothing to check; give it a schedule or a condition, or \
             delete it",
        ));
    }
    if !command.has("kind") && !kept.source.is_job() {
        spec.kind = Some(MonitorKind::Activity);
    }
    Ok(spec)
}

/// Fails with `bad-argument` if the `given` options would turn the monitor of a job into that of a
/// device without naming its kind.
pub(super) fn check_stays_job(
    old: &MonitorRow,
    command: &Command<'_>,
    given: &MonitorSpec,
) -> Result<()> {
    // A device's monitor that has only an interval so far looks like a job's, until that reports.
    let is_job = old.definition.source.is_job()
        && (old.definition.is_kind_pinned || old.state.has_reported());
    if is_job && has_conditions(given) && given.probe.is_none() && !command.has("kind") {
        return Err(ProtocolError::bad_argument(
            "only pings count for this job, but with a condition, any program's message in its \
             channel would count as a success; if you mean that, give the kind activity too",
        ));
    }
    Ok(())
}

/// Returns `true` if `spec` has a schedule, a probe or a condition.
fn has_check(spec: &MonitorSpec) -> bool {
    has_conditions(spec) || spec.every.is_some() || spec.cron.is_some() || spec.probe.is_some()
}

fn has_conditions(spec: &MonitorSpec) -> bool {
    !spec.expect.is_empty() || !spec.warn.is_empty()
}

/// Returns the definition of a monitor of `channel`, without an owner. A cron expression is not
/// validated yet. A header without a value keeps that of the `previous` probe.
///
/// Fails with `bad-argument`.
pub(super) fn parse(
    spec: &MonitorSpec,
    channel: &Pattern,
    previous: Option<&Probe>,
) -> Result<MonitorDefinition> {
    let source = parse_source(spec, channel, previous)?;
    let for_s = seconds_within("for", spec.r#for, Duration::ZERO..=MAX_ALERT_TIME)?;
    let schedule = parse_schedule(spec)?;
    let every_s = schedule.as_ref().and_then(MonitorSchedule::every_s);
    let definition = MonitorDefinition {
        channel: channel.to_string(),
        is_kind_pinned: spec.kind == Some(MonitorKind::Ping),
        schedule,
        is_grace_pinned: spec.grace == Some(Seconds(default_grace_s(every_s))),
        expect: parse_conditions(&spec.expect)?,
        warn: parse_conditions(&spec.warn)?,
        for_s: for_s.unwrap_or(default_for_s(&source)),
        priority: spec.priority.unwrap_or(Priority(DEFAULT_ALERT_PRIORITY)).0,
        needs: parse_needs(&spec.needs)?,
        listing: parse_listing(spec)?,
        source,
        ..MonitorDefinition::default()
    };
    check_conditions(&definition)?;
    Ok(definition)
}

impl MonitorDefinition {
    /// Returns the options that differ from their defaults. A probe's headers have only their
    /// names, but its address has its query, which may be a secret. This reverses [`parse`].
    pub(super) fn spec(&self) -> MonitorSpec {
        let texts = |conditions: &[Condition]| {
            Vec::from_iter(conditions.iter().map(|condition| condition.text.clone()))
        };
        let probe = self.source.probe();
        let schedule = self.schedule.as_ref();
        let every_s = schedule.and_then(MonitorSchedule::every_s);
        let (default_every_s, default_grace_s) = match probe {
            Some(_) => (Some(DEFAULT_PROBE_EVERY_S), PROBE_GRACE_S),
            None => (None, default_grace_s(every_s)),
        };
        let grace_s = schedule.map(|schedule| schedule.grace_s);
        let exclusions = self.source.exclusions().iter();
        let is_plain_device = self.source == MonitorSource::Device && !self.has_conditions();
        MonitorSpec {
            kind: (self.is_kind_pinned || is_plain_device).then(|| self.source.kind()),
            probe: probe.map(Probe::address),
            header: probe.map(Probe::header_names).unwrap_or_default(),
            insecure: probe.is_some_and(Probe::is_insecure),
            timeout: (probe.map(Probe::timeout))
                .filter(|timeout| *timeout != CHECK_TIMEOUT)
                .map(|timeout| Seconds(timeout.as_secs())),
            every: every_s.filter(|_| every_s != default_every_s).map(Seconds),
            cron: schedule.and_then(MonitorSchedule::cron),
            tz: schedule.and_then(MonitorSchedule::tz),
            grace: grace_s
                .filter(|grace_s| self.is_grace_pinned || *grace_s != default_grace_s)
                .map(Seconds),
            expect: texts(&self.expect),
            warn: texts(&self.warn),
            r#for: (self.for_s != default_for_s(&self.source)).then_some(Seconds(self.for_s)),
            exclude: exclusions
                .map(|pattern| literal(pattern.as_str()))
                .collect(),
            priority: (self.priority != DEFAULT_ALERT_PRIORITY).then_some(Priority(self.priority)),
            needs: self.needs.iter().map(|cause| literal(cause)).collect(),
            public: self.listing.as_ref().map(|listing| listing.name.clone()),
            note: (self.listing.as_ref()).and_then(|listing| listing.note.clone()),
            ping_key: None,
        }
    }
}

fn default_for_s(source: &MonitorSource) -> u64 {
    match source {
        MonitorSource::Probe(_) => DEFAULT_PROBE_FOR_S,
        _ => 0,
    }
}

fn default_grace_s(every_s: Option<u64>) -> u64 {
    every_s.map_or(DEFAULT_GRACE_S, |every_s| every_s.min(DEFAULT_GRACE_S))
}

/// Parses a pattern of channels, or an MQTT topic filter. Fails with `bad-channel`.
pub(super) fn parse_pattern(text: &str) -> Result<Pattern> {
    if is_topic(text) {
        TOPICS.pattern(text)
    } else {
        Pattern::parse(text)
    }
}

fn parse_source(
    spec: &MonitorSpec,
    channel: &Pattern,
    previous: Option<&Probe>,
) -> Result<MonitorSource> {
    let invalid = |message| Err(ProtocolError::bad_argument(message));
    let is_pattern = channel.has_wildcards();
    let takes_readings = is_pattern || has_conditions(spec) || spec.probe.is_some();
    if takes_readings && spec.kind == Some(MonitorKind::Ping) {
        return invalid(
            "a monitor with conditions, a probe or a pattern cannot be of the kind ping",
        );
    }
    if !is_pattern && !spec.exclude.is_empty() {
        return invalid(
            "only the monitor of a pattern, such as zigbee2mqtt/+, can exclude devices",
        );
    }

    if let Some(address) = &spec.probe {
        if is_pattern {
            return invalid("a probe needs one channel for its readings, such as web.shop");
        }
        let timeout_s = seconds_within("timeout", spec.timeout, SECOND..=MAX_PROBE_TIMEOUT)?;
        return Probe::parse(address, &spec.header, spec.insecure, previous)
            .map(|probe| MonitorSource::Probe(probe.with_timeout(timeout_s)))
            .map_err(|invalid| ProtocolError::bad_argument(invalid.0));
    }
    if spec.timeout.is_some() {
        return invalid(
            "only a probe has a timeout; to say how late a job or a device may report, give a grace \
             period",
        );
    }
    if !spec.header.is_empty() || spec.insecure || spec.kind == Some(MonitorKind::Probe) {
        return invalid("these options need an address to probe, such as https://example.org");
    }

    if is_pattern {
        let exclusions = parse_exclusions(&spec.exclude)?;
        Ok(MonitorSource::Pattern { exclusions })
    } else if has_conditions(spec) || spec.kind == Some(MonitorKind::Activity) {
        Ok(MonitorSource::Device)
    } else {
        Ok(MonitorSource::Job)
    }
}

fn parse_exclusions(texts: &[String]) -> Result<Vec<Pattern>> {
    let names = texts.iter().flat_map(|text| text.split(','));
    if names.clone().count() > MAX_EXCLUSIONS {
        return Err(ProtocolError::bad_argument(format!(
            "a monitor can exclude at most {MAX_EXCLUSIONS} channels or patterns"
        )));
    }
    names.map(parse_pattern).collect()
}

fn parse_needs(texts: &[String]) -> Result<Vec<String>> {
    let mut needs = Vec::new();
    for name in texts.iter().flat_map(|text| text.split(',')) {
        let cause = parse_pattern(name.trim())?;
        let message = if cause.has_wildcards() {
            format!("a monitor cannot need the pattern {name}; name the channel of one monitor")
        } else if needs.len() == MAX_NEEDS {
            format!("a monitor can need at most {MAX_NEEDS} others")
        } else {
            needs.retain(|other| other != cause.as_str());
            needs.push(cause.to_string());
            continue;
        };
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(needs)
}

fn parse_listing(spec: &MonitorSpec) -> Result<Option<Listing>> {
    let parse = |text: &Option<String>, field| {
        let text = validate_short_text(text.as_deref().unwrap_or_default(), field);
        text.map(|text| Some(text).filter(|text| !text.is_empty()))
    };
    let name = parse(&spec.public, "the public name")?;
    let note = parse(&spec.note, "the note")?;
    if name.is_none() && note.is_some() {
        let message = "a note is for the status page; give the monitor a public name too";
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(name.map(|name| Listing { name, note }))
}

fn parse_conditions(texts: &[String]) -> Result<Vec<Condition>> {
    let mut conditions = Vec::new();
    for text in texts.iter().take(MAX_CONDITIONS + 1) {
        conditions.extend(Condition::parse_all(text)?);
    }
    Ok(conditions)
}

/// Checks that a monitor's conditions fit its source and each other.
fn check_conditions(definition: &MonitorDefinition) -> Result<()> {
    let mut keys = Vec::from_iter(definition.conditions().map(|condition| &condition.key));
    keys.sort_unstable();
    let message = if keys.len() > MAX_CONDITIONS {
        format!("a monitor can have at most {MAX_CONDITIONS} conditions")
    } else if keys.windows(2).any(|pair| pair[0] == pair[1]) {
        "the monitor would have a condition twice; a warning needs another limit, or remove the \
         other one with off"
            .to_owned()
    } else {
        return checks::check_fields(definition);
    };
    Err(ProtocolError::bad_argument(message))
}

/// Returns `None` for a monitor that has only conditions.
fn parse_schedule(spec: &MonitorSpec) -> Result<Option<MonitorSchedule>> {
    if spec.every.is_some() && spec.cron.is_some() || spec.cron.is_none() && spec.tz.is_some() {
        return Err(ProtocolError::bad_argument(
            "give either an interval, such as 1d, or a cron expression with an optional time zone",
        ));
    }
    if spec.probe.is_some() {
        if spec.cron.is_some() || spec.grace.is_some() {
            return Err(ProtocolError::bad_argument(
                "a probe takes no cron expression or grace period; it has an interval, and a time \
                 for which it tolerates failures",
            ));
        }
        let every_s = seconds_within("every", spec.every, MIN_PROBE_INTERVAL..=MAX_ALERT_TIME)?;
        return Ok(Some(MonitorSchedule {
            times: Recurrence::Every(every_s.unwrap_or(DEFAULT_PROBE_EVERY_S)),
            grace_s: PROBE_GRACE_S,
        }));
    }

    let every_s = seconds_within("every", spec.every, SECOND..=MAX_ALERT_TIME)?;
    let grace_s = seconds_within("grace", spec.grace, SECOND..=MAX_ALERT_TIME)?;
    let times = match (every_s, &spec.cron) {
        (Some(every_s), _) => Recurrence::Every(every_s),
        (None, Some(expression)) => Recurrence::Cron {
            expression: Vec::from_iter(expression.split_whitespace()).join(" "),
            tz: spec.tz.clone(),
        },
        _ if !has_conditions(spec) => Recurrence::Every(DEFAULT_EVERY_S),
        _ if grace_s.is_none() => return Ok(None),
        _ => {
            return Err(ProtocolError::bad_argument(
                "a grace period needs an interval or a cron expression; to tolerate a bad value, \
                 say for how long it may last",
            ));
        }
    };
    let grace_s = grace_s.unwrap_or(default_grace_s(every_s));
    Ok(Some(MonitorSchedule { times, grace_s }))
}

/// Validates a cron expression, and returns the normalized name of its time zone. This can block.
pub(super) fn resolve_cron(expression: &str, tz: Option<&str>) -> Result<String> {
    let zone = Zone::get(tz)?;
    let name = zone.name().to_owned();
    CronSchedule::validate(expression, zone, clock::timestamp())?;
    Ok(name)
}
