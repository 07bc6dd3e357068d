//! Records messages and readings in the rows of their monitors.
//!
//! The transaction that commits a message on a monitored channel also records it. Other readings
//! are recorded later, by [`super::activity`].

use super::cache::MonitorCache;
use super::db::{self, MonitorRow};
use super::definition::MonitorDefinition;
use super::history;
use super::monitor::{Monitor, State};
use super::patterns::PatternMonitors;
use super::reading::Reading;
use super::readings::{Arrival, Readings};
use super::rules::Rule;
use super::state::{self, Signal};
use crate::paging::delivery::Wakeups;
use crate::paging::health::liveness::Liveness;
use crate::queues::job::Envelope;
use hubbub_broker::{Channel, Item};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HEARTBEAT, RUN_ID};
use hubbub_shared::message::run::RunReport;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, HubLock, Transaction};
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

/// The origin of a message, which decides whether a monitor counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A ping URL, or `hubbub run`.
    Ping,
    /// A device or a program that is running now, whatever its login.
    Program,
    /// The will of an MQTT client. It is a reading, but no sign of life.
    Will,
    /// A person in a chat client, or the hub, also on somebody's behalf as with a schedule.
    Other,
}

impl Source {
    /// Returns [`Source::Ping`] for a program's reports about its runs on a monitored channel, and
    /// otherwise `self`. Whoever may publish them could also use a ping URL.
    pub(crate) fn of_batch(self, channel: &Channel, items: &[Item<'_>]) -> Source {
        let is_report = |item: &Item<'_>| {
            let headers = Headers::trusted(item.headers);
            headers.get(RUN_ID).is_some() && RunReport::from_headers(&headers).is_some()
        };
        if self == Source::Program && channel.is_monitored() && items.iter().all(is_report) {
            return Source::Ping;
        }
        self
    }

    /// Returns `true` if an activity monitor takes a message from this source as a reading.
    pub(crate) fn is_reading(self, item: &Item<'_>) -> bool {
        let headers = Headers::trusted(item.headers);
        self != Source::Other
            && headers
                .get(HEARTBEAT)
                .is_none_or(|signal| signal == "success")
            && !RunReport::from_headers(&headers).is_some_and(|report| report.has_failed)
    }
}

/// Records a monitored channel's new messages, other than those of alerts.
pub(crate) fn messages(
    sql: &mut dyn Transaction,
    cache: &MonitorCache,
    liveness: &Liveness,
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
    let now = liveness.now(sql)?;
    let stored = db::find(sql, channel)?;
    let mut items = messages.iter().map(|(_, item)| item);
    let has_readings = items.any(|item| source.is_reading(item) && !item.payload.is_empty());
    if stored
        .as_ref()
        .map_or(!has_readings, |row| row.definition.is_probe())
    {
        return Ok(());
    }
    let patterns = cache.current_patterns(sql)?;
    let mut change = Change::new(&patterns, channel, stored, now);

    let rules = change.monitor.rules.clone();
    let conditions = Vec::from_iter(rules.iter().filter_map(Rule::condition));
    for (envelope, item) in messages {
        let is_judged = source != Source::Ping || !change.monitor.definition.source.is_job();
        let mut reported_at = now;
        if is_judged && source.is_reading(item) {
            let at = Arrival {
                instant: clock::now(),
                hlc: envelope.id.hlc,
            };
            let mut readings = Readings::default();
            let mut reading = Reading::published(item.payload);
            reading.is_will = source == Source::Will;
            readings.judge(&conditions, &reading, at);
            readings.alive_at = (source != Source::Will).then_some(at.instant);
            let report = change.judge(&patterns, &readings, now, |_| now);
            // The row is written anyway, so it can also tell which rules an earlier reading that is
            // still unsaved must leave alone.
            for key in readings.spans.keys() {
                let state = change.monitor.state.verdicts.rules.entry(key.to_string());
                state.and_modify(|state| state.hlc = at.hlc);
            }
            match report {
                Some(at) => reported_at = at,
                None => continue,
            }
        }
        let monitor = &mut change.monitor;
        let headers = Headers::trusted(item.headers);
        let signal = match (headers.get(HEARTBEAT).as_deref(), source) {
            // A failure counts from any source, because its publisher could also open the alert
            // directly.
            (Some("fail"), _) if monitor.definition.source.is_channel() => Signal::Failure,
            (Some("start"), Source::Ping) => Signal::Start,
            (Some("success"), Source::Ping) => Signal::Success,
            (Some("log"), _) if RunReport::from_headers(&headers).is_some() => Signal::Interruption,
            (_, Source::Program) if source.is_reading(item) => Signal::Activity,
            _ => continue,
        };
        change.is_urgent |= state::record(monitor, signal, item, reported_at);
    }
    change.store(sql, &patterns, now, wakeups)
}

/// Records the readings that were not committed, by channel.
pub(super) fn readings(
    sql: &mut dyn HubLock,
    cache: &MonitorCache,
    liveness: &Liveness,
    by_channel: &BTreeMap<String, Readings>,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let now = liveness.now(sql)?;
    let instant = clock::now();
    let patterns = cache.current_patterns(sql)?;
    let stored = db::load(sql, &Vec::from_iter(by_channel.keys().cloned()))?;
    let mut stored: HashMap<_, _> = (stored.into_iter())
        .map(|row| (row.definition.channel.clone(), row))
        .collect();
    let to_database_time = |at: Instant| now - instant.saturating_duration_since(at);

    let mut steady = Vec::new();
    for (channel, readings) in by_channel {
        let row = stored.remove(channel);
        if row.is_none() && !readings.has_payload {
            continue;
        }
        let mut change = Change::new(&patterns, channel, row, now);
        if change.monitor.definition.is_probe() != readings.is_probe {
            continue;
        }
        if let Some(at) = change.judge(&patterns, readings, now, to_database_time) {
            change.is_urgent |= state::record_activity(&mut change.monitor, at, now);
        }
        if change.is_steady() {
            steady.push(change.monitor);
        } else {
            change.store(sql, &patterns, now, wakeups)?;
        }
    }
    db::update_times(sql, &steady)
}

/// A monitor that is being changed, with the row that it had before.
struct Change {
    /// `None` for a channel that has no row yet.
    stored: Option<MonitorRow>,
    monitor: Monitor,
    /// When the next step of any rule was due before the change.
    rule_due_at: Timestamp,
    /// Whether the monitor may have to act before its timer fires.
    is_urgent: bool,
}

impl Change {
    /// Starts from a channel's `stored` row, or else from that of a new device.
    fn new(
        patterns: &PatternMonitors,
        channel: &str,
        stored: Option<MonitorRow>,
        now: Timestamp,
    ) -> Change {
        let row = stored.clone().unwrap_or_else(|| MonitorRow {
            definition: MonitorDefinition::covered(channel, now),
            state: State::new(now),
        });
        let monitor = patterns.complete(row, now);
        Change {
            is_urgent: !stored.as_ref().is_some_and(|row| row.holds(&monitor)),
            rule_due_at: rule_due_at(&monitor),
            stored,
            monitor,
        }
    }

    /// Judges `readings`, and returns the time of the report that they complete, if they do.
    fn judge(
        &mut self,
        patterns: &PatternMonitors,
        readings: &Readings,
        now: Timestamp,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) -> Option<Timestamp> {
        let known_rules = self.monitor.state.verdicts.rules.len();
        self.monitor.judge(readings, &to_database_time);
        // The first value for a pattern's condition brings its schedule.
        if self.monitor.state.verdicts.rules.len() > known_rules {
            let Monitor {
                definition, state, ..
            } = self.monitor.clone();
            let completed = patterns.complete(MonitorRow { definition, state }, now);
            self.is_urgent |= completed.state.schedule != self.monitor.state.schedule;
            self.monitor = completed;
        }
        self.monitor.take_report(readings, now, to_database_time)
    }

    /// Returns `true` if nothing has changed but what [`db::update_times`] stores, and no deadline has
    /// come closer, as it does after the clock was set back.
    fn is_steady(&self) -> bool {
        let state = &self.monitor.state;
        let expected = self.stored.as_ref().map(|stored| State {
            success_at: state.success_at.max(stored.state.success_at),
            judged_hlc: state.judged_hlc,
            ..stored.state.clone()
        });
        !self.is_urgent && state.success_at.is_some() && expected.as_ref() == Some(state)
    }

    fn store(
        mut self,
        sql: &mut dyn HubLock,
        patterns: &PatternMonitors,
        now: Timestamp,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let monitor = &mut self.monitor;
        if self.stored.is_some() {
            db::update(sql, &monitor.definition, &monitor.state)?;
            self.is_urgent |= rule_due_at(monitor) < self.rule_due_at;
        } else if monitor.is_obsolete() || !patterns.add_device(sql, monitor)? {
            return Ok(());
        }
        history::record(sql, monitor, now)?;
        if self.is_urgent {
            state::wake(sql, &monitor.definition, wakeups)?;
        }
        Ok(())
    }
}

fn rule_due_at(monitor: &Monitor) -> Timestamp {
    state::next_rule_step(monitor).map_or(Timestamp::MAX, |(due_at, _)| due_at)
}
