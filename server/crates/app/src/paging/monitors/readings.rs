//! A bounded summary of the readings of one channel, from which its monitor is updated.

use super::condition::{Condition, NoValue, Observation};
use super::reading::Reading;
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// The number of changes of one verdict that a summary holds. It is reached only while the database
/// lags behind a flapping device.
const MAX_SPANS: usize = 8;

/// When a reading arrived.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub instant: Instant,
    /// Orders the reading among those that other servers or a commit have recorded.
    pub hlc: Hlc,
}

impl Arrival {
    /// Returns the arrival of a reading that has no message ID.
    pub(crate) fn now() -> Arrival {
        Arrival {
            instant: clock::now(),
            hlc: Hlc::at(clock::timestamp()),
        }
    }
}

/// Consecutive readings with the same verdict.
#[derive(Clone)]
pub(crate) struct Span {
    /// The observation of the last of them.
    pub observation: Observation,
    pub start: Instant,
    pub end: Arrival,
}

/// Consecutive readings without a usable value for a condition.
#[derive(Clone)]
pub(crate) struct Gap {
    pub start: Arrival,
    pub cause: NoValue,
    /// A sentence that says what has arrived.
    pub text: String,
}

/// A summary of consecutive readings of one channel.
#[derive(Clone, Default)]
pub(crate) struct Readings {
    /// Whether they are the checks of the channel's probe, as opposed to published messages.
    pub is_probe: bool,
    /// The verdicts by the key of their rule, oldest first.
    pub spans: BTreeMap<Arc<str>, Vec<Span>>,
    /// When the last sign of life arrived. A will is a reading, but no sign of life.
    pub alive_at: Option<Instant>,
    /// Whether any had a payload. An empty message, which clears an MQTT topic, adds no device.
    pub has_payload: bool,
    /// The gaps that follow the last usable values, by the key of their rule.
    pub gaps: BTreeMap<Arc<str>, Gap>,
}

impl Readings {
    /// Judges a published reading. Returns the number of `conditions` that fail.
    pub(super) fn judge(
        &mut self,
        conditions: &[&Condition],
        reading: &Reading<'_>,
        at: Arrival,
    ) -> usize {
        self.has_payload |= !reading.text().is_empty();
        let now = clock::timestamp();
        let mut faults = 0;
        for condition in conditions {
            match condition.judge(reading, now) {
                Ok(mut observation) => {
                    observation.is_will = reading.is_will;
                    faults += usize::from(!observation.holds);
                    self.observe(&condition.key, observation, at);
                }
                Err(cause) => {
                    let describe = || condition.describe_no_value(reading);
                    self.observe_gap(&condition.key, cause, at, describe);
                }
            }
        }
        faults
    }

    /// Takes note of a reading without a usable value for the rule with this key.
    pub(super) fn observe_gap(
        &mut self,
        key: &Arc<str>,
        cause: NoValue,
        start: Arrival,
        describe: impl FnOnce() -> String,
    ) {
        let known_cause = self.gaps.get(key).map(|gap| gap.cause);
        let is_news = match cause {
            NoValue::Unusable => known_cause != Some(cause),
            NoValue::Missing => known_cause.is_none() && !self.spans.contains_key(key),
        };
        if is_news {
            let text = describe();
            self.gaps.insert(key.clone(), Gap { start, cause, text });
        }
    }

    /// Returns the last reading that had a usable value for the rule with this key.
    pub(crate) fn last_usable(&self, key: &str) -> Option<Arrival> {
        Some(self.spans.get(key)?.last()?.end)
    }

    /// Adds an observation for the rule with this key.
    pub(crate) fn observe(&mut self, key: &Arc<str>, observation: Observation, at: Arrival) {
        self.gaps.remove(key);
        let spans = self.spans.entry(key.clone()).or_default();
        match spans.last_mut() {
            Some(last) if last.observation.holds == observation.holds => {
                last.observation = observation;
                last.end = at;
            }
            _ => spans.push(Span {
                observation,
                start: at.instant,
                end: at,
            }),
        }
        if spans.len() > MAX_SPANS {
            drop_shortest_fault(spans);
        }
    }
}

/// Removes the shortest fault that has ended, with the good span before it. The fault before them
/// then seems to last longer, so that no bad time is lost.
fn drop_shortest_fault(spans: &mut Vec<Span>) {
    let faults = (1..spans.len() - 1).filter(|index| !spans[*index].observation.holds);
    let length = |index: &usize| spans[index + 1].start - spans[*index].start;
    if let Some(index) = faults.min_by_key(length) {
        spans.drain(index - 1..=index);
    }
}
