//! Records messages and readings in the rows of their monitors.
//!
//! The transaction that commits a message on a monitored channel also records it. Other readings
//! are recorded later, by [`super::activity`].

use super::cache::MonitorCache;
use super::db::{self, Monitor, Scope};
use super::patterns::PatternMonitors;
use super::readings::Readings;
use super::rules::{PROBE_KEY, RuleSubject};
use super::state::{self, Signal};
use crate::paging::delivery::Wakeups;
use hubbub_broker::{Item, Now};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::HEARTBEAT;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, HubLock, Transaction};
use std::collections::{BTreeMap, HashMap};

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
    items: &[&Item<'_>],
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let sql = sql.lock_hub()?;
    let stored = db::find(sql, channel)?;
    if stored.is_none() && !items.iter().any(|item| source.is_reading(item)) {
        return Ok(());
    }
    let now = hubbub_store::now(sql)?;
    let patterns = cache.current_patterns(sql)?;
    let Some(mut change) = Change::begin(sql, &patterns, channel, stored, now)? else {
        return Ok(());
    };
    if change.monitor.is_probe() {
        return Ok(());
    }

    let rules = change.monitor.rules.clone();
    let conditions = rules.iter().filter_map(|rule| match &rule.subject {
        RuleSubject::Condition(condition) => Some(condition),
        RuleSubject::Probe | RuleSubject::Certificate => None,
    });
    let conditions = Vec::from_iter(conditions);
    for item in items {
        let monitor = &mut change.monitor;
        let is_judged = source != Source::Ping || monitor.counts_activity;
        if is_judged && !conditions.is_empty() && source.is_reading(item) {
            let mut readings = Readings::default();
            let text = item.payload.to_text();
            readings.judge(&conditions, &text, source != Source::Will, Now::read());
            if apply_verdicts(monitor, &readings, |_| now).is_none() {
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
    change.store(sql, wakeups)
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
    let to_database_time = |at: Now| now - instant.saturating_duration_since(at.instant);

    let mut steady = Vec::new();
    for (channel, readings) in by_channel {
        let row = stored.remove(channel);
        let Some(mut change) = Change::begin(sql, &patterns, channel, row, now)? else {
            continue;
        };
        let monitor = &mut change.monitor;
        if monitor.is_probe() != readings.is_probe {
            continue;
        }
        if let Some(at) = apply_verdicts(monitor, readings, to_database_time) {
            change.is_urgent |= state::record_activity(monitor, to_database_time(at), now);
        }
        if change.is_steady() {
            steady.push(change.monitor);
        } else {
            change.store(sql, wakeups)?;
        }
    }
    db::update_times(sql, &steady)
}

/// Applies readings to a monitor's rules. Returns when the last sign of life arrived, unless it
/// lacks the value that a rule needs.
pub(super) fn apply_verdicts(
    monitor: &mut Monitor,
    readings: &Readings,
    to_database_time: impl Fn(Now) -> Timestamp,
) -> Option<Now> {
    // Another server, or a commit, may have recorded a later reading first. A time in the future is
    // from a clock that was ahead.
    let recorded_at = monitor.reading_at.filter(|at| *at <= clock::timestamp());
    let is_late = |at: Now| Some(at.wall) < recorded_at;

    let states = &mut monitor.verdicts.rules;
    for rule in &monitor.rules {
        for span in readings.spans.get(rule.key()).into_iter().flatten() {
            let state = states.entry(rule.key().to_owned()).or_default();
            if is_late(span.end) {
                state.observe_late(rule, span);
            } else {
                let times = [span.start, span.end].map(&to_database_time);
                state.observe(rule, span, times, readings.is_probe);
            }
        }
    }
    // A failed check suspends the other rules, so their faults must last anew afterwards.
    if states.get(PROBE_KEY).is_some_and(|it| it.fault().is_some()) {
        states.retain(|key, state| key == PROBE_KEY || state.is_open || state.unreported.is_some());
    }

    let needs_value = monitor.active_rules().next().is_some();
    if let Some(at) = readings.last_at.filter(|at| !is_late(*at)) {
        let unusable = &mut monitor.verdicts.unusable;
        // The first description is kept, so that further unusable readings write nothing.
        if !needs_value || unusable.is_some() != readings.unusable.is_some() {
            *unusable = needs_value.then(|| readings.unusable.clone()).flatten();
        }
        monitor.reading_at = Some(at.wall);
    }
    if needs_value {
        readings.usable_at
    } else {
        readings.alive_at
    }
}

/// A monitor that is being changed, with the row that it had before.
struct Change {
    stored: Monitor,
    monitor: Monitor,
    /// Whether the monitor may have to act before its timer fires.
    is_urgent: bool,
}

impl Change {
    /// Applies the patterns to a channel's `stored` row. If there is none, it is created, provided
    /// that a pattern covers the channel.
    fn begin(
        sql: &mut dyn HubLock,
        patterns: &PatternMonitors,
        channel: &str,
        stored: Option<Monitor>,
        now: Timestamp,
    ) -> Result<Option<Change>, Error> {
        let is_new = stored.is_none();
        let stored = match stored {
            None => patterns.add_device(sql, channel, now)?,
            stored => stored,
        };
        let Some(mut stored) = stored else {
            return Ok(None);
        };
        let mut monitor = stored.clone();
        patterns.apply(&mut monitor, now);
        stored.rules.clone_from(&monitor.rules);
        Ok(Some(Change {
            is_urgent: is_new || monitor != stored,
            stored,
            monitor,
        }))
    }

    /// Returns `true` if nothing has changed but what [`db::update_times`] stores.
    fn is_steady(&mut self) -> bool {
        self.stored.success_at = self.monitor.success_at;
        self.stored.reading_at = self.monitor.reading_at;
        !self.is_urgent && self.monitor.success_at.is_some() && self.monitor == self.stored
    }

    fn store(self, sql: &mut dyn HubLock, wakeups: &mut Wakeups) -> Result<(), Error> {
        db::update(sql, &self.monitor)?;
        let next = |monitor| state::next_rule_step(monitor).map(|(at, _)| at);
        if self.is_urgent || next(&self.monitor) != next(&self.stored) {
            state::wake(sql, &self.monitor, wakeups)?;
        }
        Ok(())
    }
}
