//! Judges the outcome of a probe's check by the rules of its monitor.

use super::advice::misunderstanding;
use super::condition::{Condition, NoValue, Observation, Operator};
use super::definition::MonitorDefinition;
use super::reading::Reading;
use super::readings::{Arrival, Readings};
use super::rules::{CERTIFICATE_KEY, OK_KEY, PROBE_KEY};
use crate::context::Result;
use crate::paging::time::certificate_notice;
use hubbub_notify::probe::{BodyNeed, CheckOutcome, CheckPlan, Probe};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::approximate_duration;
use serde::Serialize;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The payload of a probe's reading.
#[derive(Serialize)]
struct ProbeReading {
    /// Whether the check has succeeded, and no condition but a warning fails.
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cert_days: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answers: Option<Vec<String>>,
}

impl ProbeReading {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a reading serializes to JSON")
    }
}

/// A finished check, judged by the probe's own rules.
pub(super) struct JudgedCheck {
    /// A [`ProbeReading`] as JSON.
    pub reading: String,
    /// Whether the address has answered properly. Otherwise the conditions are suspended.
    has_answered: bool,
    /// See [`ProbeReading::ok`].
    pub is_ok: bool,
    observations: Vec<(Arc<str>, Observation)>,
    /// The warnings that have found no usable value, each with a sentence that says so.
    gaps: Vec<(Arc<str>, String)>,
}

impl JudgedCheck {
    /// Adds the check to the readings of its channel.
    pub(super) fn add_to(&self, readings: &mut Readings, at: Arrival) {
        readings.is_probe = true;
        for (key, observation) in &self.observations {
            readings.observe(key, observation.clone(), at);
        }
        let ok = Observation {
            holds: self.is_ok,
            ..Observation::default()
        };
        readings.observe(&OK_KEY.into(), ok, at);
        for (key, text) in &self.gaps {
            readings.observe_gap(key, NoValue::Unusable, at, || text.clone());
        }
        readings.alive_at = Some(at.instant);
    }

    /// Judges the check by the `conditions` of the patterns that cover its channel. They see only its
    /// reading, because the body may be secret.
    pub(super) fn judge_inherited<'a>(
        &mut self,
        conditions: impl Iterator<Item = &'a Condition>,
        now: Timestamp,
    ) {
        let reading = Reading::new(&self.reading);
        for condition in conditions.filter(|_| self.has_answered) {
            let mut keys = self.observations.iter().map(|(key, _)| key);
            if !keys.any(|key| *key == condition.key)
                && let Ok(observation) = condition.judge(&reading, now)
            {
                self.observations.push((condition.key.clone(), observation));
            }
        }
    }

    /// Returns the keys of the rules that the check breaks.
    pub(super) fn faults(&self) -> Vec<Arc<str>> {
        let faults = self.observations.iter().filter(|(_, it)| !it.holds);
        faults.map(|(key, _)| key.clone()).collect()
    }
}

/// Returns what a check must find out for the conditions of `monitor`.
pub(super) fn plan(monitor: &MonitorDefinition) -> CheckPlan {
    let about_body = Vec::from_iter(monitor.conditions().filter(|it| is_about_body(it)));
    let is_met_early = |condition: &&Condition| {
        condition.operator == Operator::Contains
            && body_field(condition).is_none()
            && !condition.is_count()
    };
    let body = if about_body.is_empty() {
        BodyNeed::Nothing
    } else if about_body.iter().all(is_met_early) {
        BodyNeed::Until(about_body.iter().map(|it| it.limit.clone()).collect())
    } else {
        BodyNeed::Whole
    };

    // `status < 400` and `== 200-399` only tolerate a redirect. `== 200,302` and `>= 300` ask for it.
    let expects_redirect = |status: &u16| {
        let mut conditions = monitor.conditions().filter(|it| is_about_status(it));
        conditions.any(|condition| {
            let holds = |status| judge_status(condition, status).is_some_and(|it| it.holds);
            let mut ranges = condition.statuses.iter();
            let is_named = ranges.any(|range| range.contains(status) && *range.start() >= 300);
            holds(*status) && (is_named || !holds(200))
        })
    };
    CheckPlan {
        body,
        final_statuses: (301..=308).filter(expects_redirect).collect(),
    }
}

fn is_about_status(condition: &Condition) -> bool {
    condition.field.as_deref() == Some("status")
}

fn judge_status(condition: &Condition, status: u16) -> Option<Observation> {
    let status = status.to_string();
    let judged = condition.judge_field(&Reading::new(&status), None, Timestamp::EPOCH);
    judged.ok()
}

/// Returns the path within the body that a condition names.
fn body_field(condition: &Condition) -> Option<&str> {
    condition.field.as_deref()?.strip_prefix("body.")
}

/// Returns `true` if a condition is about the body or one of its fields.
fn is_about_body(condition: &Condition) -> bool {
    let field = condition.field.as_deref();
    field.is_none_or(|field| field == "body" || field.starts_with("body."))
}

/// Fails with `bad-argument` if a monitor is a probe, and its checks could never judge a condition.
pub(super) fn check_fields(monitor: &MonitorDefinition) -> Result<()> {
    let Some(probe) = monitor.source.probe() else {
        return Ok(());
    };
    for condition in monitor.conditions() {
        if let Some(advice) = misunderstanding(probe, condition) {
            return Err(condition.refusal(advice));
        }
    }
    Ok(())
}

/// Judges an outcome by the monitor's own rules. If the check has failed, the others are suspended.
pub(super) fn judge(
    monitor: &MonitorDefinition,
    outcome: CheckOutcome,
    now: Timestamp,
) -> JudgedCheck {
    let error = outcome
        .error
        .or_else(|| status_error(monitor, outcome.status?));
    let certificate = outcome.certificate.as_ref();
    let mut reading = ProbeReading {
        ok: error.is_none(),
        error: error.clone(),
        status: outcome.status,
        ms: outcome.duration.as_millis() as u64,
        cert_days: certificate.map(|it| it.end.ms_since(now).div_euclid(86_400_000)),
        answers: outcome.answers,
    };
    let mut check = JudgedCheck {
        reading: reading.to_json(),
        has_answered: reading.ok,
        is_ok: reading.ok,
        observations: vec![(PROBE_KEY.into(), observe_fault(error))],
        gaps: Vec::new(),
    };
    if !check.has_answered {
        return check;
    }

    // An insecure probe accepts an expired certificate, so it gives no warning either.
    let is_insecure = monitor.source.probe().is_some_and(Probe::is_insecure);
    let remaining = certificate.and_then(|validity| expires_soon(validity, now));
    let expiry = if is_insecure { None } else { remaining };
    let expiry = observe_fault(expiry.map(approximate_duration));
    check.observations.push((CERTIFICATE_KEY.into(), expiry));

    let fields = Reading::new(&check.reading);
    let mut body = Reading::new(&outcome.body);
    body.is_cut = outcome.is_body_cut;
    for condition in monitor.conditions() {
        let judged = if is_about_body(condition) {
            condition.judge_field(&body, body_field(condition), now)
        } else {
            condition.judge(&fields, now)
        };
        let is_expected = monitor.expect.contains(condition);
        let Ok(observation) = judged else {
            // The answer is not quoted, because it may be secret.
            let lack = if body.is_cut {
                "is too long"
            } else {
                "has no usable value"
            };
            let text = format!("The answer {lack} for '{}'", condition.text);
            if is_expected {
                check.observations[0].1 = observe_fault(Some(text.clone()));
                (reading.ok, reading.error) = (false, Some(text));
            } else {
                check.gaps.push((condition.key.clone(), text));
            }
            continue;
        };
        if is_expected && !observation.holds {
            (reading.ok, reading.error) = (false, Some(condition.describe_fault(&observation)));
        }
        check
            .observations
            .push((condition.key.clone(), observation));
    }
    check.reading = reading.to_json();
    check.is_ok = reading.ok;
    check
}

/// Returns the observation for a rule that holds unless there is a description of a `fault`.
fn observe_fault(fault: Option<String>) -> Observation {
    Observation {
        holds: fault.is_none(),
        value: fault.unwrap_or_default(),
        ..Observation::default()
    }
}

/// Returns why an HTTP status fails the check. It must be 2xx, unless a condition names it.
fn status_error(monitor: &MonitorDefinition, status: u16) -> Option<String> {
    if !monitor.conditions().any(is_about_status) {
        return (!(200..300).contains(&status)).then(|| format!("The answer has status {status}"));
    }
    let mut expectations = monitor.expect.iter().filter(|it| is_about_status(it));
    expectations.find_map(|condition| match judge_status(condition, status) {
        Some(observation) if observation.holds => None,
        Some(fault) => Some(format!("The {}", condition.describe_fault(&fault))),
        None => Some(format!(
            "The status {status} cannot be judged by '{}'",
            condition.text
        )),
    })
}

/// Returns the time that a certificate has left, if that is short.
fn expires_soon(validity: &Range<Timestamp>, now: Timestamp) -> Option<Duration> {
    let until_end = |from| Duration::from_millis(validity.end.ms_since(from).max(0) as u64);
    let remaining = until_end(now);
    (remaining < certificate_notice(until_end(validity.start))).then_some(remaining)
}
