//! The rules that judge a monitor's readings, and the state machine of each rule's alert.
//!
//! A rule is level-triggered. Its verdict is stored, and only a change of the verdict writes.

use super::condition::{Condition, Observation};
use super::readings::Span;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The key of the alert for a failed check of a probe.
pub(crate) const PROBE_KEY: &str = "probe";
/// The key of the alert for a probed certificate that expires soon.
pub(crate) const CERTIFICATE_KEY: &str = "certificate";
/// The priority of a warning's alert.
pub(crate) const WARNING_PRIORITY: u8 = DEFAULT_PRIORITY;

/// The longest time for which a value must be good before its alert resolves.
const MAX_RECOVERY_MS: i64 = 60_000;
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
    /// Whether the readings are a probe's checks. A fault then lasts only as far as they show. A
    /// device's lasts until its next reading, because many report only changes.
    pub is_probed: bool,
    /// Whether it comes from the monitor that has set the channel's schedule. Only such rules decide
    /// whether a reading is a report.
    pub is_scheduled: bool,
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

    fn for_ms(&self) -> i64 {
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
pub(crate) struct RuleState {
    /// The verdict, with the latest value of a fault or the first of the good ones after it. It is
    /// `None` from when somebody resolves the alert until the next reading.
    pub verdict: Option<Observation>,
    /// When the verdict last changed.
    #[serde(rename = "since_ms")]
    pub since: Timestamp,
    /// The ID of the latest reading that is known to have had a value for the rule.
    pub hlc: Hlc,
    /// A fault that has lasted long enough, but has not opened the alert yet. It may have ended.
    pub unreported: Option<Observation>,
    /// Whether the rule has opened its alert, and the alert is unresolved.
    pub is_open: bool,
}

impl RuleState {
    /// Returns the current fault, if the verdict is one.
    pub(crate) fn fault(&self) -> Option<&Observation> {
        self.verdict.as_ref().filter(|verdict| !verdict.holds)
    }

    /// Applies a span that lasted for `period` on the database's clock.
    pub(crate) fn observe(&mut self, rule: &Rule, span: &Span, period: Range<Timestamp>) {
        let observation = &span.observation;
        if self.verdict.as_ref().map(|it| it.holds) != Some(observation.holds) {
            if !rule.is_probed && period.start.ms_since(self.since).max(0) >= rule.for_ms() {
                self.report();
            }
            self.since = period.start;
            self.hlc = span.end.hlc;
            self.verdict = Some(observation.clone());
        }
        if !observation.holds {
            self.verdict = Some(observation.clone());
            let lasted_ms = period.end.ms_since(self.since) + PROBE_JITTER_MS;
            if rule.is_probed && lasted_ms >= rule.for_ms() {
                self.report();
            }
        }
    }

    /// Applies a span that newer readings have overtaken. It no longer decides the verdict, but a
    /// single bad reading still counts.
    pub(crate) fn observe_late(&mut self, rule: &Rule, span: &Span) {
        if !span.observation.holds && rule.for_s == 0 && !self.is_open {
            self.unreported = Some(span.observation.clone());
        }
    }

    /// Makes the current fault, if there is one, open the alert.
    fn report(&mut self) {
        if !self.is_open && self.unreported.is_none() {
            self.unreported = self.fault().cloned();
        }
    }

    /// Returns when the alert opens unless a reading arrives.
    pub(crate) fn opens_at(&self, rule: &Rule) -> Option<Timestamp> {
        if self.unreported.is_some() {
            return Some(Timestamp::EPOCH);
        }
        let is_pending = !rule.is_probed && !self.is_open && self.fault().is_some();
        is_pending.then(|| self.since.add_ms(rule.for_ms()))
    }

    /// Returns when the alert resolves unless a reading arrives.
    pub(crate) fn resolves_at(&self, rule: &Rule) -> Option<Timestamp> {
        let is_recovering = self.is_open && self.verdict.as_ref().is_some_and(|it| it.holds);
        is_recovering.then(|| self.since.add_ms(rule.for_ms().min(MAX_RECOVERY_MS)))
    }
}
