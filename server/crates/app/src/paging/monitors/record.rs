//! Records messages and readings in the rows of their monitors.
//!
//! The transaction that commits a message on a monitored channel also records it. Other readings
//! are recorded later, by [`super::activity`].

use super::cache::MonitorCache;
use super::db::{self, MonitorRow};
use super::definition::MonitorDefinition;
use super::monitor::{Monitor, State};
use super::patterns::PatternMonitors;
use super::readings::{Arrival, Readings};
use super::rules::Rule;
use super::state::{self, Signal, Step};
use crate::paging::delivery::Wakeups;
use crate::queues::job::Envelope;
use hubbub_broker::Item;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::HEARTBEAT;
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
    if stored
        .as_ref()
        .map_or(!has_readings, |row| row.definition.is_probe())
    {
        return Ok(());
    }
    let now = hubbub_store::now(sql)?;
    let patterns = cache.current_patterns(sql)?;
    let mut change = Change::new(&patterns, channel, stored, now);

    let rules = change.monitor.rules.clone();
    let conditions = Vec::from_iter(rules.iter().filter_map(Rule::condition));
    for (envelope, item) in messages {
        let monitor = &mut change.monitor;
        let is_judged = source != Source::Ping || !monitor.definition.source.is_job();
        if is_judged && source.is_reading(item) {
            let at = Arrival {
                instant: clock::now(),
                hlc: envelope.id.hlc,
            };
            let mut readings = Readings::default();
            readings.judge(&conditions, &item.payload.to_text(), at);
            readings.alive_at = Some(at.instant);
            let reported_at = monitor.judge(&readings, |_| now);
            // The row is written anyway, so it can also tell which rules an earlier reading that is
            // still unsaved must leave alone.
            for key in readings.spans.keys() {
                let state = monitor.state.verdicts.rules.entry(key.to_string());
                state.and_modify(|state| state.hlc = at.hlc);
            }
            if reported_at.is_none() {
                continue;
            }
        }
        let headers = Headers::trusted(item.headers);
        let signal = match (headers.get(HEARTBEAT).as_deref(), source) {
            // A failure counts from any source, because its publisher could also open the alert
            // directly.
            (Some("fail"), _) if monitor.definition.source.is_channel() => Signal::Failure,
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
        .map(|row| (row.definition.channel.clone(), row))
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
        if monitor.definition.is_probe() != readings.is_probe {
            continue;
        }
        if let Some(at) = monitor.judge(readings, to_database_time) {
            change.is_urgent |= state::record_activity(monitor, at, now);
        }
        if change.is_steady() {
            steady.push(change.monitor);
        } else {
            change.store(sql, &patterns, wakeups)?;
        }
    }
    db::update_times(sql, &steady)
}

/// A monitor that is being changed, with the row that it had before.
struct Change {
    /// `None` for a channel that has no row yet.
    stored: Option<MonitorRow>,
    monitor: Monitor,
    /// The next step of any rule before the change.
    rule_step: Option<(Timestamp, Step)>,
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
            rule_step: state::next_rule_step(&monitor),
            stored,
            monitor,
        }
    }

    /// Returns `true` if nothing has changed but what [`db::update_times`] stores.
    fn is_steady(&self) -> bool {
        let state = &self.monitor.state;
        let expected = self.stored.as_ref().map(|stored| State {
            success_at: state.success_at,
            judged_hlc: state.judged_hlc,
            ..stored.state.clone()
        });
        !self.is_urgent && state.success_at.is_some() && expected.as_ref() == Some(state)
    }

    fn store(
        mut self,
        sql: &mut dyn HubLock,
        patterns: &PatternMonitors,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let monitor = &mut self.monitor;
        if self.stored.is_some() {
            db::update(sql, &monitor.definition, &monitor.state)?;
            self.is_urgent |= state::next_rule_step(monitor) != self.rule_step;
        } else if monitor.is_obsolete() || !patterns.add_device(sql, monitor)? {
            return Ok(());
        }
        if self.is_urgent {
            state::wake(sql, &monitor.definition, wakeups)?;
        }
        Ok(())
    }
}
