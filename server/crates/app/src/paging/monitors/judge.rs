//! Judges readings by the rules of a monitor, without I/O.

use super::monitor::Monitor;
use super::readings::Readings;
use super::rules::{PROBE_KEY, Rule};
use hubbub_shared::message::id::Hlc;
use hubbub_shared::{Timestamp, clock};
use std::time::Instant;

impl Monitor {
    /// Updates the verdicts with `readings`. Returns when the last of them arrived that counts as a
    /// sign of life, if any does.
    pub(super) fn judge(
        &mut self,
        readings: &Readings,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) -> Option<Timestamp> {
        apply_verdicts(self, readings, &to_database_time);
        last_report(self, readings).map(to_database_time)
    }
}

fn apply_verdicts(
    monitor: &mut Monitor,
    readings: &Readings,
    to_database_time: impl Fn(Instant) -> Timestamp,
) {
    let judged_hlc = unless_ahead(monitor.state.judged_hlc);
    let states = &mut monitor.state.verdicts.rules;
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
    monitor.state.judged_hlc = judged_hlc.max(complete_hlc.unwrap_or_default());

    let needs_value =
        monitor.definition.has_conditions() || required_rules(monitor).next().is_some();
    let unusable = needs_value.then_some(readings.unusable.as_ref()).flatten();
    // The first description is kept, so that further unusable readings write nothing.
    if monitor.state.verdicts.unusable.is_some() != unusable.is_some() {
        monitor.state.verdicts.unusable = unusable.cloned();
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
    rules.filter(|rule| rule.is_scheduled || monitor.state.schedule.is_none())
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
