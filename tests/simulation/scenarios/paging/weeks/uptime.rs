//! The fifth invariant: uptimes are those that follow from the reports, the checks, the silences and
//! the outages of the hub. The model never looks at an alert.

use super::Week;
use super::monitors::PREFIX;
use hubbub_shared::protocol::delivery::MonitorsReply;
use hubbub_shared::protocol::uptime::Uptime;
use hubbub_shared::{Timestamp, clock};

const BARS: usize = 30;
/// How many seconds a bar may differ because of rounding. Each change of state in it or at its edges
/// adds one, which is the model's resolution.
const ROUNDING_S: usize = 1;
/// How many seconds before a fault the hub may have last stored that it was alive.
const UNSTAMPED_S: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Up,
    Down,
    Maintenance,
    Unknown,
    /// A fault of the hub is too near to tell.
    Doubtful,
}

/// The state of a monitor in each second since its creation.
#[derive(Debug)]
pub(super) struct Timeline {
    start: Timestamp,
    seconds: Vec<State>,
}

impl Timeline {
    pub(super) fn new() -> Timeline {
        Timeline {
            start: clock::timestamp(),
            seconds: Vec::new(),
        }
    }

    /// Gives the seconds that have ended since the last call a `state`, unless they are silenced.
    pub(super) fn extend(&mut self, state: State, silenced_until: Timestamp) {
        let count = |end: Timestamp| end.since(self.start).as_secs() as usize;
        let (total, silenced) = (count(clock::timestamp()), count(silenced_until));
        let silenced = silenced.clamp(self.seconds.len(), total);
        self.seconds.resize(silenced, State::Maintenance);
        self.seconds.resize(total, state);
    }

    /// Like [`Timeline::extend`], for a fault of the hub.
    pub(super) fn interrupt(&mut self, state: State, silenced_until: Timestamp) {
        for second in self.seconds.iter_mut().rev().take(UNSTAMPED_S) {
            if matches!(second, State::Up | State::Down) {
                *second = State::Doubtful;
            }
        }
        self.extend(state, silenced_until);
    }

    /// Checks each bar of an uptime that ends now.
    fn check(&self, channel: &str, uptime: &Uptime) {
        // The margins of one second show the changes at the edges.
        let span_s = uptime.span_s as usize;
        let mut seconds = vec![State::Unknown; span_s + 1];
        seconds.extend(&self.seconds);
        seconds.push(State::Unknown);
        let seconds = &seconds[seconds.len() - span_s - 2..];

        let bar_s = span_s / BARS;
        assert_eq!(uptime.bars.len(), BARS);
        for (index, bar) in uptime.bars.iter().enumerate() {
            let padded = &seconds[index * bar_s..][..bar_s + 2];
            let runs = padded.chunk_by(State::eq).map(|run| (run[0], run.len()));
            let runs = Vec::from_iter(runs);
            let tolerance_s = ROUNDING_S + runs.len() - 1;
            let count = |state| padded[1..=bar_s].iter().filter(|s| **s == state).count();
            for (state, actual_s) in [
                (State::Up, bar.up_s),
                (State::Down, bar.down_s),
                (State::Maintenance, bar.maintenance_s),
            ] {
                let min_s = count(state).saturating_sub(tolerance_s);
                let max_s = count(state) + count(State::Doubtful) + tolerance_s;
                assert!(
                    (min_s..=max_s).contains(&(actual_s as usize)),
                    "bar {index} of {channel} over {span_s} s is {bar:?}, and not {runs:?}"
                );
            }
        }

        // The bars are rounded up, and the percentage is not.
        let up_s = uptime.bars.iter().map(|bar| bar.up_s).sum::<u64>() as f64;
        let down_s = uptime.bars.iter().map(|bar| bar.down_s).sum::<u64>() as f64;
        let implied_s = uptime.percent.unwrap_or(0.0) / 100.0 * (up_s + down_s);
        let error_s = (implied_s - up_s).abs();
        assert!(error_s <= BARS as f64 + 2.0, "{channel}: {uptime:?}");
    }
}

impl Week<'_> {
    /// Checks the uptimes over the whole life of the monitors, and over its second half.
    pub(super) fn check_uptimes(&mut self) {
        let life_s = self.monitors[0].timeline.seconds.len();
        for bar_s in [life_s / BARS + 1, life_s / BARS / 2] {
            let reply = self.run(&format!("monitors {PREFIX}.* span={}s", bar_s * BARS));
            let listed: MonitorsReply = serde_json::from_value(reply).unwrap();
            for monitor in &self.monitors {
                let channel = &monitor.channel;
                let info = listed.monitors.iter().find(|info| info.channel == *channel);
                (monitor.timeline).check(channel, info.unwrap().uptime.as_ref().unwrap());
            }
        }
        for monitor in &self.monitors {
            for state in &monitor.timeline.seconds {
                *self.counts.entry(format!("{state:?} s")).or_default() += 1;
            }
        }
    }
}
