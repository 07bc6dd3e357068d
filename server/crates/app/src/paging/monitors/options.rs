//! Parses the options of `monitor add`.

use super::condition::Condition;
use super::cron::CronSchedule;
use super::db::{Criteria, Monitor, Scope};
use super::probes;
use crate::context::Result;
use crate::interop::translate::TOPICS;
use crate::paging::arguments;
use crate::paging::time::Zone;
use hubbub_notify::probe::Probe;
use hubbub_shared::clock;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{Pattern, is_topic};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::{
    DEFAULT_GRACE_S, DEFAULT_PROBE_EVERY_S, DEFAULT_PROBE_FOR_S,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{MAX_CONDITIONS, MAX_EXCLUSIONS, MIN_PROBE_INTERVAL};
use std::borrow::Cow;
use std::time::Duration;

/// The default of healthchecks.io, in seconds.
const DEFAULT_EVERY_S: u64 = 86_400;

/// The grace period of a probe, in seconds. It covers a takeover by another server.
const PROBE_GRACE_S: u64 = 300;

/// Returns a monitor of `channel` with the command's options. A cron expression is not validated
/// yet. A probe keeps the header values of `previous` that the command omits.
///
/// Fails with `bad-argument`.
pub(super) fn parse(
    command: &Command<'_>,
    channel: &Pattern,
    previous: Option<&Probe>,
) -> Result<Monitor> {
    let probe = parse_probe(command, previous)?;
    let default_for_s = if probe.is_some() {
        DEFAULT_PROBE_FOR_S
    } else {
        0
    };
    let exclusions = list(command, "exclude")?;
    let exclusions = exclusions.iter().flat_map(|text| text.split(','));
    let mut monitor = Monitor {
        channel: channel.to_string(),
        scope: if channel.has_wildcards() {
            Scope::Pattern
        } else {
            Scope::Channel
        },
        criteria: Criteria {
            expect: conditions(command, "expect")?,
            warn: conditions(command, "warn")?,
            for_s: arguments::seconds(command, "for", Duration::ZERO)?.unwrap_or(default_for_s),
            probe,
            exclusions: exclusions.map(parse_pattern).collect::<Result<_>>()?,
        },
        priority: arguments::priority(command)?.unwrap_or(DEFAULT_ALERT_PRIORITY),
        ..Monitor::default()
    };
    check_criteria(&monitor)?;

    let takes_readings = monitor.scope == Scope::Pattern || !monitor.own_rules().is_empty();
    monitor.counts_activity = match command.choice("kind", &["ping", "activity"])? {
        Some("ping") if takes_readings => {
            return Err(ProtocolError::bad_argument(
                "a monitor with conditions, a probe or a pattern cannot be of the kind ping",
            ));
        }
        Some(kind) => kind == "activity",
        None => takes_readings || is_topic(&command.required("channel")?),
    };
    parse_schedule(command, &mut monitor)?;
    Ok(monitor)
}

/// Parses a pattern of channels, or an MQTT topic filter. Fails with `bad-channel`.
pub(super) fn parse_pattern(text: &str) -> Result<Pattern> {
    if is_topic(text) {
        TOPICS.pattern(text)
    } else {
        Pattern::parse(text)
    }
}

/// Parses an argument that is one text or, in JSON, also an array of them.
fn list<'a>(command: &Command<'a>, name: &str) -> Result<Vec<Cow<'a, str>>> {
    let text = command.text(name).map(Vec::from_iter);
    text.or_else(|_| command.words(name))
}

fn conditions(command: &Command<'_>, name: &str) -> Result<Vec<Condition>> {
    let mut conditions = Vec::new();
    for text in list(command, name)?.iter().take(MAX_CONDITIONS + 1) {
        conditions.extend(Condition::parse_all(text)?);
    }
    Ok(conditions)
}

fn parse_probe(command: &Command<'_>, previous: Option<&Probe>) -> Result<Option<Probe>> {
    let headers = Vec::from_iter(list(command, "header")?.into_iter().map(String::from));
    let is_insecure = command.flag("insecure")? == Some(true);
    match command.text("probe")? {
        Some(address) => Probe::parse(&address, &headers, is_insecure, previous)
            .map(Some)
            .map_err(|invalid| ProtocolError::bad_argument(invalid.0)),
        None if headers.is_empty() && !is_insecure => Ok(None),
        None => Err(ProtocolError::bad_argument(
            "header and insecure are options of a probe, such as probe=https://example.org",
        )),
    }
}

/// Checks that a monitor's criteria fit its scope and each other.
fn check_criteria(monitor: &Monitor) -> Result<()> {
    let mut keys = Vec::from_iter(monitor.conditions().map(|condition| &condition.key));
    keys.sort_unstable();
    let exclusions = &monitor.criteria.exclusions;
    let is_pattern = monitor.scope == Scope::Pattern;
    let message = if keys.len() > MAX_CONDITIONS {
        format!("a monitor can have at most {MAX_CONDITIONS} conditions")
    } else if keys.windows(2).any(|pair| pair[0] == pair[1]) {
        "a condition is given twice; a warning needs another limit".to_owned()
    } else if exclusions.len() > MAX_EXCLUSIONS {
        format!("a monitor can exclude at most {MAX_EXCLUSIONS} channels or patterns")
    } else if !is_pattern && !exclusions.is_empty() {
        "exclude needs a pattern, such as zigbee2mqtt/+".to_owned()
    } else if is_pattern && monitor.is_probe() {
        "a probe needs one channel for its readings, such as web.shop".to_owned()
    } else {
        return probes::check_fields(monitor);
    };
    Err(ProtocolError::bad_argument(message))
}

fn parse_schedule(command: &Command<'_>, monitor: &mut Monitor) -> Result<()> {
    let second = Duration::from_secs(1);
    let is_probe = monitor.is_probe();
    let min_every = if is_probe { MIN_PROBE_INTERVAL } else { second };
    let every_s = arguments::seconds(command, "every", min_every)?;
    let grace_s = arguments::seconds(command, "grace", second)?;
    let cron = command.text("cron")?;
    let tz = command.text("tz")?;
    if every_s.is_some() && cron.is_some() || cron.is_none() && tz.is_some() {
        return Err(ProtocolError::bad_argument(
            "give either an interval, as in every=1d, or a cron expression with an optional time \
             zone, as in cron=\"30 2 * * *\" tz=Europe/Berlin",
        ));
    }

    if is_probe {
        if cron.is_some() || grace_s.is_some() {
            return Err(ProtocolError::bad_argument(
                "a probe takes no cron or grace; use every=5m for its interval, and for=10m to \
                 tolerate failures",
            ));
        }
        monitor.every_s = every_s.or(Some(DEFAULT_PROBE_EVERY_S));
        monitor.grace_s = PROBE_GRACE_S;
    } else if every_s.is_some() || cron.is_some() || monitor.conditions().next().is_none() {
        monitor.every_s = every_s.or(cron.is_none().then_some(DEFAULT_EVERY_S));
        monitor.cron = cron.map(|cron| cron.split_whitespace().collect::<Vec<_>>().join(" "));
        monitor.tz = tz.map(Into::into);
        monitor.grace_s =
            grace_s.unwrap_or(every_s.map_or(DEFAULT_GRACE_S, |it| it.min(DEFAULT_GRACE_S)));
    } else if grace_s.is_some() {
        return Err(ProtocolError::bad_argument(
            "grace needs every or cron; to tolerate a bad value for a while, use for=10m",
        ));
    } else {
        monitor.inherits_schedule = monitor.scope == Scope::Channel;
    }
    Ok(())
}

/// Validates a monitor's cron expression, and normalizes its time zone. This can block.
pub(super) fn resolve_cron(mut monitor: Monitor) -> Result<Monitor> {
    let zone = Zone::get(monitor.tz.as_deref())?;
    monitor.tz = Some(zone.name().to_owned());
    let expression = monitor.cron.as_deref().unwrap_or_default();
    CronSchedule::validate(expression, zone, clock::timestamp())?;
    Ok(monitor)
}
