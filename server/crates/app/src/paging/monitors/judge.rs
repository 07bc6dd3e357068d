//! Judges readings by the rules of a monitor, without I/O.

use super::blind::BlindSpot;
use super::condition::NoValue;
use super::monitor::{Monitor, Verdicts};
use super::readings::{Gap, Readings};
use super::rules::{OK_KEY, PROBE_KEY, Rule, RuleState};
use super::state;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::{Timestamp, clock};
use std::time::Instant;

impl Monitor {
    /// Updates the verdicts and the blind spots with `readings`.
    pub(super) fn judge(
        &mut self,
        readings: &Readings,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) {
        if readings.is_probe {
            self.note_last_pass(readings, &to_database_time);
        }
        let judged_hlc = unless_ahead(self.state.judged_hlc);
        let verdicts = &mut self.state.verdicts;
        for rule in &self.rules {
            let key = rule.key();
            for span in readings.spans.get(key).into_iter().flatten() {
                let spot = verdicts.blind.get(key);
                let is_over = spot.is_some_and(|spot| unless_ahead(spot.hlc) <= span.end.hlc);
                if is_over && rule.vacuity.is_none() {
                    verdicts.blind.remove(key);
                }
                let state = verdicts.rules.entry(key.to_owned()).or_default();
                // Another server, or a commit, may have recorded a later reading first.
                let is_late = span.end.hlc < judged_hlc.max(unless_ahead(state.hlc));
                if is_late && state.verdict.is_some() {
                    state.observe_late(rule, span);
                } else {
                    let period = to_database_time(span.start)..to_database_time(span.end.instant);
                    state.observe(rule, span, period);
                }
            }
            if let Some(gap) = readings.gaps.get(key)
                && gap.start.hlc >= judged_hlc
            {
                apply_gap(verdicts, rule, gap, to_database_time(gap.start.instant));
            }
        }

        if readings.is_probe {
            self.judge_checks(readings, &to_database_time);
        }

        let latest = (self.active_rules()).map(|(rule, _)| readings.last_usable(rule.key()));
        let complete_hlc = latest.map(|at| at.map_or(Hlc::ZERO, |at| at.hlc)).min();
        self.state.judged_hlc = judged_hlc.max(complete_hlc.unwrap_or_default());
    }

    /// Updates [`Verdicts::passed_at`] for checks that have not been judged yet.
    fn note_last_pass(
        &mut self,
        readings: &Readings,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) {
        let previous = self.state.success_at.filter(|_| !self.breaks_expectation());
        let verdicts = &mut self.state.verdicts;
        let mut passed_at = verdicts.passed_at.or(previous).unwrap_or(Timestamp::EPOCH);
        for span in readings.spans.get(OK_KEY).into_iter().flatten() {
            if span.observation.holds {
                passed_at = to_database_time(span.end.instant);
            }
            verdicts.passed_at = (!span.observation.holds).then_some(passed_at);
        }
    }

    /// Applies what follows from a probe's checks as a whole, once each rule has judged them.
    fn judge_checks(
        &mut self,
        readings: &Readings,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) {
        let Some(probe_rule) = self.rules.iter().find(|rule| rule.key() == PROBE_KEY) else {
            return;
        };
        let Verdicts { rules, checks, .. } = &mut self.state.verdicts;
        for span in readings.spans.get(OK_KEY).into_iter().flatten() {
            let period = to_database_time(span.start)..to_database_time(span.end.instant);
            checks.observe(probe_rule, span, period);
        }

        // A site may fail in several ways by turns, none of which lasts long enough by itself.
        let has_lasted = checks.unreported.take().is_some();
        let errors = self.rules.iter().filter(|rule| !rule.is_warning);
        let mut keys = errors.map(Rule::key).filter(|key| rules.contains_key(*key));
        let is_known = |key: &str| rules[key].is_open || rules[key].unreported.is_some();
        if keys.clone().any(is_known) {
            *checks = RuleState::default();
        } else if has_lasted
            && let Some(key) = keys.find(|key| rules[*key].fault().is_some())
            && let Some(state) = rules.get_mut(key)
        {
            state.report();
        }

        // A failed check interrupts the good checks that would resolve another alert.
        if rules.get(PROBE_KEY).and_then(RuleState::fault).is_some() {
            for (key, state) in rules {
                let is_suspended = state.is_open && !readings.spans.contains_key(key.as_str());
                state
                    .verdict
                    .take_if(|verdict| is_suspended && verdict.holds);
            }
        }
    }

    /// Returns the time of the report that judged `readings` complete, if they do.
    ///
    /// A report needs a usable value for each of the [`Monitor::due_rules`], and is as old as the
    /// oldest of them. The values may come in separate readings.
    pub(super) fn take_report(
        &mut self,
        readings: &Readings,
        now: Timestamp,
        to_database_time: impl Fn(Instant) -> Timestamp,
    ) -> Option<Timestamp> {
        let alive_at = readings.alive_at?;
        let usable_at = |key: &str| {
            let at = readings.last_usable(key)?.instant;
            Some(to_database_time(at.min(alive_at)))
        };
        let due_keys = Vec::from_iter(self.due_rules().map(|rule| rule.key().to_owned()));
        if due_keys.is_empty() {
            // A device that has never sent an expected field must at least send another one.
            let rules = || self.active_rules().map(|(rule, _)| rule);
            if rules().any(|rule| rule.is_scheduled && !rule.is_warning) {
                return rules().filter_map(|rule| usable_at(rule.key())).max();
            }
            return Some(to_database_time(alive_at));
        }

        let states = &mut self.state.verdicts.rules;
        for key in &due_keys {
            if let Some(state) = states.get_mut(key) {
                state.fresh_at = usable_at(key).max(state.fresh_at.map(|at| at.min(now)));
            }
        }
        let times = due_keys.iter().map(|key| states.get(key)?.fresh_at);
        let reported_at = times.min().flatten()?;
        for state in states.values_mut() {
            state.fresh_at.take_if(|at| *at <= reported_at);
        }
        // A report that is itself overdue would resolve the alert only to open it again.
        let deadline = || state::deadline_after(&self.state, reported_at);
        let is_overdue = self.state.is_down && deadline().is_some_and(|at| at <= now);
        (!is_overdue).then_some(reported_at)
    }
}

/// Starts or updates the blind spot of a rule, for a gap that has lasted `since` then.
fn apply_gap(verdicts: &mut Verdicts, rule: &Rule, gap: &Gap, since: Timestamp) {
    let applies = match verdicts.rules.get(rule.key()) {
        // Once a field has had a value, readings without it are partial updates.
        Some(state) => gap.cause == NoValue::Unusable && gap.start.hlc >= unless_ahead(state.hlc),
        // A pattern also matches the devices that have no such field.
        None => rule.pattern.is_none(),
    };
    if !applies {
        return;
    }
    let spot = verdicts.blind.entry(rule.key().to_owned());
    let spot = spot.or_insert_with(|| BlindSpot {
        since,
        hlc: gap.start.hlc,
        cause: gap.cause,
        text: gap.text.clone(),
        is_reported: false,
    });
    if spot.cause != gap.cause {
        spot.cause = gap.cause;
        spot.text.clone_from(&gap.text);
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
