//! A monitor: its definition, what it has observed, and the rules that apply to it.

use super::blind::BlindSpot;
use super::condition::NoValue;
use super::definition::{MonitorDefinition, MonitorSchedule, MonitorSource};
use super::rules::{Rule, RuleState, is_default};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::delivery::RunStatus;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A monitor with the effect of the patterns that cover it. See
/// [`super::patterns::PatternMonitors::complete`].
#[derive(Clone)]
pub(crate) struct Monitor {
    pub definition: MonitorDefinition,
    pub state: State,
    /// The monitor's own rules, and those of patterns.
    pub rules: Vec<Rule>,
    /// The monitor's own [`MonitorDefinition::needs`], and those of the pattern that it follows.
    pub needs: Vec<String>,
}

/// The part of a monitor that its messages and its timer change.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The schedule in effect: the monitor's own, or a pattern's. Without one, silence is no fault.
    pub schedule: Option<MonitorSchedule>,
    /// When the monitor was created or rescheduled, its alert was resolved by hand, or the run of an
    /// early ping was due. The next message is expected relative to the later of this and
    /// `success_at`.
    pub armed_at: Timestamp,
    /// When the last sign of life arrived.
    pub success_at: Option<Timestamp>,
    /// The time up to which runs are excused, if an outage has excused one since the last success.
    pub excused_at: Option<Timestamp>,
    /// The description of a reported failure that has not opened the alert yet.
    pub failure: Option<String>,
    /// Whether a sign of life has arrived since the last failure or missed deadline.
    pub is_passing: bool,
    /// Whether the monitor has opened its alert for a missed deadline or a failed job, and the alert
    /// is unresolved.
    pub is_down: bool,
    /// The latest runs, oldest first.
    pub runs: Vec<Run>,
    pub verdicts: Verdicts,
    /// Every rule has been judged by the reading with this ID, or by a later one.
    pub judged_hlc: Hlc,
}

/// The state that a monitor derives from its readings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verdicts {
    /// The state of each rule that has had a usable value, by the key of its alert.
    pub rules: BTreeMap<String, RuleState>,
    /// For a probe, the balance of the checks that were not `ok`, whichever rule they broke.
    #[serde(skip_serializing_if = "is_default")]
    pub checks: RuleState,
    /// The conditions that lack a usable value, by the same keys.
    #[serde(skip_serializing_if = "is_default")]
    pub blind: BTreeMap<String, BlindSpot>,
    /// Whether the monitor has opened its alert for blind conditions, and the alert is unresolved.
    #[serde(skip_serializing_if = "is_default")]
    pub is_blind: bool,
    /// The patterns with a schedule for whose conditions the channel has had a value. It stays their
    /// device when these change.
    #[serde(skip_serializing_if = "is_default")]
    pub patterns: BTreeSet<String>,
    /// When the job first reported the [`State::failure`].
    #[serde(rename = "failed_ms")]
    pub failed_at: Timestamp,
    /// While a probe's checks fail, when the last good one began, or else the epoch.
    #[serde(rename = "passed_ms", skip_serializing_if = "is_default")]
    pub passed_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    pub hold: Option<Hold>,
}

/// Keeps an alert from opening, because a monitor that this one needs may explain its fault. See
/// [`super::review`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hold {
    /// When the decision is made again, at the latest.
    #[serde(rename = "review_ms")]
    pub review_at: Timestamp,
    /// The channel of the monitor that explains the fault, once one does.
    pub cause: Option<String>,
    /// Since when the alert waits for evidence, such as a fresh check.
    #[serde(rename = "waiting_ms")]
    pub waiting_since: Option<Timestamp>,
}

/// A run of a monitored job. See [`hubbub_shared::protocol::delivery::RunInfo`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
    pub status: RunStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// The ID that the job has given the run. It is kept only while the run is in progress,
    /// unless the run is supervised.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Whether `hubbub run` has reported the run. It may then take longer than the grace period.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_supervised: bool,
    /// The time limit of a supervised run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_ms: Option<u64>,
}

impl State {
    /// Returns the state of a monitor that is created `now`.
    pub(crate) fn new(now: Timestamp) -> State {
        State {
            armed_at: now,
            ..State::default()
        }
    }

    /// Returns `true` if any of the monitor's alerts is unresolved.
    pub(crate) fn is_alerting(&self) -> bool {
        let mut rules = self.verdicts.rules.values();
        self.is_down || self.verdicts.is_blind || rules.any(|rule| rule.is_open)
    }

    /// Returns `true` if a run has ever been reported, as opposed to missed.
    pub(crate) fn has_reported(&self) -> bool {
        let is_reported = |run: &Run| !matches!(run.status, RunStatus::Missed | RunStatus::Excused);
        self.success_at.is_some() || self.runs.iter().any(is_reported)
    }

    /// Returns when the last sign of life arrived, or a probe's last good check began.
    pub(crate) fn well_at(&self) -> Option<Timestamp> {
        let at = self.verdicts.passed_at.or(self.success_at);
        at.filter(|at| *at > Timestamp::EPOCH)
    }

    /// Returns the channel of the monitor whose failure holds this one's alert.
    pub(crate) fn held_by(&self) -> Option<&str> {
        self.verdicts.hold.as_ref()?.cause.as_deref()
    }

    /// Returns the time before which no alert opens that may be held.
    pub(crate) fn held_until(&self) -> Timestamp {
        let hold = self.verdicts.hold.as_ref();
        hold.map_or(Timestamp::EPOCH, |hold| hold.review_at)
    }

    /// Returns `true` if the latest run has reported a failure.
    pub(crate) fn has_failed(&self) -> bool {
        self.runs.last().map(|run| run.status) == Some(RunStatus::Failure)
    }

    /// Puts a schedule into effect. The clock restarts only if the times differ, because
    /// configuration management adds the same monitor again and again.
    pub(crate) fn set_schedule(&mut self, schedule: Option<&MonitorSchedule>, now: Timestamp) {
        if self.schedule.as_ref().map(|old| &old.times) != schedule.map(|new| &new.times) {
            self.armed_at = now;
        }
        self.schedule = schedule.cloned();
    }
}

impl Monitor {
    /// Returns the rules that apply, each with its state. Those of a pattern apply once the device
    /// has sent their field.
    pub(crate) fn active_rules(&self) -> impl Iterator<Item = (&Rule, Option<&RuleState>)> {
        self.rules.iter().filter_map(|rule| {
            let state = self.state.verdicts.rules.get(rule.key());
            // Every device sends the whole reading.
            let needs_no_field = self.definition.source == MonitorSource::Covered
                && (rule.condition()).is_some_and(|condition| condition.field.is_none());
            (rule.pattern.is_none() || state.is_some() || needs_no_field).then_some((rule, state))
        })
    }

    /// Returns `true` if the verdict of a rule that is no warning is a fault.
    pub(crate) fn breaks_expectation(&self) -> bool {
        self.active_rules()
            .any(|(rule, state)| !rule.is_warning && state.and_then(RuleState::fault).is_some())
    }

    /// Returns the conditions that have a deadline of their own: those that came with the schedule
    /// as expectations, and whose field the device has sent.
    pub(crate) fn due_rules(&self) -> impl Iterator<Item = &Rule> {
        let verdicts = &self.state.verdicts;
        self.rules.iter().filter(|rule| {
            let spot = verdicts.blind.get(rule.key());
            let has_sent = verdicts.rules.contains_key(rule.key())
                || spot.is_some_and(|spot| spot.cause == NoValue::Unusable);
            has_sent && rule.is_scheduled && !rule.is_warning && !rule.is_probed()
        })
    }

    /// Returns `true` if the alert with this key is open, but its rule no longer applies.
    pub(crate) fn retires(&self, key: &str) -> bool {
        let state = self.state.verdicts.rules.get(key);
        state.is_some_and(|it| it.is_open) && self.rules.iter().all(|rule| rule.key() != key)
    }

    /// Returns `true` if only patterns have covered the channel, and none of them checks it now.
    pub(crate) fn is_obsolete(&self) -> bool {
        !self.definition.source.is_explicit()
            && self.state.schedule.is_none()
            && self.active_rules().next().is_none()
    }
}
