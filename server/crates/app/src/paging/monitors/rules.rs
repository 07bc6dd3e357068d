//! The rules that judge a monitor's readings, and the state machine of each rule's alert.
//!
//! A rule is level-triggered. Its verdict is stored, and only a change of the verdict writes. Bad
//! time counts up and good time counts down, so that one good value does not hide a fault.

use super::condition::{Condition, Function, Observation};
use super::readings::Span;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The key of the alert for a failed check of a probe.
pub(crate) const PROBE_KEY: &str = "probe";
/// The key under which readings have whether a probe's check was `ok`. No alert has it.
pub(crate) const OK_KEY: &str = "ok";
/// The key of the alert for a probed certificate that expires soon.
pub(crate) const CERTIFICATE_KEY: &str = "certificate";
/// The priority of a warning's alert.
pub(crate) const WARNING_PRIORITY: u8 = DEFAULT_PRIORITY;

/// The longest time for which values must be good before an alert resolves, unless it flaps.
const RECOVERY_MS: i64 = 60_000;
/// The longest such time for an alert that flaps.
const MAX_RECOVERY_MS: i64 = 30 * 60_000;
/// An alert flaps if it returns within this time of its resolution.
const FLAP_WINDOW_MS: i64 = 3_600_000;
/// How much earlier than planned a probe's check may seem to run, because clocks are converted.
const PROBE_JITTER_MS: i64 = 1_000;

/// Something that should hold, and that has an alert of its own.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub subject: RuleSubject,
    pub priority: u8,
    pub is_warning: bool,
    /// How long a fault must last before the alert opens, in seconds.
    pub for_s: u64,
    /// The pattern from whose monitor the rule comes, unless the channel's own has it.
    pub pattern: Option<String>,
    /// For a probe, how long a failed check counts at most if no other follows, in milliseconds. A
    /// device's fault lasts until its next reading, because many report only changes.
    pub check_lifetime_ms: Option<i64>,
    /// Whether it comes from the monitor that has set the channel's schedule. Only such rules decide
    /// whether a reading is a report.
    pub is_scheduled: bool,
    /// Advice, if the condition could hardly fail. Its good values are then no evidence, so that it
    /// stays blind.
    pub vacuity: Option<&'static str>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RuleSubject {
    Condition(Condition),
    /// A probe's check succeeds. The value of a fault says what has failed.
    Probe,
    /// A probed certificate does not expire soon. The value is the time that it has left.
    Certificate,
}

impl Rule {
    /// Returns the key of the rule's alert.
    pub(crate) fn key(&self) -> &str {
        match &self.subject {
            RuleSubject::Condition(condition) => &condition.key,
            RuleSubject::Probe => PROBE_KEY,
            RuleSubject::Certificate => CERTIFICATE_KEY,
        }
    }

    pub(crate) fn condition(&self) -> Option<&Condition> {
        match &self.subject {
            RuleSubject::Condition(condition) => Some(condition),
            RuleSubject::Probe | RuleSubject::Certificate => None,
        }
    }

    /// Returns the title and the text of the message about an observation. `name` is the channel's
    /// name for people.
    pub(crate) fn describe(&self, name: &str, observation: &Observation) -> (String, String) {
        let value = &observation.value;
        match (&self.subject, observation.holds) {
            (RuleSubject::Condition(condition), false) => (
                format!("{name}: {}", condition.describe(observation)),
                sentence(condition.describe_fault(observation)),
            ),
            (RuleSubject::Condition(condition), true) => (
                format!("{name}: {} is back to normal", condition.subject()),
                sentence(condition.describe(observation)),
            ),
            (RuleSubject::Probe, false) => (format!("{name} is down"), value.clone()),
            (RuleSubject::Probe, true) => (format!("{name} is up"), "It answers again".to_owned()),
            (RuleSubject::Certificate, false) => (
                format!("{name}: the certificate expires soon"),
                format!("The certificate expires in {value}"),
            ),
            (RuleSubject::Certificate, true) => (
                format!("{name}: the certificate is renewed"),
                "The certificate no longer expires soon".to_owned(),
            ),
        }
    }

    pub(crate) fn is_probed(&self) -> bool {
        self.check_lifetime_ms.is_some()
    }

    /// Returns `true` if the failure of another monitor can explain the fault in `state`. A device that
    /// sends a bad value is within reach. When it is not, its will is published, and its last value
    /// grows old.
    pub(crate) fn may_be_held(&self, state: &RuleState) -> bool {
        match &self.subject {
            RuleSubject::Condition(condition) => {
                self.is_probed() || condition.function == Some(Function::Age) || state.has_will()
            }
            RuleSubject::Probe => true,
            RuleSubject::Certificate => false,
        }
    }

    pub(crate) fn for_ms(&self) -> i64 {
        self.for_s as i64 * 1000
    }
}

/// Capitalizes the start of a text, unless it is the name of a field.
fn sentence(text: String) -> String {
    match text.strip_prefix("the ") {
        Some(rest) => format!("The {rest}"),
        None => text,
    }
}

/// The stored state of one rule on one channel. It exists from the first usable value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RuleState {
    /// The verdict, with the latest value of a fault or the first of the good ones after it.
    pub verdict: Option<Observation>,
    /// When the verdict last changed, or a check last confirmed a tolerated fault.
    #[serde(rename = "since_ms")]
    pub since: Timestamp,
    /// The bad time less the good time before `since`. It is between zero and the rule's tolerance.
    #[serde(skip_serializing_if = "is_default")]
    pub bad_ms: i64,
    /// The ID of the latest reading that is known to have had a value for the rule.
    pub hlc: Hlc,
    /// When the rule last had a usable value, if another rule has had none since the last report.
    #[serde(rename = "fresh_ms", skip_serializing_if = "is_default")]
    pub fresh_at: Option<Timestamp>,
    /// A fault that has lasted long enough, but has not opened the alert yet. It may have ended.
    pub unreported: Option<Observation>,
    /// Whether the rule has opened its alert, and the alert is unresolved.
    pub is_open: bool,
    /// The priority with which the alert was opened.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: Option<u8>,
    /// Whether somebody has resolved the alert during the fault, and no reading has arrived since.
    #[serde(skip_serializing_if = "is_default")]
    pub is_dismissed: bool,
    /// Whether a second good check has followed the first while the alert is open.
    #[serde(skip_serializing_if = "is_default")]
    pub is_confirmed: bool,
    /// When the last incident ended, unless another has begun.
    #[serde(rename = "resolved_ms", skip_serializing_if = "is_default")]
    pub resolved_at: Option<Timestamp>,
    /// For how long values must be good to resolve the alert, if it flaps.
    #[serde(skip_serializing_if = "is_default")]
    pub flap_recovery_ms: i64,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RuleState {
    /// Returns the current fault, if the verdict is one.
    pub(crate) fn fault(&self) -> Option<&Observation> {
        self.verdict.as_ref().filter(|verdict| !verdict.holds)
    }

    /// Returns `true` if the current fault, or else the unreported one, is a will.
    pub(crate) fn has_will(&self) -> bool {
        let fault = self.fault().or(self.unreported.as_ref());
        fault.is_some_and(|fault| fault.is_will)
    }

    /// Applies a span that lasted for `period` on the database's clock.
    pub(crate) fn observe(&mut self, rule: &Rule, span: &Span, period: Range<Timestamp>) {
        let mut observation = span.observation.clone();
        // A probe's next check sees for itself how old a value is.
        observation.until.take_if(|_| rule.is_probed());
        let holds = observation.holds;
        let is_change = self.verdict.as_ref().map(|verdict| verdict.holds) != Some(holds);
        if is_change {
            self.reverse(rule, observation, period.start);
            self.hlc = span.end.hlc;
        } else if !holds || observation.until != self.expires_at() {
            self.verdict = Some(observation);
        }

        if holds {
            let is_repeated = !is_change || span.start < span.end.instant;
            self.is_confirmed = rule.is_probed() && self.is_open && is_repeated;
        } else if self.is_dismissed {
            self.report();
        } else if rule.is_probed() && !self.is_open {
            self.count_until(rule, period.start);
            self.bad_ms += period.end.ms_since(period.start);
            self.since = period.end;
            if self.bad_ms + PROBE_JITTER_MS >= rule.for_ms() {
                self.report();
            }
        }
    }

    /// Replaces the verdict with its opposite `at` this time.
    fn reverse(&mut self, rule: &Rule, verdict: Observation, at: Timestamp) {
        // A fault may end before the timer has opened its alert.
        if self.opens_at(rule).is_some_and(|due_at| due_at <= at) {
            self.report();
        }
        self.count_until(rule, at);
        self.verdict = Some(verdict);
        self.is_confirmed = false;
        if self.is_dismissed {
            self.resolve(at);
        }
    }

    /// Adds the time for which the verdict has lasted to the balance.
    fn count_until(&mut self, rule: &Rule, at: Timestamp) {
        let elapsed_ms = at.ms_since(self.since).max(0);
        self.bad_ms += match self.fault() {
            Some(_) => elapsed_ms.min(rule.check_lifetime_ms.unwrap_or(i64::MAX)),
            None => -elapsed_ms,
        };
        self.bad_ms = self.bad_ms.clamp(0, rule.for_ms());
        self.since = at;
    }

    /// Applies a span that newer readings have overtaken. It no longer decides the verdict, but a
    /// single bad reading still counts.
    pub(crate) fn observe_late(&mut self, rule: &Rule, span: &Span) {
        if !span.observation.holds && rule.for_s == 0 && !self.is_open {
            self.unreported = Some(span.observation.clone());
        }
    }

    /// Returns when the age of the latest value passes its limit.
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        self.verdict.as_ref()?.until
    }

    /// Reverses the verdict, if the age of its value has passed the limit by `now`. That counts from
    /// `earliest` on.
    pub(crate) fn age(&mut self, rule: &Rule, earliest: Timestamp, now: Timestamp) {
        let Some(verdict) = &mut self.verdict else {
            return;
        };
        verdict.until = verdict.until.map(|until| until.max(earliest));
        if let Some(until) = verdict.until.take_if(|until| *until <= now) {
            let reversed = Observation {
                holds: !verdict.holds,
                ..verdict.clone()
            };
            self.reverse(rule, reversed, until);
        }
    }

    /// Makes the current fault, if there is one, open the alert.
    pub(crate) fn report(&mut self) {
        if !self.is_open && self.unreported.is_none() {
            self.unreported = self.fault().cloned();
        }
    }

    /// Returns when the alert opens, or gets a higher priority, unless a reading arrives.
    pub(crate) fn opens_at(&self, rule: &Rule) -> Option<Timestamp> {
        let is_raised = self.priority.is_some_and(|opened| opened < rule.priority);
        if self.unreported.is_some() || is_raised && self.fault().is_some() {
            return Some(Timestamp::EPOCH);
        }
        let is_pending = self.fault().is_some() && !self.is_open && !self.is_dismissed;
        let left_ms = (rule.for_ms() - self.bad_ms).max(0);
        (is_pending && !rule.is_probed()).then(|| self.since.add_ms(left_ms))
    }

    /// Returns when the alert resolves unless a reading arrives.
    pub(crate) fn resolves_at(&self, rule: &Rule) -> Option<Timestamp> {
        let is_good = self.verdict.as_ref().is_some_and(|verdict| verdict.holds);
        let is_recovering = self.is_open && is_good && (self.is_confirmed || !rule.is_probed());
        is_recovering.then(|| self.since.add_ms(self.recovery_ms(rule)))
    }

    /// Returns for how long values must be good to resolve the alert.
    fn recovery_ms(&self, rule: &Rule) -> i64 {
        rule.for_ms().min(RECOVERY_MS).max(self.flap_recovery_ms)
    }

    /// Takes note that the alert opens `now`.
    pub(crate) fn open(&mut self, rule: &Rule, now: Timestamp) {
        if let Some(resolved_at) = self.resolved_at.take() {
            self.flap_recovery_ms = if now.ms_since(resolved_at) <= FLAP_WINDOW_MS {
                (2 * self.recovery_ms(rule)).clamp(RECOVERY_MS, MAX_RECOVERY_MS)
            } else {
                0
            };
        }
        self.is_open = true;
        self.priority = Some(rule.priority);
        self.is_dismissed = false;
        self.unreported = None;
    }

    /// Takes note that the alert is resolved `now`. If the fault lasts, its next reading reopens it.
    pub(crate) fn resolve(&mut self, now: Timestamp) {
        self.is_open = false;
        self.priority = None;
        self.is_confirmed = false;
        self.is_dismissed = self.fault().is_some();
        if !self.is_dismissed {
            self.bad_ms = 0;
            self.resolved_at = Some(now);
        }
    }

    /// Moves the times after the clock was set forward by `step_ms`, or back if that is negative.
    pub(crate) fn shift(&mut self, step_ms: i64) {
        self.since = self.since.add_ms(step_ms);
        self.resolved_at = self.resolved_at.map(|at| at.add_ms(step_ms));
    }
}
