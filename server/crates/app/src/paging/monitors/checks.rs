//! Judges the outcome of a probe's check by the rules of its monitor.

use super::condition::{Condition, Observation, Reading};
use super::definition::MonitorDefinition;
use super::readings::{Arrival, Readings};
use super::rules::{CERTIFICATE_KEY, PROBE_KEY};
use crate::context::Result;
use crate::paging::time::certificate_notice;
use hubbub_notify::probe::{BodyNeed, CheckOutcome, CheckPlan, Probe};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use serde::Serialize;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The payload of a probe's reading.
#[derive(Serialize)]
struct ProbeReading {
    /// Whether the check has succeeded, and no condition but a warning fails. It decides the uptime.
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cert_days: Option<i64>,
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
    pub has_answered: bool,
    pub observations: Vec<(Arc<str>, Observation)>,
    /// If a condition has found no usable value, a sentence that says so.
    unusable: Option<String>,
}

impl JudgedCheck {
    /// Adds the check to the readings of its channel.
    pub(super) fn add_to(&self, readings: &mut Readings, at: Arrival) {
        readings.is_probe = true;
        for (key, observation) in &self.observations {
            readings.observe(key, observation.clone(), at);
        }
        readings.alive_at = Some(at.instant);
        readings.unusable.clone_from(&self.unusable);
    }

    /// Returns the keys of the rules that the check breaks.
    pub(super) fn faults(&self) -> Vec<Arc<str>> {
        let faults = self.observations.iter().filter(|(_, it)| !it.holds);
        faults.map(|(key, _)| key.clone()).collect()
    }
}

/// Returns what a check must find out for the conditions of `monitor`.
pub(super) fn plan(monitor: &MonitorDefinition) -> CheckPlan {
    let body = if monitor.conditions().any(is_about_body) {
        BodyNeed::Whole
    } else {
        BodyNeed::Nothing
    };
    CheckPlan {
        body,
        final_statuses: Vec::new(),
    }
}

/// Returns `true` if a condition is about the body or one of its fields.
fn is_about_body(condition: &Condition) -> bool {
    let field = condition.field.as_deref();
    field.is_none_or(|field| field == "body" || field.starts_with("body."))
}

/// Fails with `bad-argument` if a monitor is a probe, and a condition names a field that its checks
/// never have.
pub(super) fn check_fields(monitor: &MonitorDefinition) -> Result<()> {
    let Some(probe) = monitor.source.probe() else {
        return Ok(());
    };
    for condition in monitor.conditions() {
        let is_known = match condition.field.as_deref() {
            Some("ok" | "ms" | "cert_days") => true,
            Some("status") => probe.is_http(),
            _ => probe.is_http() && is_about_body(condition),
        };
        if !is_known {
            return Err(ProtocolError::bad_argument(format!(
                "this probe cannot check {}; it has the fields ms and cert_days, and for HTTP also \
                 status, body and body.FIELD, as in 'body.database == up'",
                quote(&condition.text)
            )));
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
    };
    let mut check = JudgedCheck {
        reading: reading.to_json(),
        has_answered: reading.ok,
        observations: vec![(PROBE_KEY.into(), observe_fault(error))],
        unusable: None,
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
    let body = Reading::new(&outcome.body);
    for condition in monitor.conditions() {
        let observation = if is_about_body(condition) {
            let field = condition.field.as_deref();
            condition.judge_field(&body, field.and_then(|it| it.strip_prefix("body.")))
        } else {
            condition.judge(&fields)
        };
        if let Some(fault) = observation.as_ref().filter(|it| !it.holds)
            && monitor.expect.contains(condition)
        {
            reading.ok = false;
            reading.error = Some(condition.describe_fault(fault));
        }
        match observation {
            Some(observation) => check
                .observations
                .push((condition.key.clone(), observation)),
            None => {
                let field = condition.field.as_deref().unwrap_or("body");
                check.unusable = Some(format!("The answer has no usable value for {field}"));
            }
        }
    }
    check.reading = reading.to_json();
    check
}

/// Returns the observation for a rule that holds unless there is a description of a `fault`.
fn observe_fault(fault: Option<String>) -> Observation {
    Observation {
        holds: fault.is_none(),
        value: fault.unwrap_or_default(),
    }
}

/// Returns why an HTTP status fails the check. It must be 2xx, unless a condition names it.
fn status_error(monitor: &MonitorDefinition, status: u16) -> Option<String> {
    let names_status = |condition: &&Condition| condition.field.as_deref() == Some("status");
    if monitor.conditions().find(names_status).is_none() {
        return (!(200..300).contains(&status)).then(|| format!("The answer has status {status}"));
    }
    let status = status.to_string();
    let mut expectations = monitor.expect.iter().filter(names_status);
    expectations.find_map(|condition| {
        let observation = condition.judge_field(&Reading::new(&status), None)?;
        (!observation.holds).then(|| format!("The {}", condition.describe_fault(&observation)))
    })
}

/// Returns the time that a certificate has left, if that is short.
fn expires_soon(validity: &Range<Timestamp>, now: Timestamp) -> Option<Duration> {
    let until_end = |from| Duration::from_millis(validity.end.ms_since(from).max(0) as u64);
    let remaining = until_end(now);
    (remaining < certificate_notice(until_end(validity.start))).then_some(remaining)
}
