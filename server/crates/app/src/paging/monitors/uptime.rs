//! Computes uptimes from the [changes of state](super::history).
//!
//! The time under a silence is maintenance, and that in which the hub was down is unknown. Neither
//! counts as up or as down.

use super::history::{self, StateChange};
use crate::paging::health::liveness;
use crate::paging::silences;
use hubbub_auth::AccessControl;
use hubbub_shared::Timestamp;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::uptime::{Uptime, UptimeBar};
use hubbub_store::{Error, Sql};
use std::array;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The period of an uptime, unless somebody asks for another.
pub(super) const DEFAULT_SPAN: Duration = Duration::from_hours(30 * 24);
const BARS: usize = 30;

/// A number for each of [`UP`], [`DOWN`] and [`MAINTENANCE`].
type Counts = [i64; 3];

const UP: usize = 0;
const DOWN: usize = 1;
const MAINTENANCE: usize = 2;

/// By how much the numbers of monitors in each state change, at the times at which they do.
pub(super) type Deltas = BTreeMap<Timestamp, Counts>;

/// The numbers of monitors in each state over time. It has prefix sums, so the cost of an uptime is
/// logarithmic in the number of changes.
#[derive(Default)]
pub(super) struct Timeline(Vec<Step>);

#[derive(Default, Clone, Copy)]
struct Step {
    at: Timestamp,
    /// The numbers of monitors from then on.
    monitors: Counts,
    /// The milliseconds that all monitors have spent in each state until then.
    total_ms: Counts,
}

impl Timeline {
    /// Adds `deltas`. The cost is linear in the number of steps that follow the first of them.
    pub(super) fn apply(&mut self, mut deltas: Deltas) {
        deltas.retain(|_, delta| *delta != Counts::default());
        let Some((&first, _)) = deltas.first_key_value() else {
            return;
        };
        let kept = self.0.partition_point(|step| step.at < first);
        let later = self.0.split_off(kept);
        let mut previous = self.at(first);
        for step in later {
            let delta = deltas.entry(step.at).or_default();
            *delta =
                array::from_fn(|kind| delta[kind] + step.monitors[kind] - previous.monitors[kind]);
            previous = step;
        }
        for (at, delta) in deltas {
            let mut step = self.at(at);
            step.monitors = array::from_fn(|kind| step.monitors[kind] + delta[kind]);
            self.0.push(step);
        }
    }

    /// Returns the numbers `at` any time.
    fn at(&self, at: Timestamp) -> Step {
        let earlier = &self.0[..self.0.partition_point(|step| step.at <= at)];
        let mut step = earlier.last().copied().unwrap_or_default();
        for (total_ms, monitors) in step.total_ms.iter_mut().zip(step.monitors) {
            *total_ms += monitors * at.ms_since(step.at);
        }
        Step { at, ..step }
    }
}

/// Something that changes how time counts.
enum Event {
    State(Option<bool>),
    /// The change in the number of outages of the hub.
    Outage(i32),
    /// The change in the number of silences.
    Silence(i32),
}

/// A period, with the outages and the silences in it.
#[derive(PartialEq)]
pub(super) struct UptimePeriod {
    period: Range<Timestamp>,
    outages: Vec<Range<Timestamp>>,
    /// The periods in which each channel or pattern was silenced.
    silences: BTreeMap<String, Vec<Range<Timestamp>>>,
    /// The keys of `silences` that have wildcards.
    wildcards: Vec<Pattern>,
}

impl UptimePeriod {
    pub(super) fn load(sql: &mut dyn Sql, period: Range<Timestamp>) -> Result<Self, Error> {
        let mut silences = BTreeMap::<_, Vec<_>>::new();
        for (pattern, silence) in silences::db::periods(sql, &period)? {
            silences.entry(pattern).or_default().push(silence);
        }
        let patterns = silences.keys().filter_map(|text| Pattern::parse(text).ok());
        Ok(UptimePeriod {
            outages: liveness::outages_since(sql, period.start)?,
            wildcards: patterns.filter(Pattern::has_wildcards).collect(),
            silences,
            period,
        })
    }

    /// Returns the uptimes of the monitors of `channels`, in their order.
    pub(super) fn uptimes(
        &self,
        sql: &mut dyn Sql,
        access: &AccessControl,
        channels: &[String],
    ) -> Result<Vec<Uptime>, Error> {
        let changes = history::load(sql, channels)?;
        let uptime = |channel: &String| {
            let changes = changes.get(channel).map_or(&[][..], Vec::as_slice);
            let mut deltas = Deltas::new();
            self.sweep(access, channel, changes, 1, &mut deltas);
            let mut timeline = Timeline::default();
            timeline.apply(deltas);
            self.average(&timeline, 1)
        };
        Ok(channels.iter().map(uptime).collect())
    }

    /// Adds the monitor of a channel to `deltas` if `weight` is 1, and takes it out again if that is -1.
    pub(super) fn sweep(
        &self,
        access: &AccessControl,
        channel: &str,
        changes: &[StateChange],
        weight: i64,
        deltas: &mut Deltas,
    ) {
        let mut events = Vec::from_iter(changes.iter().map(|&(at, up)| (at, Event::State(up))));
        for outage in &self.outages {
            events.push((outage.start, Event::Outage(1)));
            events.push((outage.end, Event::Outage(-1)));
        }
        let wildcards = (self.wildcards.iter())
            .filter(|pattern| pattern.matches(channel) && !access.is_private(channel));
        let patterns = wildcards.map(Pattern::as_str).chain([channel]);
        for silence in patterns
            .filter_map(|pattern| self.silences.get(pattern))
            .flatten()
        {
            events.push((silence.start, Event::Silence(1)));
            events.push((silence.end, Event::Silence(-1)));
        }
        events.sort_by_key(|(at, _)| *at);

        let (mut state, mut outages, mut silences) = (None, 0, 0);
        let mut previous = None;
        for (at, event) in events {
            match event {
                Event::State(is_up) => state = Some(is_up),
                Event::Outage(change) => outages += change,
                Event::Silence(change) => silences += change,
            }
            // Before its first change, the monitor did not exist.
            let kind = match state {
                Some(_) if silences > 0 => Some(MAINTENANCE),
                Some(Some(is_up)) if outages == 0 => Some(if is_up { UP } else { DOWN }),
                _ => None,
            };
            if kind == previous {
                continue;
            }
            let delta = deltas.entry(at).or_default();
            if let Some(previous) = previous {
                delta[previous] -= weight;
            }
            if let Some(kind) = kind {
                delta[kind] += weight;
            }
            previous = kind;
        }
    }

    /// Returns the average uptime of the `monitors` that a timeline has.
    pub(super) fn average(&self, timeline: &Timeline, monitors: usize) -> Uptime {
        let Range { start, end } = self.period;
        let bar_ms = (end.ms_since(start) as u64).div_ceil(BARS as u64) as i64;
        let bounds: [Counts; BARS + 1] = array::from_fn(|bar| {
            timeline
                .at(end.min(start.add_ms(bar as i64 * bar_ms)))
                .total_ms
        });

        let [up, down] = [UP, DOWN].map(|kind| (bounds[BARS][kind] - bounds[0][kind]) as u128);
        let hundredths = (up * 10_000).checked_div(up + down);
        let seconds = |ms: i64| (ms as u64).div_ceil(1000 * monitors.max(1) as u64);
        let bars = bounds.array_windows().map(|[start, end]| UptimeBar {
            up_s: seconds(end[UP] - start[UP]),
            down_s: seconds(end[DOWN] - start[DOWN]),
            maintenance_s: seconds(end[MAINTENANCE] - start[MAINTENANCE]),
        });
        Uptime {
            span_s: end.since(start).as_secs(),
            percent: hundredths.map(|hundredths| hundredths as f64 / 100.0),
            bars: bars.collect(),
        }
    }
}
