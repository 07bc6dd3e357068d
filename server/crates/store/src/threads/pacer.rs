//! Pauses between the runs of background work.

use hubbub_broker::Broker;
use hubbub_shared::clock;
use std::ops::Range;
use std::time::{Duration, Instant};

pub(super) const MAX_PAUSE: Duration = Duration::from_secs(5);
/// How often a long pause is checked, so that it ends soon after the load does.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Limits the share of its thread's time that a background task uses, depending on the load.
pub(super) struct Pacer {
    /// Pairs of a maximum publish rate in messages per second, and the pause as a multiple of the
    /// time that the task has run.
    factors: &'static [(f64, f64)],
    /// When the task's last run started and ended.
    last_run: Range<Instant>,
    /// The time at which the publish counter was last read, and its value.
    last_sample: (Instant, u64),
    /// The publish rate between the last two samples, in messages per second.
    rate: f64,
}

impl Pacer {
    pub(super) fn new(factors: &'static [(f64, f64)]) -> Pacer {
        let now = clock::now();
        Pacer {
            factors,
            last_run: now..now,
            last_sample: (now, 0),
            rate: 0.0,
        }
    }

    /// Begins the pause after a run that has lasted from `started` until now, and returns its length.
    pub(super) fn pause(&mut self, started: Instant, broker: &Broker) -> Duration {
        let now = clock::now();
        self.last_run = started..now;
        self.sample(now, broker);
        self.pause_end() - now
    }

    /// Returns `true` if the pause continues at `now`. It ends early once the load has dropped.
    pub(super) fn is_paused(&mut self, now: Instant, broker: &Broker) -> bool {
        if now < self.pause_end() {
            self.sample(now, broker);
        }
        now < self.pause_end()
    }

    /// Returns when to call [`Pacer::is_paused`] next.
    pub(super) fn next_check(&self) -> Instant {
        self.pause_end()
            .min(self.last_sample.0 + LOAD_CHECK_INTERVAL)
    }

    fn sample(&mut self, now: Instant, broker: &Broker) {
        let published = broker.counters.messages_in.get();
        let (previous_time, previous_published) =
            std::mem::replace(&mut self.last_sample, (now, published));
        self.rate = published.saturating_sub(previous_published) as f64
            / (now - previous_time).as_secs_f64();
    }

    fn pause_end(&self) -> Instant {
        let factor = self
            .factors
            .iter()
            .find(|(max_rate, _)| self.rate <= *max_rate)
            .map_or(1.0, |(_, factor)| *factor);
        let Range { start, end } = self.last_run;
        end + (end - start).mul_f64(factor).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::protocol::limits::Limits;

    #[test]
    fn pause_ends_early_when_the_load_drops() {
        let broker = Broker::new(
            "alpha",
            "alpha-1",
            Limits::default(),
            Default::default(),
            Vec::new(),
        );
        let mut pacer = Pacer::new(&[(1_000.0, 0.25), (f64::INFINITY, 99.0)]);
        broker.counters.messages_in.add(1_000_000_000);
        let run = Duration::from_millis(20);
        let pause = pacer.pause(clock::now() - run, &broker);
        assert!(pause >= 99 * run);

        broker.counters.messages_in.add(1_000_000);
        assert!(pacer.is_paused(pacer.next_check(), &broker));
        let next_check = pacer.next_check();
        assert!(next_check < pacer.pause_end());
        assert!(!pacer.is_paused(next_check, &broker));
    }
}
