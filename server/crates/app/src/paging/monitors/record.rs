//! Records messages and readings in the rows of their monitors.
//!
//! The transaction that commits a message on a monitored channel also records it. Other readings
//! are recorded later, by [`super::activity`].

use super::cache::MonitorCache;
use super::db::{self, Monitor, Scope};
use super::patterns::{PatternMonitors, new_device};
use super::readings::{Arrival, Readings};
use super::rules::{PROBE_KEY, Rule};
use super::state::{self, Signal};
use crate::paging::delivery::Wakeups;
use crate::queues::job::Envelope;
use hubbub_broker::Item;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::HEARTBEAT;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, HubLock, Transaction};
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

/// The origin of a message, which decides whether a monitor counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A ping URL.
    Ping,
    /// A device or a program that is running now.
    Program,
    /// The will of an MQTT client. It is a reading, but no sign of life.
    Will,
    /// A person, or the hub on somebody's behalf, as with a schedule.
    Other,
}

impl Source {
    /// Returns `true` if an activity monitor takes a message from this source as a reading.
    pub(crate) fn is_reading(self, item: &Item<'_>) -> bool {
        let signal = Headers::trusted(item.headers);
        self != Source::Other && signal.get(HEARTBEAT).is_none_or(|it| it == "success")
    }
}

/// Records a monitored channel's new messages, other than those of alerts.
pub(crate) fn messages(
    sql: &mut dyn Transaction,
    cache: &MonitorCache,
    channel: &str,
    source: Source,
    messages: &[(Envelope, Item<'_>)],
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    // A pattern may match a busy chat channel, whose messages need neither the lock nor a row.
    let has_signal = |item: &Item<'_>| Headers::trusted(item.headers).get(HEARTBEAT).is_some();
    if source == Source::Other && !messages.iter().any(|(_, item)| has_signal(item)) {
        return Ok(());
    }
    let sql = sql.lock_hub()?;
    let stored = db::find(sql, channel)?;
    let mut items = messages.iter().map(|(_, item)| item);
    let has_readings = items.any(|item| source.is_reading(item) && !item.payload.is_empty());
    if stored.as_ref().map_or(!has_readings, Monitor::is_probe) {
        return Ok(());
    }
    let now = hubbub_store::now(sql)?;
    let patterns = cache.current_patterns(sql)?;
    let mut change = Change::new(&patterns, channel, stored, now);

    let rules = change.monitor.rules.clone();
    let conditions = Vec::from_iter(rules.iter().filter_map(Rule::condition));
    for (envelope, item) in messages {
        let monitor = &mut change.monitor;
        let is_judged = source != Source::Ping || monitor.counts_activity;
        if is_judged && source.is_reading(item) {
            let at = Arrival {
                instant: clock::now(),
                hlc: envelope.id.hlc,
            };
            let mut readings = Readings::default();
            readings.judge(&conditions, &item.payload.to_text(), at);
            readings.alive_at = Some(at.instant);
            apply_verdicts(monitor, &readings, |_| now);
            // The row is written anyway, so it can also tell which rules an earlier reading that is
            // still unsaved must leave alone.
            for key in readings.spans.keys() {
                let state = monitor.verdicts.rules.entry(key.to_string());
                state.and_modify(|state| state.hlc = at.hlc);
            }
            if last_report(monitor, &readings).is_none() {
                continue;
            }
        }
        let headers = Headers::trusted(item.headers);
        let signal = match (headers.get(HEARTBEAT).as_deref(), source) {
            // A failure counts from any source, because its publisher could also open the alert
            // directly.
            (Some("fail"), _) if monitor.scope == Scope::Channel => Signal::Failure,
            (Some("start"), Source::Ping) => Signal::Start,
            (Some("success"), Source::Ping) => Signal::Success,
            (Some("success") | None, Source::Program) => Signal::Activity,
            _ => continue,
        };
        change.is_urgent |= state::record(monitor, signal, item, now);
    }
    change.store(sql, &patterns, wakeups)
}

/// Records the readings that were not committed, by channel.
pub(super) fn readings(
    sql: &mut dyn HubLock,
    cache: &MonitorCache,
    by_channel: &BTreeMap<String, Readings>,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let patterns = cache.current_patterns(sql)?;
    let stored = db::load(sql, &Vec::from_iter(by_channel.keys().cloned()))?;
    let mut stored: HashMap<_, _> = (stored.into_iter())
        .map(|monitor| (monitor.channel.clone(), monitor))
        .collect();
    let now = hubbub_store::now(sql)?;
    let instant = clock::now();
    let to_database_time = |at: Instant| now - instant.saturating_duration_since(at);

    let mut steady = Vec::new();
    for (channel, readings) in by_channel {
        let row = stored.remove(channel);
        if row.is_none() && !readings.has_payload {
            continue;
        }
        let mut change = Change::new(&patterns, channel, row, now);
        let monitor = &mut change.monitor;
        if monitor.is_probe() != readings.is_probe {
            continue;
        }
        apply_verdicts(monitor, readings, to_database_time);
        if let Some(at) = last_report(monitor, readings) {
            change.is_urgent |= state::record_activity(monitor, to_database_time(at), now);
        }
        if change.is_steady() {
            steady.push(change.monitor);
        } else {
            change.store(sql, &patterns, wakeups)?;
        }
    }
    db::update_times(sql, &steady)
}

/// Applies readings to a monitor's rules.
pub(super) fn apply_verdicts(
    monitor: &mut Monitor,
    readings: &Readings,
    to_database_time: impl Fn(Instant) -> Timestamp,
) {
    let judged_hlc = unless_ahead(monitor.judged_hlc);
    let states = &mut monitor.verdicts.rules;
    for rule in &monitor.rules {
        for span in readings.spans.get(rule.key()).into_iter().flatten() {
            let state = states.entry(rule.key().to_owned()).or_default();
            // Another server, or a commit, may have recorded a later reading first.
            if span.end.hlc < judged_hlc.max(unless_ahead(state.hlc)) && state.verdict.is_some() {
                state.observe_late(rule, span);
            } else {
                let period = to_database_time(span.start)..to_database_time(span.end.instant);
                state.observe(rule, span, period);
            }
        }
    }
    // A failed check suspends the other rules, so their faults must last anew afterwards.
    if states.get(PROBE_KEY).is_some_and(|it| it.fault().is_some()) {
        states.retain(|key, state| key == PROBE_KEY || state.is_open || state.unreported.is_some());
    }

    let latest = monitor
        .active_rules()
        .map(|(rule, _)| readings.last_usable(rule.key()));
    let complete_hlc = latest.map(|at| at.map_or(Hlc::ZERO, |at| at.hlc)).min();
    monitor.judged_hlc = judged_hlc.max(complete_hlc.unwrap_or_default());

    let needs_value = monitor.conditions().count() + required_rules(monitor).count() > 0;
    let unusable = needs_value.then_some(readings.unusable.as_ref()).flatten();
    // The first description is kept, so that further unusable readings write nothing.
    if monitor.verdicts.unusable.is_some() != unusable.is_some() {
        monitor.verdicts.unusable = unusable.cloned();
    }
}

/// Returns zero in place of an ID from a clock that is or was ahead of this server's.
fn unless_ahead(hlc: Hlc) -> Hlc {
    if hlc.timestamp() > clock::timestamp() {
        Hlc::ZERO
    } else {
        hlc
    }
}

/// Returns the rules for one of which a reading should have a usable value.
fn required_rules(monitor: &Monitor) -> impl Iterator<Item = &Rule> {
    let rules = monitor.active_rules().map(|(rule, _)| rule);
    rules.filter(|rule| rule.is_scheduled || !monitor.has_schedule())
}

/// Returns when the last sign of life arrived that had a value for any of the [`required_rules`].
/// That of a probe must have one for all of its conditions.
fn last_report(monitor: &Monitor, readings: &Readings) -> Option<Instant> {
    let alive_at = readings.alive_at?;
    if readings.is_probe && readings.unusable.is_some() {
        return None;
    }
    let usable =
        required_rules(monitor).map(|rule| Some(readings.last_usable(rule.key())?.instant));
    let usable_at = usable.max().unwrap_or(Some(alive_at))?;
    Some(usable_at.min(alive_at))
}

/// A monitor that is being changed, with the row that it had before.
struct Change {
    /// `None` for a channel that has no row yet.
    stored: Option<Monitor>,
    monitor: Monitor,
    /// Whether the monitor may have to act before its timer fires.
    is_urgent: bool,
}

impl Change {
    /// Applies the patterns to a channel's `stored` row, or else to that of a new device.
    fn new(
        patterns: &PatternMonitors,
        channel: &str,
        mut stored: Option<Monitor>,
        now: Timestamp,
    ) -> Change {
        let mut monitor = stored.clone().unwrap_or_else(|| new_device(channel, now));
        patterns.apply(&mut monitor, now);
        if let Some(stored) = &mut stored {
            stored.rules.clone_from(&monitor.rules);
        }
        Change {
            is_urgent: stored.as_ref() != Some(&monitor),
            stored,
            monitor,
        }
    }

    /// Returns `true` if nothing has changed but what [`db::update_times`] stores.
    fn is_steady(&self) -> bool {
        let expected = self.stored.clone().map(|stored| Monitor {
            success_at: self.monitor.success_at,
            judged_hlc: self.monitor.judged_hlc,
            ..stored
        });
        !self.is_urgent
            && self.monitor.success_at.is_some()
            && expected.as_ref() == Some(&self.monitor)
    }

    fn store(
        mut self,
        sql: &mut dyn HubLock,
        patterns: &PatternMonitors,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let monitor = &mut self.monitor;
        if let Some(stored) = &self.stored {
            db::update(sql, monitor)?;
            self.is_urgent |= state::next_rule_step(monitor) != state::next_rule_step(stored);
        } else if monitor.is_obsolete() || !patterns.add_device(sql, monitor)? {
            return Ok(());
        }
        if self.is_urgent {
            state::wake(sql, monitor, wakeups)?;
        }
        Ok(())
    }
}
