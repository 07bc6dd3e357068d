//! The faults whose alerts another monitor's failure can hold, and the time that they get after it.
//! Performs no I/O.

use super::monitor::Monitor;
use super::rules::{Rule, RuleState};
use super::{runs, state};
use hubbub_shared::Timestamp;
use std::ops::Range;

/// How long a device or a service may take to come back after its cause.
const STARTUP_MS: i64 = 120_000;
/// How long after an MQTT client has lost its connection its will is published, at the usual settings.
const MAX_KEEP_ALIVE_MS: i64 = 300_000;
/// The bounds of the time that a probe gets after its cause, besides its tolerance. Within them, it
/// gets that a second time.
const MIN_PROBE_STARTUP_MS: i64 = 20_000;
const MAX_PROBE_STARTUP_MS: i64 = 60_000;
/// The longest time before a cause's outage in which it explains a lost report.
const MAX_DETECTION_MS: i64 = 3_600_000;
/// The longest time that a monitor gets to report. It is enough for a daily job.
const MAX_TIME_TO_REPORT_MS: i64 = 26 * 3_600_000;

/// A fault whose alert is due.
pub(super) struct Fault {
    pub kind: FaultKind,
    pub priority: u8,
    /// When the monitor last reported well. It is the epoch if it never has, or if the fault is over.
    pub well_at: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// A report is missing that was due at this time.
    Missed(Timestamp),
    /// A job has last reported a failure at this time.
    Failed(Timestamp),
    /// A probe's checks fail. It tolerates that for this many milliseconds.
    Probed(i64),
    /// A device is out of reach. It may need this many milliseconds to show that it is back.
    Lost(i64),
}

impl Fault {
    /// Returns `true` if a failure that has ended `at` this time may still have caused the fault.
    pub(super) fn began_by(&self, at: Timestamp) -> bool {
        match self.kind {
            FaultKind::Probed(_) | FaultKind::Lost(_) => self.well_at < at,
            FaultKind::Missed(due_at) => due_at <= at.add_ms(STARTUP_MS),
            FaultKind::Failed(failed_at) => failed_at <= at,
        }
    }

    /// Returns until when a probe may recover after a cause's `outage` of which nobody was told.
    pub(super) fn deadline_after_blip(&self, outage: &Range<Timestamp>) -> Option<Timestamp> {
        matches!(self.kind, FaultKind::Probed(_)).then(|| after_startup(outage, STARTUP_MS))
    }
}

impl Monitor {
    /// Returns the rules that may be held, and whose alerts are not open.
    fn holdable_rules(&self) -> impl Iterator<Item = (&Rule, &RuleState)> {
        self.active_rules().filter_map(|(rule, state)| {
            let state = state.filter(|state| !state.is_open && rule.may_be_held(state))?;
            Some((rule, state))
        })
    }

    /// Returns the most urgent fault that would open an alert `now`, unless it were held.
    pub(super) fn holdable_fault(&self, now: Timestamp) -> Option<Fault> {
        let state = &self.state;
        let well_at = state.well_at().unwrap_or(Timestamp::EPOCH);
        let fault = |kind, priority, well_at: Option<Timestamp>| Fault {
            kind,
            priority,
            well_at: well_at.unwrap_or(Timestamp::EPOCH),
        };

        let mut faults = Vec::new();
        for (rule, rule_state) in self.holdable_rules() {
            if rule_state.opens_at(rule).is_some_and(|at| at <= now) {
                let is_over = rule_state.fault().is_none();
                let (kind, well_at) = if rule.is_probed() {
                    (FaultKind::Probed(rule.for_ms()), well_at)
                } else if rule_state.has_will() {
                    // Until shortly before its will, the device has kept its connection alive.
                    let connected_at = rule_state.since.sub_ms(MAX_KEEP_ALIVE_MS);
                    (
                        FaultKind::Lost(rule.for_ms() + STARTUP_MS),
                        well_at.max(connected_at),
                    )
                } else {
                    let age_ms = rule_state.since.ms_since(well_at);
                    (FaultKind::Lost(age_ms + rule.for_ms()), well_at)
                };
                faults.push(fault(kind, rule.priority, (!is_over).then_some(well_at)));
            }
        }
        // A probe that makes no checks is the hub's own fault.
        if !self.definition.is_probe() && state::deadline(self).is_some_and(|at| at <= now) {
            let priority = self.definition.priority;
            faults.push(if state.failure.is_some() {
                let failed_at = runs::last_result_at(state).unwrap_or(now);
                fault(
                    FaultKind::Failed(failed_at),
                    priority,
                    (!state.is_passing).then_some(well_at),
                )
            } else {
                let due_at = state::expected_at(state).unwrap_or(now);
                fault(FaultKind::Missed(due_at), priority, Some(well_at))
            });
        }
        faults.into_iter().max_by_key(|fault| fault.priority)
    }

    /// Returns the highest priority of the faults that may be held, including tolerated ones.
    pub(super) fn endangered_priority(&self, now: Timestamp) -> Option<u8> {
        let tolerated = self
            .holdable_rules()
            .filter_map(|(rule, state)| state.fault().map(|_| rule.priority));
        let due = self.holdable_fault(now).map(|fault| fault.priority);
        tolerated.chain(due).max()
    }

    /// Forgets the held faults that have ended, so that they never open an alert. The others will
    /// describe their latest value, and not what was wrong while their cause failed.
    pub(super) fn forgive(&mut self) {
        let state = &mut self.state;
        for rule in &self.rules {
            if let Some(rule_state) = state.verdicts.rules.get_mut(rule.key())
                && rule_state.unreported.is_some()
                && rule.may_be_held(rule_state)
            {
                rule_state.unreported = rule_state.fault().cloned();
                if rule_state.unreported.is_none() {
                    rule_state.bad_ms = 0;
                }
            }
        }
        if state.is_passing {
            state.failure = None;
        }
    }

    /// Returns how much earlier than its state shows it the monitor may have failed, in milliseconds.
    pub(super) fn detection_ms(&self) -> i64 {
        let deadline = state::deadline_after(&self.state, Timestamp::EPOCH);
        let scheduled_ms = deadline.map(|at| at.ms_since(Timestamp::EPOCH));
        let detection_ms = self.definition.check_lifetime_ms().or(scheduled_ms);
        detection_ms
            .unwrap_or(0)
            .clamp(STARTUP_MS, MAX_DETECTION_MS)
    }

    /// Returns until when the monitor may report after the `outages` of a cause, which have ended, or
    /// `None` if none of them explains its `fault`. One that starts by `noticed_by` is early enough.
    ///
    /// Its time stops during further outages, but does not start again. So a cause that keeps failing
    /// cannot hide it.
    pub(super) fn deadline_after_outages(
        &self,
        fault: &Fault,
        outages: &[Range<Timestamp>],
        noticed_by: Timestamp,
    ) -> Option<Timestamp> {
        let explains =
            |outage: &Range<Timestamp>| outage.start <= noticed_by && fault.began_by(outage.end);
        let (first, further) = outages[outages.iter().position(explains)?..].split_first()?;
        let needed_ms = match fault.kind {
            FaultKind::Probed(ms) => ms + ms.clamp(MIN_PROBE_STARTUP_MS, MAX_PROBE_STARTUP_MS),
            FaultKind::Lost(ms) => ms,
            FaultKind::Missed(_) | FaultKind::Failed(_) => {
                state::deadline_after(&self.state, first.end)?.ms_since(first.end)
            }
        };

        let mut deadline = first.end.add_ms(needed_ms.min(MAX_TIME_TO_REPORT_MS));
        for outage in further {
            let length_ms = outage.end.ms_since(outage.start);
            if outage.start < deadline {
                deadline = deadline.add_ms(length_ms);
            }
        }
        let last = further.last().unwrap_or(first);
        Some(deadline.max(after_startup(last, needed_ms)))
    }
}

/// Returns when something has come back after an `outage`. That takes at most as long as the outage.
fn after_startup(outage: &Range<Timestamp>, max_ms: i64) -> Timestamp {
    let length_ms = outage.end.ms_since(outage.start);
    outage.end.add_ms(length_ms.min(max_ms).min(STARTUP_MS))
}
