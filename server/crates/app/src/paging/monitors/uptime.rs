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
use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

/// The period of an uptime, unless somebody asks for another.
pub(super) const DEFAULT_SPAN: Duration = Duration::from_hours(30 * 24);
const BARS: usize = 30;

/// The milliseconds that one or several monitors have spent up, down and in maintenance, in each bar.
#[derive(Default)]
pub(super) struct Tally {
    bars: [[u64; 3]; BARS],
    monitors: u64,
}

const UP: usize = 0;
const DOWN: usize = 1;
const MAINTENANCE: usize = 2;

/// Something that changes how time counts.
enum Event {
    State(Option<bool>),
    /// The change in the number of outages of the hub.
    Outage(i32),
    /// The change in the number of silences.
    Silence(i32),
}

/// A period that ends now, with the outages and the silences in it.
pub(super) struct UptimePeriod {
    period: Range<Timestamp>,
    outages: Vec<Range<Timestamp>>,
    /// The periods in which each channel or pattern was silenced.
    silences: HashMap<String, Vec<Range<Timestamp>>>,
    /// The keys of `silences` that have wildcards.
    wildcards: Vec<Pattern>,
}

impl UptimePeriod {
    pub(super) fn load(sql: &mut dyn Sql, span: Duration, now: Timestamp) -> Result<Self, Error> {
        let period = now - span..now;
        let mut silences = HashMap::<_, Vec<_>>::new();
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

    /// Returns the tallies of the monitors of `channels`, in their order.
    pub(super) fn tally(
        &self,
        sql: &mut dyn Sql,
        access: &AccessControl,
        channels: &[String],
    ) -> Result<Vec<Tally>, Error> {
        let changes = history::load(sql, channels)?;
        let tally = |channel: &String| {
            let wildcards = (self.wildcards.iter())
                .filter(|pattern| pattern.matches(channel) && !access.is_private(channel));
            let patterns = wildcards.map(Pattern::as_str).chain([channel.as_str()]);
            let silences = patterns.filter_map(|pattern| self.silences.get(pattern));
            let changes = changes.get(channel).map_or(&[][..], Vec::as_slice);
            self.sweep(changes, silences.flatten())
        };
        Ok(channels.iter().map(tally).collect())
    }

    fn sweep<'a>(
        &self,
        changes: &[StateChange],
        silences: impl Iterator<Item = &'a Range<Timestamp>>,
    ) -> Tally {
        let mut events = Vec::from_iter(changes.iter().map(|&(at, up)| (at, Event::State(up))));
        for outage in &self.outages {
            events.push((outage.start, Event::Outage(1)));
            events.push((outage.end, Event::Outage(-1)));
        }
        for silence in silences {
            events.push((silence.start, Event::Silence(1)));
            events.push((silence.end, Event::Silence(-1)));
        }
        events.push((self.period.end, Event::State(None)));
        events.sort_by_key(|(at, _)| *at);

        let mut tally = Tally {
            monitors: 1,
            ..Tally::default()
        };
        // Before its first change, the monitor did not exist.
        let mut since = changes.first().map_or(self.period.end, |(at, _)| *at);
        let (mut is_up, mut outages, mut silences) = (None, 0, 0);
        for (at, event) in events {
            let kind = match is_up {
                _ if silences > 0 => Some(MAINTENANCE),
                Some(is_up) if outages == 0 => Some(if is_up { UP } else { DOWN }),
                _ => None,
            };
            if let Some(kind) = kind {
                self.count(&mut tally, kind, since..at);
            }
            since = since.max(at);
            match event {
                Event::State(state) => is_up = state,
                Event::Outage(change) => outages += change,
                Event::Silence(change) => silences += change,
            }
        }
        tally
    }

    /// Adds the part of `time` that is within the period to the bars that it overlaps.
    fn count(&self, tally: &mut Tally, kind: usize, time: Range<Timestamp>) {
        let span_ms = self.period.end.ms_since(self.period.start);
        let offset_ms = |at: Timestamp| at.ms_since(self.period.start).clamp(0, span_ms) as u64;
        let bar_ms = (span_ms as u64).div_ceil(BARS as u64);
        let (mut start, end) = (offset_ms(time.start), offset_ms(time.end));
        while start < end {
            let index = start / bar_ms;
            let next = end.min((index + 1) * bar_ms);
            tally.bars[index as usize][kind] += next - start;
            start = next;
        }
    }

    /// Returns the uptime of one monitor, or the average of several.
    pub(super) fn describe<'a>(&self, tallies: impl IntoIterator<Item = &'a Tally>) -> Uptime {
        let mut sum = Tally::default();
        for tally in tallies {
            sum.monitors += tally.monitors;
            let totals = sum.bars.as_flattened_mut().iter_mut();
            for (total, ms) in totals.zip(tally.bars.as_flattened()) {
                *total += ms;
            }
        }

        let [up, down] = [UP, DOWN].map(|kind| sum.bars.iter().map(|bar| bar[kind]).sum::<u64>());
        let hundredths = (u128::from(up) * 10_000).checked_div(u128::from(up + down));
        let seconds = |ms: u64| ms.div_ceil(1000 * sum.monitors.max(1));
        let bars = sum.bars.iter().map(|bar| UptimeBar {
            up_s: seconds(bar[UP]),
            down_s: seconds(bar[DOWN]),
            maintenance_s: seconds(bar[MAINTENANCE]),
        });
        Uptime {
            span_s: self.period.end.since(self.period.start).as_secs(),
            percent: hundredths.map(|hundredths| hundredths as f64 / 100.0),
            bars: bars.collect(),
        }
    }
}
